"""Handlers with `inbox=False` leave key versions, which follow their consumer's retention."""

from contextlib import closing
from datetime import UTC, datetime
from unittest.mock import AsyncMock

import pytest

from postroom import Message, Postroom, Route, Settings
from postroom._internal.clock import to_micros
from postroom.connections import run, sqlite3_transactions
from postroom.errors import BrokerUnavailable, DuplicateRisk
from postroom.settings import Retention
from postroom.store.outcome import Dead
from tests.operations.system import ACTOR, DAY, recent
from tests.support.waiting import until


@pytest.fixture
def begin(system):
    with closing(sqlite3_transactions(system.path / "shop.db")) as transactions:
        yield transactions


def add_versions(begin, consumer, *ages):
    """Each key is the age of its version, in days."""
    rows = [(consumer, age, age, to_micros(datetime.now(UTC) - age * DAY)) for age in ages]
    with begin() as connection:
        connection.executemany("insert into postroom_version values (?, ?, ?, 1, 0, ?)", rows)


def oldest_versions(begin):
    sql = "select consumer, max(key + 0) from postroom_version where not gapless group by 1"
    with begin() as connection:
        return dict(connection.execute(sql))


@pytest.mark.parametrize(("age", "oldest"), [(None, 100), (30 * DAY, 29)])
async def test_each_consumer_keeps_its_versions_for_its_retention(system, begin, age, oldest):
    """Without an age, the idle time between two versions does not count."""
    add_versions(begin, "search", *range(110))
    add_versions(begin, "ledger", *range(110))
    with begin() as connection:
        run(connection, system.postroom.store.retain("ledger", 200 * DAY))

    await system.operations.prune(inbox_older_than=age).apply(actor=ACTOR)

    assert oldest_versions(begin) == {"search": oldest, "ledger": 109}


async def subscribe(system):
    async with system.postroom.broker.subscribe(["order"], group="billing", prefetch=1):
        pass


@pytest.mark.parametrize("age", [None, 30 * DAY])
async def test_a_few_old_versions_are_pruned_if_no_message_waits(system, begin, age):
    await subscribe(system)
    add_versions(begin, "billing", 29, 31, 40)

    result = await system.operations.prune(inbox_older_than=age).apply(actor=ACTOR)

    assert (oldest_versions(begin), result.warnings) == ({"billing": 29}, ())


async def test_automatic_pruning_deletes_the_versions_of_a_local_consumer(system, begin):
    add_versions(begin, "billing", 31, 40)
    settings = Settings(
        store=system.postroom.settings.store,
        broker="memory:",
        routes=(Route(name="local", consumers=("billing",)),),
        retention=Retention(automatic=True),
    )

    async with Postroom(settings) as app, app.running_relay():
        await until(lambda: not oldest_versions(begin))


@pytest.mark.parametrize("place", ["outbox", "queue", "inbox", "unknown", "unreachable"])
async def test_old_versions_are_kept_while_a_message_may_wait(system, begin, monkeypatch, place):
    add_versions(begin, "billing", 31, 40)
    if place != "unknown":
        await subscribe(system)
    if place == "outbox":
        with begin() as connection:
            system.postroom.sync_outbox.put(connection, Message(type="order", payload=b""))
        system.age(41)
    elif place == "queue":
        await system.sent()
    elif place == "inbox":
        system.stored(Dead("broken", blocks=False))
    elif place == "unreachable":
        fail = AsyncMock(side_effect=BrokerUnavailable("down"))
        monkeypatch.setattr(system.postroom.broker, "queues", fail)

    result = await system.operations.prune().apply(actor=ACTOR)

    assert oldest_versions(begin) == {"billing": 40}
    assert [notice.code for notice in result.warnings] == ["consumer_idle"]


async def test_a_leftover_inbox_row_stops_the_prune_only_for_an_idle_consumer(system, begin):
    add_versions(begin, "active", *range(110))
    add_versions(begin, "idle", 109)
    system.sql("insert into postroom_inbox values ('active', 1, 'a', 1), ('idle', 1, 'a', 1)")

    await system.operations.prune().apply(actor=ACTOR)

    assert oldest_versions(begin) == {"active": 100, "idle": 109}


async def test_a_prune_of_versions_alone_guards_later_replays(system, begin):
    await system.sent()
    system.age(10)
    add_versions(begin, "search", 10)

    await system.operations.prune(inbox_older_than=7 * DAY).apply(actor=ACTOR)

    with pytest.raises(DuplicateRisk):
        await system.operations.replay_sent(recent()).preview()
