"""A late owner changes nothing. Each test fails on a store with a planted mistake."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from postroom.errors import StoreUnavailable
from postroom.store.lane import LANES, lane_of
from postroom.stores.heartbeats import Heartbeat
from tests.stores.postgresql.fixtures import (
    LEASE,
    SECOND,
    Plant,
    StoreFixture,
    expire,
    ids,
    lease,
    message,
    sent,
    waiting,
)

UNLOCKED: Plant = ("settle-gone", "for no key update of lane", "")
"""Looks at the epoch, and does not lock the lane."""
PATIENT: Plant = ("pass-lane", "skip locked", "")
"""Waits for whatever holds a lane."""
BY_SEQ: Plant = ("settle-gone", ")) is true", ")) is not null")
"""Takes the number of a row for the row."""


@asynccontextmanager
async def locked(sandbox: StoreFixture, message_id: str) -> AsyncIterator[Any]:
    """Lock a row, as a person's transaction that stays open does; rolled back at the end."""
    async with sandbox.connected() as person:
        transaction = person.transaction()
        await transaction.start()
        await person.execute("select from postroom_outbox where id = $1 for update", message_id)
        yield person
        await transaction.rollback()


@pytest.mark.parametrize("plant", [None, UNLOCKED])
async def test_a_stale_settle_that_waited_deletes_no_head_of_the_new_owner(
    sandbox: StoreFixture, plant: Plant | None
) -> None:
    """It looked at the epoch, then waited for a row: meanwhile nobody may become owner."""
    old = await sandbox.store(*([plant] if plant else []))
    new = await sandbox.store()
    lanes = await lease(old, "old")
    await sandbox.put(message("head"), message("next"))
    (head, _) = await sandbox.look(old, lanes)

    async with locked(sandbox, "head") as person:
        settling = asyncio.ensure_future(old.settle(lanes, sent(head), keep=False))
        await waiting(sandbox, person)
        taken = await expire(sandbox, new, "new")
        owned = lane_of("k", "") in {lane.number for lane in taken}
    deleted = await settling

    assert (owned and bool(deleted)) is (plant is not None)
    assert len(await expire(sandbox, new, "new")) == LANES


@pytest.mark.parametrize("plant", [None, PATIENT])
async def test_an_owner_frozen_with_its_statement_blocked_stops_nobody(
    sandbox: StoreFixture, plant: Plant | None
) -> None:
    """Its lanes go to the others, but for the one in which its statement still runs."""
    old = await sandbox.store()
    new = await sandbox.store(*([plant] if plant else []), impatient=True)
    lanes = await lease(old, "old")
    await sandbox.put(message("head"), message("next"), message("other", key="m"))
    entries = await sandbox.look(old, lanes)

    async with locked(sandbox, "head") as person:
        settling = asyncio.ensure_future(old.settle(lanes, sent(*entries[:2]), keep=False))
        await waiting(sandbox, person)
        if plant:
            with pytest.raises(StoreUnavailable, match="55P03"):
                await expire(sandbox, new, "new")
        else:
            taken = await expire(sandbox, new, "new")
            assert {lane.number for lane in lanes} - {lane.number for lane in taken} == {
                lane_of("k", "")
            }
            assert ids(await sandbox.look(new, taken)) == ["other"]
    await settling

    assert len(await expire(sandbox, new, "new")) == LANES
    assert await old.settle(lanes, sent(entries[2]), keep=False) == frozenset()


async def test_a_process_stopped_inside_a_transaction_is_cut_off(sandbox: StoreFixture) -> None:
    """Its locks end with it, within the time-out that every transaction carries."""
    old, new = await sandbox.store(impatient=True), await sandbox.store()
    await lease(old, "old")
    begin = old._database._begin("begin-write", SECOND)

    async with sandbox.connected() as stopped:
        await stopped.execute(begin)
        await stopped.execute("select from postroom_lane for no key update")
        assert await expire(sandbox, new, "new") == []
        await cut_off(stopped)

        assert len(await lease(new, "new")) == LANES


@pytest.mark.parametrize("plant", [None, BY_SEQ])
async def test_a_settle_hits_no_other_message_of_the_same_number(
    sandbox: StoreFixture, plant: Plant | None
) -> None:
    """The sequence of a restored database gives numbers again that a relay still holds."""
    store = await sandbox.store(*([plant] if plant else []))
    lanes = await lease(store)
    await sandbox.put(message("first"))
    (entry,) = await sandbox.look(store, lanes)
    await sandbox.sql("delete from postroom_outbox")
    await sandbox.sql("select setval('postroom_place', $1, false)", entry.seq)
    await sandbox.put(message("second"))

    await store.settle(lanes, sent(entry), keep=False)

    rows = await sandbox.sql("select id, seq from postroom_outbox")
    assert [tuple(row) for row in rows] == ([("second", entry.seq)] if plant is None else [])


@pytest.mark.parametrize("hasty", [False, True])
async def test_a_database_stalled_for_longer_than_a_lease_robs_nobody(
    sandbox: StoreFixture, hasty: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No renewal came through: all look dead, and none is."""
    if hasty:
        monkeypatch.setattr(Heartbeat, "gone", lambda self, now, _renewal: self.expired(now))
    first, second = await sandbox.store(impatient=True), await sandbox.store(impatient=True)
    for _ in range(3):
        before = [await lease(first, "first"), await lease(second, "second")]

    async with sandbox.connected() as staller, staller.transaction():
        await staller.execute("lock table postroom_relay in access exclusive mode")
        for store, name in ((first, "first"), (second, "second")):
            with pytest.raises(StoreUnavailable):
                await lease(store, name)
        sandbox.clock.advance(4 * LEASE)
    after = [await lease(first, "first"), await lease(second, "second")]

    assert (after == before) is not hasty


async def test_relays_that_begin_at_once_share(sandbox: StoreFixture) -> None:
    stores = [await sandbox.store() for _ in range(4)]

    for _ in range(3):
        owned = await asyncio.gather(
            *(lease(store, f"relay-{number}") for number, store in enumerate(stores))
        )

    assert sorted(len(lanes) for lanes in owned) == [16] * 4
    assert len({(lane.route, lane.number) for lanes in owned for lane in lanes}) == LANES


async def cut_off(connection: Any) -> None:
    """Return when the server has ended the connection."""
    ended = asyncio.Event()
    connection.add_termination_listener(lambda _connection: ended.set())
    if not connection.is_closed():
        await asyncio.wait_for(ended.wait(), 20)
