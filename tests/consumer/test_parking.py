"""By default a dead letter blocks its key, and retries last a night."""

from datetime import timedelta

import pytest

from postroom import Backoff, Context, RetryPolicy, State, events
from postroom.consumer import Consumer
from postroom.consumer.derived import failure_policy
from postroom.operations import Operations
from postroom.store.tasks import TICK
from postroom.stores.memory import MemoryStore
from tests.consumer.conftest import OrderPlaced, numbers
from tests.support.consuming import failing, rows
from tests.support.tasks import ONCE, app, effects, run_all, write

__all__ = ["app"]


def length_of(policy):
    """Return the shortest time from the first attempt to the last."""
    delays = (policy.backoff.delay(n, lambda: 1.0) for n in range(1, policy.max_attempts))
    return sum(delays, timedelta())


def consumer_with(**options):
    store = MemoryStore()
    return Consumer("billing", begin=store.begin, store=store, **options)


def test_retries_last_a_night_and_begin_within_seconds():
    policy = consumer_with().retry

    assert length_of(policy) > timedelta(hours=10)
    assert [policy.backoff.delay(n, lambda: 0).seconds for n in (1, 2, 9, 24)] == [1, 2, 256, 3600]


def test_broker_mode_stays_below_delivery_limits_unless_it_has_a_policy():
    assert consumer_with(mode="broker").retry == RetryPolicy(max_attempts=10, backoff=Backoff())
    assert consumer_with(mode="broker", retry=RetryPolicy()).retry.max_attempts == 25


@pytest.mark.parametrize("mode", ["direct", "store-first"])
@pytest.mark.parametrize(
    ("options", "handled"), [({}, []), ({"on_dead": "continue"}, [2]), ({"ordered": False}, [2])]
)
async def test_a_dead_letter_blocks_only_its_key(simple, mode, options, handled):
    simple.invoke = failing(1)
    consumer = simple.consumer(mode=mode, errors={ValueError: "dead"}, **options)
    await simple.publish(OrderPlaced("ann", 1), OrderPlaced("ann", 2), OrderPlaced("bob", 1))

    def is_over():
        is_dead = simple.count(events.DeadLettered) == 1
        return is_dead and simple.done(3)() and len(simple.effects()) == 1 + len(handled)

    await simple.consume(consumer, until=is_over)

    assert numbers(simple.effects(), "ann") == handled
    assert [row.blocks for row in await rows(simple, State.DEAD)] == [not handled]


@pytest.mark.parametrize("kind", ["hook", "debounce", "periodic"])
async def test_a_call_that_another_replaces_blocks_nothing(app, kind):
    failures = [RuntimeError("once")]

    def work(context: Context):
        if failures:
            raise failures.pop()
        write(context, "done")

    task = app.periodic("0 0 1 1 *", retry=ONCE)(work) if kind == "periodic" else None
    task = task or app.task(retry=ONCE)(work)
    if kind == "hook":
        task.on_failure(lambda _error: None)
    options = {
        "hook": {"key": "order-7"},
        "debounce": {"unique": "order-7", "unique_for": "until_start"},
        "periodic": {},
    }
    for _ in range(2):
        with app.begin() as session:
            task.using(**options[kind]).defer(session)
        left = await run_all(app, until_only=(State.DEAD, State.HELD))

    assert [(row.state, row.blocks) for row in left] == [(State.DEAD, False)]
    assert effects(app) == ["done"]


def test_a_tick_has_fewer_attempts_than_other_calls(app):
    @app.periodic("0 0 1 1 *")
    def report():
        pass

    (consumer,) = app.consumers
    with app.begin() as session:
        (call,) = report.defer(session)
    tick = call.with_headers({**call.headers, TICK: "2027-01-01T00:00:00+00:00"})

    policies = [
        failure_policy(consumer).for_message(one, consumer.handlers) for one in (tick, call)
    ]

    assert [policy.retry.max_attempts for policy in policies] == [10, 25]


async def test_status_names_the_dead_letter_and_the_command_that_frees_its_key(app):
    failures = [RuntimeError("once")]

    @app.task(retry=ONCE, key="order")
    def ship(context: Context, order: int, step: str):
        del order
        if failures:
            raise failures.pop()
        write(context, step)

    with app.begin() as session:
        (first,) = ship.defer(session, 7, "packed")
        ship.defer(session, 7, "shipped")
    await run_all(app, until_only=(State.DEAD, State.HELD))

    async with app:
        status = await Operations(app).status()

    assert (
        f"consumer tasks: key 7 is blocked by the dead letter {first.id} (fix its "
        f"cause, and run: postroom dead replay --from tasks {first.id})"
    ) in status.problems
    assert effects(app) == []
