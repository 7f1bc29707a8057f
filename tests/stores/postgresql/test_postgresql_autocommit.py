"""Without a pooler, a message costs three prepared statements; transactions stay as they are."""

from collections import Counter
from contextlib import AsyncExitStack

import pytest

from postroom import Route
from postroom._internal.tasks import in_background
from postroom.brokers.memory import MemoryBroker
from postroom.message import State
from postroom.relay import Relay, RelayOptions
from postroom.store.failover import CommitsLostError, HandledOn, OtherServerError
from postroom.store.outcome import Retry, Settled
from postroom.stores.postgresql import listener
from postroom.stores.postgresql.low_water_marks import LOOKBACK
from postroom.stores.postgresql.transaction import Transaction
from tests.stores.postgresql.fixtures import SECOND, ids, lease, message, put, run, sent
from tests.support.waiting import until

SETTINGS = "select name, setting from pg_settings where context = 'user'"


async def settle_one(sandbox, store, lanes, name):
    await sandbox.put(message(name))
    return await store.settle(lanes, sent(*await sandbox.look(store, lanes)), keep=True)


async def test_a_message_costs_three_prepared_statements(sandbox, monkeypatch):
    monkeypatch.setattr(listener, "BUSY_RATE", float("inf"))
    monkeypatch.setattr(listener, "HEARTBEAT_INTERVAL", 3600.0)
    store = await sandbox.store(timed=False)
    store._marks.lookback = LOOKBACK
    hourly = dict.fromkeys(("poll", "sweep", "share", "renewal", "idle_poll"), "1h")
    relay = Relay(
        store, MemoryBroker(), routes=[Route()], options=RelayOptions(lease="3h", **hourly)
    )
    statements, rows = Counter(), Transaction._rows

    def counted(tx, query, values):
        statements[query if tx.prepared is not None else f"unprepared {query}"] += 1
        return rows(tx, query, values)

    async def send(name):
        await put(writer, store, message(name))
        await until(lambda: is_settled(name))

    async def is_settled(name):
        state = await writer.fetchval("select state from postroom_outbox where id = $1", name)
        return state == State.SENT and relay._workers[0].idle

    async def is_listening():
        is_flag_set = await writer.fetchval("select last_value > 0 from postroom_asleep")
        return is_flag_set and store._listener._uses_reader

    async with AsyncExitStack() as stack:
        writer = await stack.enter_async_context(sandbox.connected())
        await stack.enter_async_context(in_background(relay.run))
        await until(is_listening)
        for name in "ab":
            await send(name)
        monkeypatch.setattr(Transaction, "_rows", counted)

        for number in range(10):
            await send(str(number))
        # The check for a failover and a new connection run a few others once.
        counts = {query: count for query, count in statements.items() if count > 3}

    assert counts == {"sleep-and-new-rows": 10, "read": 10, "settle-sent": 10}


async def test_transactions_do_not_inherit_the_settings_of_the_session(sandbox):
    store = await sandbox.store()
    database = store._database

    async def settings():
        return [
            dict(await run(lambda tx: tx.fetch(SETTINGS, {}), slow=True))
            for run in (database.read, database.write)
        ]

    lanes = await lease(store)
    before = await settings()
    await settle_one(sandbox, store, lanes, "a")

    assert all(database._sessions.values())
    assert await settings() == before


async def test_a_head_is_settled_together_with_the_release_of_its_held_rows(sandbox):
    store = await sandbox.store()
    lanes = await lease(store)
    await sandbox.put(message("head"), message("held"))
    head, held = await sandbox.look(store, lanes)
    await store.settle(lanes, [Settled(head, Retry(delay=SECOND, error="full"))], keep=True)
    await store.hold(lanes, [held])
    sandbox.clock.advance(1)
    await store.sweep(lanes, limit=9, orphans=False)

    assert await store.settle(lanes, sent(head), keep=True) == {head.seq}

    assert ids(await sandbox.look(store, lanes)) == ["held"]


async def test_a_table_may_change_under_a_prepared_statement(sandbox):
    store = await sandbox.store()
    for _ in range(2):
        lanes = await lease(store)

    await sandbox.sql("alter table postroom_lane alter owner type varchar")

    assert await lease(store) == lanes
    assert len(await settle_one(sandbox, store, lanes, "a")) == 1


async def test_a_closed_connection_is_forgotten(sandbox):
    store = await sandbox.store()
    await settle_one(sandbox, store, await lease(store), "a")

    await store.close()

    await until(lambda: not store._database._sessions)


@pytest.mark.parametrize("keep", [True, False])
async def test_a_handled_row_is_settled_only_with_its_commit_and_its_server(sandbox, keep):
    store = await sandbox.store()
    lanes = (
        await store.lease("worker", routes={"inbox:c": True}, lease=9 * SECOND, renewal=SECOND)
    ).lanes
    server = await store.server(max_age=0)
    async with sandbox.connected() as writer:
        await put(writer, store, message("a", None), message("b", None), route="inbox:c")
        entries = await sandbox.look(store, lanes)

        async def settle(server):
            outcome = HandledOn(server, has_inbox_row=True)
            return await store.settle(lanes, [Settled(row, outcome) for row in entries], keep=keep)

        await run(writer, store.mark("c", "a"))
        await run(writer, store.mark("another consumer", "b"))
        with pytest.raises(CommitsLostError):
            await settle(server)
        await run(writer, store.mark("c", "b"))
        with pytest.raises(OtherServerError):
            await settle("another server")

    assert ids(await sandbox.look(store, lanes)) == ["a", "b"]
    assert len(await settle(server)) == 2
    assert not await sandbox.look(store, lanes)
