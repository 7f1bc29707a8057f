"""Run the simulation, and test that it covers every option and can fail."""

import inspect
import random
import re
import sys
from dataclasses import fields
from itertools import chain

import pytest

from postroom.consumer import Consumer
from postroom.operations import Operations
from tests.support.sweep_databases import DATABASES
from tests.sweep import application, checker, commands, foreign, history, journal, stuck_ticks
from tests.sweep.planted import BUGS, SOURCE
from tests.sweep.simulate import shrink

FIXED_SEEDS = (range(15, 16), range(19, 21), range(26, 28), range(36, 41), range(43, 45))
"""Quick histories that together use every action."""
FURTHER_SEEDS = (range(1, 15), range(16, 19), range(21, 26), range(28, 36), range(41, 43))
"""They run in `make soak`, and add no action to those of the fixed seeds."""
FURTHER_MARKS = (pytest.mark.soak, pytest.mark.background)
SHRUNK_BUGS = (
    "relay-deletes-before-publishing",
    "relay-publishes-newest-first",
    "rows-pass-a-waiting-head",
    "delivery-passes-a-stored-message",
    "no-inbox-row",
    "acknowledge-in-an-outage",
    "no-suspects-after-a-takeover",
    "no-check-before-the-handler",
    "memory-survives-a-failover",
    "transactions-pass-to-another-server",
    "repair-skips-a-message",
    "repair-does-not-warn",
    "dead-task-has-no-hook",
    "skipped-ticks-are-not-audited",
    "claim-survives-a-rollback",
    "sensitive-row-is-kept",
    "error-quotes-a-secret",
)
NOT_VARIED = {
    "begin": "is the database",
    "store": "is the database",
    "tenant": "is set by TenantConsumer",
    "handlers": "is set by TenantConsumer",
    "idle_poll": "applies only to a shared pool",
    "limits": "is set by the application",
    "observers": "is set by the application",
    "ordered": "selects on_dead, and a driver's readers",
    "savepoint_commits": "needs a SQL connection",
    "time_limit": "is set by `with_long_calls`",
    "topic": "is set by the route",
}


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "seeds",
    [*FIXED_SEEDS, *(pytest.param(seeds, marks=FURTHER_MARKS) for seeds in FURTHER_SEEDS)],
    ids=lambda seeds: f"{seeds[0]}-{seeds[-1]}",
)
def test_fixed_seeds(run, seeds):
    output = run("simulate", f"--seed={seeds.start}", f"--count={len(seeds)}")

    assert output.startswith(f"{len(seeds)} histories, 0 failed")


@pytest.mark.slow
def test_fixed_seeds_on_sqlite(run):
    assert run("simulate", "--store=sqlite", "--seed=7", "--count=3").startswith("3 histories, 0 ")


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_regressions(run):
    assert run("regressions").endswith(" cases, 0 failed\n")


@pytest.mark.soak
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("store", ["memory", *DATABASES])
def test_fresh_seeds(run, store):
    count = {"memory": 70, "sqlite": 70}.get(store, 5)
    seed = random.SystemRandom().randrange(10**9)

    output = run("simulate", f"--store={store}", f"--seed={seed}", f"--count={count}")

    assert output.startswith(f"{count} histories, 0 failed")


@pytest.mark.soak
@pytest.mark.background
def test_calls_that_share_a_commit(run):
    run("call_groups")


@pytest.mark.soak
@pytest.mark.background
def test_each_tick_takes_effect_once_through_kills_and_daylight_saving(run):
    ticks, kills = map(int, re.findall(r"\d+", run("daylight_saving")))

    assert ticks >= 1000
    assert kills >= 100


@pytest.mark.soak
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(60763, id="an ended pause keeps the next subscription"),
        pytest.param(10670, id="a failover loses revisions of a schedule"),
        pytest.param(10168, id="a repair continues the count of attempts"),
        pytest.param(10277, id="a failover loses a part of the first backlog"),
        pytest.param(10536, id="a failover loses the record of a new consumer"),
        pytest.param(372, id="a pause drops the successor of a stored tick"),
        pytest.param(109, id="a failover ends a lease during a slow publish"),
    ],
)
def test_seeds_that_have_failed(run, seed):
    assert run("simulate", f"--seed={seed}", "--count=1").startswith("1 histories, 0 failed")


@pytest.mark.soak
def test_a_seed_repeats_whatever_ran_before_it(run):
    alone = run("simulate", "--seed=4", "--trace").splitlines()[:-1]
    after_others = run("simulate", "--count=4", "--trace").splitlines()[:-1]

    assert len(alone) > 100
    assert after_others[-len(alone) :] == alone


@pytest.mark.soak
@pytest.mark.background
def test_the_histories_find_the_planted_bugs(run):
    print(run("count_planted"))


@pytest.mark.soak
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", SHRUNK_BUGS)
@pytest.mark.one_case
def test_a_planted_bug_is_found_and_repeated(run, name, tmp_path):
    bug = BUGS[name]
    bug.plant(tmp_path)

    output = run("simulate", f"--seed={bug.seed}", "--count=500", code=1, PYTHONPATH=str(tmp_path))
    command = re.search(r"-m tests\.sweep\.(.+)", output)[1]
    repeated = run(*command.split(), code=1, PYTHONPATH=str(tmp_path))

    problem = output.splitlines()[0]
    assert f"{bug.problem}:" in problem
    assert problem in repeated


def test_each_bug_can_be_planted():
    counts = {name: (SOURCE / bug.file).read_text().count(bug.right) for name, bug in BUGS.items()}

    assert [name for name, count in counts.items() if count != 1] == []


def test_every_option_is_simulated():
    options = {field.name for field in fields(Consumer)} - {"name"}
    options |= {*Consumer.on.__kwdefaults__, *Consumer.on_batch.__kwdefaults__}
    source = inspect.getsource(application._consumer) + inspect.getsource(application._register)
    given = set(re.findall(r"(\w+)=", source))
    given |= foreign.foreign_options(history.generate(1)[0].consumers[0]).keys()

    assert options - {*history.CONSUMER_OPTIONS, *history.HANDLER_OPTIONS, *given} == set(
        NOT_VARIED
    )


def test_every_command_is_simulated():
    called = set(re.findall(r"operations\.(\w+)\(", inspect.getsource(commands)))

    # These need other code and stopped workers; tests/operations/moving kills them in each step.
    between_deployments = {"move", "retire"}

    commands_of_api = {name for name in vars(Operations) if not name.startswith("_")}
    assert called == commands_of_api - between_deployments


def test_the_generator_uses_every_action_and_value():
    plans, histories = zip(*map(history.generate, range(200)), strict=True)
    steps = [step for steps in histories for step in steps]
    consumers = [consumer for plan in plans for consumer in plan.consumers]

    actions = {"put", "stall", "cancel", *history.FAULTS, *history.COMMANDS, *stuck_ticks.COMMANDS}
    assert {step.action for step in steps} == actions | {"retention", "service_down"}
    for name, values in history.CONSUMER_OPTIONS.items():
        assert {consumer.options[name] for consumer in consumers} == set(values)


def test_the_fixed_seeds_use_every_feature():
    plans, histories = zip(*map(history.generate, chain(*FIXED_SEEDS)), strict=True)
    tasks = [plan.tasks for plan in plans if plan.tasks]
    actions = {step.action for steps in histories for step in steps}
    further = (history.generate(seed)[1] for seed in chain(*FURTHER_SEEDS))

    assert actions >= {step.action for steps in further for step in steps}
    assert any(plan.unique and plan.sensitive and plan.tasks for plan in plans)
    assert any(plan.delivery_limit for plan in plans)
    assert any(plan.foreign and plan.tasks for plan in plans)
    assert any(plan.foreign and plan.has_codec for plan in plans)
    assert any(plan.hook_behaviour for plan in tasks)
    assert {plan.missed for plan in tasks if plan.ticks} == {"latest", "all", "skip"}


@pytest.mark.parametrize("module", [checker, journal])
def test_the_checker_imports_only_the_standard_library(module):
    imported = set(re.findall(r"(?m)^\s*(?:from|import) (\w+)", inspect.getsource(module)))

    assert imported
    assert imported <= sys.stdlib_module_names


def test_shrinking_keeps_only_the_steps_that_the_failure_needs():
    assert shrink(list(range(20)), lambda steps: {3, 4, 17} <= set(steps)) == [3, 4, 17]
