"""The benchmarks' arithmetic and checks, and that Postroom's programs in them run."""

from contextlib import closing
from dataclasses import replace

import pytest

from bench import amqp_client
from bench.apps.workload import Workload
from bench.consume import CONSUMERS, consuming
from bench.drain import Comparison, Sample, check_effects, figures_between, race, wait_for
from bench.service import RunFailed, Service, python
from bench.testbed import Bench


@pytest.fixture
def bench(postgresql, tmp_path):
    with closing(Bench(directory=tmp_path, urls={"PostgreSQL": postgresql})) as bench:
        yield bench


def test_the_figures_are_per_message_of_the_timed_part():
    figures = figures_between(Sample(10, 200, 3, 1), Sample(12, 950, 3.75, 2.5))

    assert figures == {"rate": 375, "CPU": 1_000, "database CPU": 2_000}


def test_no_progress_gives_no_rate():
    with pytest.raises(RunFailed, match="no message was handled"):
        figures_between(Sample(0, 100, 1, 0), Sample(1, 100, 2, 0))


def test_a_goal_is_judged_by_the_median_of_the_rounds_ratios(tmp_path):
    ours = iter([70, 400, 60])
    theirs = iter([100, 200, 100])
    cases = {"ours": lambda: {"rate": next(ours)}, "theirs": lambda: {"rate": next(theirs)}}

    *_, ratio = race(Bench(directory=tmp_path, rounds=3), cases, [Comparison("ours", "theirs", 1)])

    assert (ratio.summary, ratio.verdict) == ("0.7 (0.6 to 2)", ">= 1: MISSED")


@pytest.mark.soak
@pytest.mark.parametrize(
    ("effects", "error"), [([0, 0], "repeated"), ([2, 0], "out of order"), ([0, 4], "out of order")]
)
def test_a_repeated_or_reordered_or_skipped_effect_fails_the_run(bench, effects, error):
    with Service(bench, Workload(keys=2)) as service:
        service.database.execute("insert into effect (n) select unnest(%s::int[])", [effects])

        with pytest.raises(RunFailed, match=error):
            check_effects(service, ordered=True)


@pytest.mark.soak
def test_a_worker_that_exits_fails_the_run_with_its_output(bench):
    with Service(bench, Workload()) as service:
        service.start(*python("missing_module"))

        with pytest.raises(RunFailed, match=r"(?s)exited with code 1.*missing_module"):
            wait_for(service, service.effects, 1)


@pytest.mark.soak
@pytest.mark.parametrize("name", ["Postroom", "Postroom sync", "Postroom Django on_batch"])
def test_a_consumer_drains_its_backlog(bench, rabbitmq, name):
    bench.urls["RabbitMQ"] = rabbitmq

    with consuming(bench, "RabbitMQ", replace(CONSUMERS[name], messages=20, keys=3)) as service:
        assert wait_for(service, service.effects, 20) == 20


@pytest.mark.soak
def test_the_amqp_client_passes_its_backlog(bench, rabbitmq):
    bench.urls["RabbitMQ"] = rabbitmq

    figures = amqp_client.run(bench, Workload(messages=20), amqp_client.postroom_client)

    assert min(figures["CPU to publish"], figures["CPU to consume"]) > 0
