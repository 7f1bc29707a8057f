"""Calls and failure hooks that a release stored are run, and new ones are stored as before."""

import pytest

from postroom import Query, State
from postroom.errors import DuplicateRisk
from postroom.operations import Operations, Selection
from tests.compat import data, databases, task_calls
from tests.compat.cases import assert_written_as_released, each_database
from tests.compat.data import START
from tests.compat.recordings import each_release_with_older_in_soak
from tests.compat.task_calls import DELIVER_AT, ERROR, INVOICE, RETRY_AT, SECRET, Shop
from tests.support.waiting import until

# Calls are ordinary rows of the outbox, whose columns test_data.py checks on each database.
pytestmark = [
    each_database,
    pytest.mark.soak_except("sqlite"),
]


async def run_all_but(shop, *, left):
    """Run the tasks until this many rows are left and none is ready; return the new calls."""

    async def is_done():
        states = [entry.state for entry in await data.entries(shop.app.store)]
        return len(states) <= left and State.READY not in states

    shop.calls.clear()
    async with data.running(shop.tasks), data.running(shop.mail):
        await until(is_done)
    return shop.calls


def unordered(calls):
    return sorted(calls, key=repr)


@each_release_with_older_in_soak("sqlite-calls.sql")
async def test_released_calls_and_hooks_run_once_when_due(release, server):
    async with databases.restored(release, "calls", server, now=START) as database:
        shop = Shop(database)

        assert unordered(await run_all_but(shop, left=9)) == [
            ("pack", "Köln", 3, "Köln", "works"),
            ("pack", "own-key", 4, "Zürich", "works"),
            ("send_invoice", INVOICE),
            ("ship", "3", 3, "works", "waits"),
        ]

        database.clock.advance(RETRY_AT - START)
        calls = await run_all_but(shop, left=6)
        calls.remove(("cancel_order", None, ERROR, 2, "dies", "waits"))
        assert calls == [
            ("pack", "Zürich", 1, "Zürich", "waits"),
            ("pack", "Zürich", 2, "Zürich", "works"),
        ]

        database.clock.advance(DELIVER_AT - RETRY_AT)
        assert await run_all_but(shop, left=5) == [("remind", None, "grüß dich")]

        operations = Operations(shop.app)
        for task in ("ship", "reset_password"):
            hooks = Selection(type=f"postroom:tasks:{task}:failed")
            await operations.replay_dead(hooks).apply(actor="Zoë")
        assert unordered(await run_all_but(shop, left=3)) == [
            ("cancel_order", None, ERROR, 1, "dies", "dies"),
            ("revoke", SECRET),
        ]

        calls = Selection(consumer="tasks")
        with pytest.raises(DuplicateRisk, match="on_failure"):
            await operations.replay_dead(calls).apply(actor="Zoë")
        replay = operations.replay_dead(calls, allow_duplicates=True)
        assert (await replay.apply(actor="Zoë")).count == 3
        assert unordered(await run_all_but(shop, left=0)) == [
            ("reset_password", SECRET),
            ("ship", "1", 1, "dies", "dies"),
            ("ship", "2", 2, "dies", "waits"),
        ]


@each_release_with_older_in_soak("sqlite-calls.sql")
async def test_a_released_sensitive_call_and_its_hook_stay_hidden(release, server):
    async with databases.restored(release, "calls", server, now=START) as database:
        entries = await data.find(database.store, Query(states=[State.DEAD]))

    secret = [entry for entry in entries if SECRET.encode() in entry.message.payload]
    assert len(secret) == 2
    assert SECRET not in repr(secret)


async def test_calls_and_hooks_are_stored_as_released(server):
    await assert_written_as_released("calls", server, task_calls.fill)
