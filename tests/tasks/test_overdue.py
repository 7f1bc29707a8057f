"""A delayed message takes its place in its key's order when it is due, even if nothing sweeps."""

import asyncio
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from postroom import Message, Query, State
from postroom.operations import Operations
from postroom.stores.overdue import KeyedRow, moves_by_key
from tests.support.tasks import application, run_all
from tests.support.waiting import until
from tests.tasks.conftest import engine_url


@pytest.fixture
def app(store_url):
    yield from application(engine_url(store_url), broker="sqlite:///broker.db")


async def put_around_a_due_time(put):
    """Put 0 to 5 in another order than that in which they are due."""
    start = datetime.now(UTC)
    due = start + timedelta(seconds=1)
    put(2, deliver_at=due + timedelta(milliseconds=1))
    put(1, deliver_at=due)
    put(0, deliver_at=None)
    assert datetime.now(UTC) < due
    await asyncio.sleep((due - datetime.now(UTC)).total_seconds() + 0.05)
    put(3, deliver_at=None)
    put(4, deliver_at=None)
    put(5, deliver_at=datetime.now(UTC) + timedelta(milliseconds=50))


def declare(app):
    effects = []

    @app.task
    def step(number: int):
        effects.append(number)

    def defer(number, deliver_at):
        with app.begin() as session:
            step.using(key="order-1", deliver_at=deliver_at).defer(session, number)

    return effects, defer


async def test_calls_that_became_due_without_a_worker_keep_their_order(app):
    effects, defer = declare(app)
    await put_around_a_due_time(defer)

    await run_all(app, until_only=())

    assert effects == [0, 1, 2, 3, 4, 5]


@pytest.mark.soak_except("sqlite")
async def test_calls_that_became_due_in_a_pause_keep_their_order(app):
    effects, defer = declare(app)
    consumer = replace(app.consumers[0], lease=timedelta(seconds=3))
    operations = Operations(app)
    events = []

    async with app, app.running_consumer(consumer.within(observers=[events.append])):
        defer(-1, None)
        await until(lambda: effects)
        await operations.pause("tasks", actor="test")
        await until(lambda: any("Paused" in type(event).__name__ for event in events))
        await put_around_a_due_time(defer)
        await operations.resume("tasks", actor="test")
        await until(lambda: len(effects) == 7)

    assert effects == [-1, 0, 1, 2, 3, 4, 5]


async def test_messages_that_became_due_without_a_relay_are_published_in_order(app):
    def put(number, deliver_at):
        message = Message(type="step", key="order-1", payload=b"%d" % number, deliver_at=deliver_at)
        with app.begin() as session:
            app.put(session, message)

    await put_around_a_due_time(put)

    async def are_sent():
        return len(await app.store.find(Query(states=[State.SENT]), limit=9)) == 6

    async with app:
        async with app.running_relay():
            await until(are_sent)
        rows = await app.store.find(Query(), limit=9)

    rows = sorted(rows, key=lambda row: (row.settled_at, row.seq))
    assert [int(row.message.payload) for row in rows] == [0, 1, 2, 3, 4, 5]


@pytest.mark.parametrize("state", [State.WAITING, State.DEAD])
def test_no_row_is_placed_before_one_that_has_been_attempted(state):
    rows = [KeyedRow(1, "a", State.SCHEDULED, 10), KeyedRow(2, "a", state, 20)]

    assert not list(moves_by_key(rows))
