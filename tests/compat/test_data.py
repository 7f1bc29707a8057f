"""Data that a release stored opens whole, and its unfinished work can be finished."""

import asyncio
from datetime import timedelta
from functools import partial

import pytest

from postroom import Message, ParkGaps, Query, Relay, State, SyncOutbox
from postroom.brokers.memory import MemoryBroker
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.codecs import decode
from postroom.connections import run
from postroom.consumer import Result
from postroom.stores.mssql import MssqlStore
from postroom.testing.clock import ManualClock
from postroom.testing.delivering import deliver
from tests.compat import data, databases
from tests.compat.cases import MYSQL, POSTGRESQL
from tests.compat.data import HANG, HOUR, START, TOPIC, consume_until, message, name_of, opened
from tests.compat.recordings import (
    assert_compatible,
    differences,
    each_release,
    each_release_with_older_in_soak,
    load,
    plain,
    restore_sqlite,
)

pytestmark = pytest.mark.every_partner


@each_release("migrations.json")
def test_released_migrations_are_unchanged(release):
    assert_compatible(differences(load(release / "migrations.json"), data.migration_checksums()))


@each_release("encoding.json")
def test_payload_encoding_and_idempotency_keys(release):
    recorded = load(release / "encoding.json")
    stored = recorded["message"] | {"payload": recorded["message"]["payload"].encode()}
    assert decode(Message(**stored), data.Order) == data.ORDER
    assert_compatible(differences(recorded, data.encoding()))


@each_release_with_older_in_soak("sqlite.sql", except_oldest=True)
async def test_sqlite_store(release):
    await check_database(release, databases.SQLITE)


@each_release_with_older_in_soak("postgresql.sql", except_oldest=True)  # it runs every migration
@pytest.mark.parametrize("server", POSTGRESQL)
async def test_postgresql_store(release, server):
    await check_database(release, server)


@each_release_with_older_in_soak("mysql.sql")
@pytest.mark.parametrize("server", MYSQL)
async def test_mysql_store(release, server):
    await check_database(release, server)


async def check_database(release, server):
    flavor = databases.flavor_of(server)
    recorded = load(release / f"{flavor}.json")
    with databases.created(server, dump=release / f"{flavor}.sql") as database:
        broker = MemoryBroker(clock=database.clock)
        await check_store(recorded, database.store, broker, database.begin, database.clock)


@each_release("mssql.sql")
def test_the_sql_server_schema_starts_with_the_released_one(release):
    """No server is available, so there are no recorded rows."""

    def statements(sql):
        sql = sql.replace("values (-", "values (")  # the sign of a version no longer matters
        return [line for line in sql.splitlines() if line and not line.startswith("--")]

    released = statements(load(release / "mssql.sql"))
    assert statements(MssqlStore(data.MSSQL_URL).schema())[: len(released)] == released


async def check_store(recorded, store, broker, begin, clock):
    assert {entry["state"] for entry in recorded["entries"]} >= {
        *("scheduled", "ready", "waiting", "held", "sent", "dead")
    }
    recorded["stats"]["relays"] = []  # the migration deletes the heartbeats of older relays
    clock.advance(1)  # the time at which the release read these rows
    async with opened(store), opened(broker):
        await store.migrate()
        assert not await store.migrate()
        assert_compatible(differences(recorded, await data.read_store(store)))
        await finish_outbox(recorded, store, broker, begin, clock)
        await finish_inbox(recorded, store, begin)
        await finish_versions(store, begin)
        audit = plain(await store.audit(limit=100))
        assert [one["action"] for one in audit[:4]] == ["replay", "release"] * 2
        assert_compatible(differences(recorded["audit"], audit[4:]))


def unfinished(recorded, route):
    """Return the messages in the order expected per key: replayed ones come last."""
    entries = [
        one for one in recorded["entries"] if one["route"] == route and one["state"] != "sent"
    ]
    return [one["message"] for one in sorted(entries, key=lambda one: one["state"] == "dead")]


def assert_whole_and_in_order(expected, received):
    def by_key(messages):
        return sorted(plain(messages), key=lambda one: one["key"] or one["id"])

    expected, received = by_key(expected), by_key(received)
    assert [one["headers"]["name"] for one in received] == [
        one["headers"]["name"] for one in expected
    ]
    assert_compatible(differences(expected, received))


async def receive(broker, count, topic=TOPIC):
    received = []
    subscription = broker.subscribe([topic], group="billing", prefetch=1)
    async with asyncio.timeout(HANG), subscription as deliveries:
        for _ in range(count):
            received.append(await anext(deliveries))
            await received[-1].ack()
    return received


async def finish_outbox(recorded, store, broker, begin, clock):
    relay = Relay(store, broker, clock=clock)

    async def relay_until(*unsent):
        # Several rounds: the lease of the killed relay has to expire first.
        for _ in range(20):
            clock.advance(30)
            await relay.step()
            entries = await data.find(store, Query(route="default"))
            left = {name_of(one.message) for one in entries if one.state != State.SENT}
            if left == set(unsent):
                break
        assert left == set(unsent)

    await receive(broker, 0)  # creates the group
    new = message("new", key=data.ROWS["ready-1"])
    with begin() as connection:
        SyncOutbox(store).put(connection, new)
    entries = await data.find(store, Query(route="default", key=new.key))
    assert len({one.lane for one in entries}) == 1, "a key maps to another lane now"
    await relay_until("dead", "parked", "held-by-parked", "waiting", "held-by-waiting", "scheduled")
    clock.advance(HOUR)
    await relay_until("dead", "parked", "held-by-parked")
    assert await data.change(store.release, Query(route="default")) == 1
    await relay_until("dead", "parked")
    assert await data.change(store.replay, Query(route="default")) == 2
    await relay_until()
    await relay.leave()
    expected = [*unfinished(recorded, "default"), new]
    received = [one.message for one in await receive(broker, len(expected))]
    assert_whole_and_in_order(expected, received)
    assert {"postroom-seq", "postroom-epoch"} <= received[0].headers.keys()


async def finish_inbox(recorded, store, begin):
    handled, stored = [], Query(route="inbox:billing")
    billing = partial(data.consumer, "billing", store, begin, handled)
    duplicates = [message("handled", id="fremd-ü"), message("sent"), message("discarded")]
    assert await deliver(billing(), *duplicates) == [Result.DUPLICATE] * 3
    with begin() as connection:
        started = run(connection, store.start("billing", "crashing", 1, most=1))
    assert not started, "the count of handler starts was lost"
    assert await data.change(store.release, stored) == 1
    await consume_until(billing(broker=None), "dead", "parked")
    assert await data.change(store.replay, stored) == 2
    await consume_until(billing(broker=None))
    assert_whole_and_in_order(unfinished(recorded, "inbox:billing"), handled)


async def finish_versions(store, begin):
    """Version 1 was handled, and version 3 waits for version 2."""
    handled = []
    ledger = partial(data.consumer, "ledger", store, begin, handled, versions=ParkGaps())
    stale = message("stale", key=data.versioned(1).key, version=1)
    assert await deliver(ledger(), stale, data.versioned(2)) == [Result.STALE, Result.DONE]
    await consume_until(ledger(broker=None))
    assert handled == [data.versioned(2), data.versioned(3)]


@each_release_with_older_in_soak("embedded.sql")  # all have the same schema
async def test_embedded_broker(release, tmp_path):
    path, clock = restore_sqlite(release / "embedded.sql", tmp_path), ManualClock(START)
    # With a short lease, the broker soon notices that the recorded consumer is dead.
    async with opened(EmbeddedBroker(path, clock=clock, lease=timedelta(seconds=1))) as broker:
        assert_compatible(
            differences(load(release / "embedded.json"), await data.read_broker(broker))
        )
        assert await broker.replay_dead("billing") == 1
        clock.advance(HOUR)
        expected = [one for one in data.broker_messages() if name_of(one) != "sent"]
        received = await receive(broker, len(expected))
        assert_whole_and_in_order(expected, [one.message for one in received])
        assert {name_of(one.message): one.attempt for one in received}["waiting"] == 2
        (unclaimed,) = await receive(broker, 1, "unclaimed")
        assert unclaimed.message == message("unclaimed", topic="unclaimed")
        assert not any(q.ready or q.out or q.delayed or q.dead for q in await broker.queues())
