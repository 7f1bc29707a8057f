"""The benchmark of the inbox worker: its arithmetic, and that its workers run."""

import pytest

from bench.workers import call_counts, suite
from bench.workers.drain import Run, RunFailed, Sample, Work, drain, summarize


def runs(*rates):
    return [Run(rate=rate, cpu_micros=100, peak_megabytes=50) for rate in rates]


def test_the_first_fifth_of_a_backlog_is_not_timed():
    samples = [Sample(0, 0, 1, 0), Sample(9, 199, 2, 0), Sample(10, 200, 3, 0)]

    run = summarize([*samples, Sample(12, 950, 3.75, 60)], 1_000)

    assert run == Run(rate=375, cpu_micros=1_000, peak_megabytes=60)


def test_a_backlog_that_drains_between_two_samples_gives_no_rate():
    with pytest.raises(RunFailed, match="raise --messages"):
        summarize([Sample(0, 0, 1, 0), Sample(0.1, 100, 1.1, 60)], 100)


def test_a_goal_is_judged_by_the_median_round_and_only_if_its_peer_ran():
    rounds = {
        "postroom": runs(70, 400, 60),
        "hand-written": runs(100, 200, 100),
        "postroom-batch": runs(900, 900, 900),
    }

    (judged,) = [result for result in suite.results("quick", 100, rounds) if result.goal]

    assert judged.name.endswith("postroom against hand-written")
    assert (judged.ratio, judged.met) == (0.7, False)


def test_a_missing_peer_is_skipped_with_the_command_that_installs_it(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(suite, "_version", lambda _: None)

    results = list(suite.race("quick", "", suite.Options(contestants=["pgqueuer"]), tmp_path))

    assert not results
    assert "SKIPPED quick, pgqueuer: pip install" in capsys.readouterr().err


@pytest.mark.soak
@pytest.mark.parametrize("client", ["asyncpg", "sqlalchemy", "django"])
@pytest.mark.parametrize("contestant", ["postroom", "hand-written"])
async def test_a_worker_drains_its_backlog(postgresql, tmp_path, contestant, client):
    samples = await drain(postgresql, tmp_path, contestant, Work(client=client), 10)

    assert samples[-1].effects == 10
    assert samples[-1].peak_megabytes > 0


@pytest.mark.soak
async def test_the_task_worker_drains_its_backlog(postgresql, tmp_path):
    samples = await drain(postgresql, tmp_path, "postroom-task", Work(client="sqlalchemy"), 10)

    assert samples[-1].effects == 10


@pytest.mark.soak
async def test_a_worker_that_exits_fails_the_run_with_its_output(postgresql, tmp_path):
    with pytest.raises(RunFailed, match=r"(?s)exited with code 1.*with_unknown"):
        await drain(postgresql, tmp_path, "hand-written", Work(client="unknown"), 10)


@pytest.mark.soak
def test_the_calls_of_both_kinds_of_task_are_counted(postgresql, tmp_path):
    results = list(call_counts.measure(postgresql, 200, tmp_path))

    assert [result.goal for result in results] == [170, 40, 120, 30]
    assert all(result.value > 10 for result in results)
