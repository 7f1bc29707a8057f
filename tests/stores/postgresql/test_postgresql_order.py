"""The order of a key through holds and releases. Each test fails on a planted mistake."""

import asyncio
from dataclasses import replace
from zlib import crc32

import pytest

from postroom.message import State
from postroom.store import Query
from postroom.store.lane import Lane
from postroom.store.outcome import Retry, Settled
from postroom.stores.postgresql import PostgresqlStore
from tests.stores.postgresql.fixtures import (
    SECOND,
    Plant,
    StoreFixture,
    expire,
    ids,
    lease,
    message,
    put,
    run,
    sent,
    waiting,
)

NO_SEARCH: Plant = ("blocked-keys", "order by blocker.seq + 0 limit 1", "and false limit 1")
"""Never looks for keys whose head has gone."""
HELD_IS_NOTHING: Plant = (
    "read",
    "where blocker.blocks and blocker.key is not null and",
    "where blocker.state <> 'held' and blocker.blocks and blocker.key is not null and",
)
"""Only a head that was refused keeps others back, not the rows that wait behind it."""
MARK_STAYS: Plant = ("release", "lowest.seq - 1", "9223372036854775807")
"""Tells the owner of the release, and leaves the mark for the next owner above it."""

AS_FOUND: Plant = ("promote-scheduled", "and coalesce(", "or coalesce(")
"""Takes a row for due because it was when it was found."""


async def refused(
    sandbox: StoreFixture, store: PostgresqlStore, lanes: list[Lane], count: int
) -> None:
    """Put rows of one key, refuse the first and hold the rest."""
    await sandbox.put(*(message(f"{number:04}") for number in range(count)))
    head, *rest = await sandbox.look(store, lanes)
    await store.settle(lanes, [Settled(head, Retry(delay=SECOND, error=""))], keep=False)
    assert await store.hold(lanes, rest) == count - 1


async def send(
    sandbox: StoreFixture, store: PostgresqlStore, lanes: list[Lane], *, limit: int
) -> list[str]:
    """Do as a relay does whose broker takes everything, until nothing is left or the limit."""
    done: list[str] = []
    while len(done) < limit and (entries := await sandbox.look(store, lanes)):
        going = [entry for entry in entries if not entry.behind][: limit - len(done)]
        await store.hold(lanes, [entry for entry in entries if entry.behind])
        await store.settle(lanes, sent(*going), keep=False)
        done += ids(going)
    return done


@pytest.mark.parametrize("plant", [None, NO_SEARCH])
async def test_held_rows_whose_head_was_discarded_are_freed(
    sandbox: StoreFixture, plant: Plant | None
) -> None:
    store = await sandbox.store(*([plant] if plant else []))
    lanes = await lease(store)
    await refused(sandbox, store, lanes, 4)
    await store.discard(Query(ids=["0000"]), limit=1, actor="ada", dry_run=False)

    await store.sweep(lanes, limit=10, orphans=True)

    freed = ["0001", "0002", "0003"] if plant is None else []
    assert await send(sandbox, store, lanes, limit=10) == freed


@pytest.mark.parametrize("plant", [None, HELD_IS_NOTHING])
async def test_a_newcomer_waits_while_the_head_settles(
    sandbox: StoreFixture, plant: Plant | None
) -> None:
    """The head goes, and its first chunk becomes ready: what is held still comes before."""
    store = await sandbox.store(*([plant] if plant else []))
    lanes = await lease(store)
    await refused(sandbox, store, lanes, 700)
    sandbox.clock.advance(2)
    await store.sweep(lanes, limit=10, orphans=False)
    (head,) = await sandbox.look(store, lanes)
    async with sandbox.connected() as writer, writer.transaction():
        await put(writer, store, message("newcomer"))
        await store.settle(lanes, sent(head), keep=False)

    order = await send(sandbox, store, lanes, limit=1_000)

    right = [*(f"{number:04}" for number in range(1, 700)), "newcomer"]
    assert (order == right) is (plant is None)
    assert sorted(order) == right


@pytest.mark.parametrize("plant", [None, MARK_STAYS])
async def test_a_takeover_in_the_middle_of_a_chunked_release_keeps_the_order(
    sandbox: StoreFixture, plant: Plant | None
) -> None:
    store = await sandbox.store(*([plant] if plant else []))
    lanes = await lease(store)
    await refused(sandbox, store, lanes, 1_300)
    assert await sandbox.raised(store, lanes)
    await store._keep_marks(lanes)
    await store.discard(Query(ids=["0000"]), limit=1, actor="ada", dry_run=False)
    await store.sweep(lanes, limit=1_000, orphans=True)
    first = await send(sandbox, store, lanes, limit=300)
    # The new owner would repair the planted mistake when it verifies the marks.
    other = await sandbox.store(("hidden-by-marks", "select true", "select false"))
    taken = await expire(sandbox, other, "other")
    await sandbox.put(message("newcomer"))

    order = first + await send(sandbox, other, taken, limit=2_000)

    right = [*(f"{number:04}" for number in range(1, 1_300)), "newcomer"]
    assert (order == right) is (plant is None)


async def test_what_somebody_is_cancelling_is_not_sent_meanwhile(sandbox: StoreFixture) -> None:
    """The relay does not wait for the row; a second operator waits, and then finds it gone."""
    store = await sandbox.store()
    lanes = await lease(store)
    now = sandbox.clock.now()
    await sandbox.put(*(replace(message(one), deliver_at=now + SECOND) for one in ("a", "b")))
    sandbox.clock.advance(1)

    async with sandbox.connected() as first, sandbox.connected() as second:
        transaction = first.transaction()
        await transaction.start()
        assert await run(first, store.cancel(["a"])) == 1
        assert (await store.sweep(lanes, limit=9, orphans=False)).scheduled == 1
        moving = asyncio.ensure_future(run(second, store.move(["a", "b"], now)))
        await waiting(sandbox, first)
        await transaction.commit()

        assert await moving == 0
    assert ids(await sandbox.look(store, lanes)) == ["b"]


@pytest.mark.parametrize("plant", [None, AS_FOUND])
async def test_what_is_moved_while_it_becomes_due_is_not_sent(
    sandbox: StoreFixture, plant: Plant | None
) -> None:
    """The sweep has found it, and waits where the move is committed: before it locks the row."""
    number = crc32(sandbox.schema.encode())
    found = "cross join lateral ("
    paused = ("promote-scheduled", found, f"cross join pg_advisory_xact_lock({number}) {found}")
    store = await sandbox.store(paused, *([plant] if plant else []))
    lanes = await lease(store)
    now = sandbox.clock.now()
    await sandbox.put(*(replace(message(one), deliver_at=now + SECOND) for one in ("a", "b")))
    sandbox.clock.advance(1)

    async with sandbox.connected() as person:
        await person.execute("select pg_advisory_lock($1)", number)
        sweeping = asyncio.ensure_future(store.sweep(lanes, limit=9, orphans=False))
        await waiting(sandbox, person)
        assert await run(person, store.move(["a"], now + 9 * SECOND)) == 1
        await person.execute("select pg_advisory_unlock($1)", number)
        await sweeping

    assert (ids(await sandbox.look(store, lanes)) == ["b"]) is (plant is None)


async def test_what_is_moved_while_a_person_waits_to_discard_it_stays(
    sandbox: StoreFixture,
) -> None:
    """It is no longer what was meant: due by now."""
    store = await sandbox.store()
    await lease(store)
    now = sandbox.clock.now()
    await sandbox.put(*(replace(message(one), deliver_at=now + SECOND) for one in ("a", "b")))
    query = Query(states=[State.SCHEDULED], due_before=now + 2 * SECOND)

    async with sandbox.connected() as person:
        transaction = person.transaction()
        await transaction.start()
        await person.execute("select from postroom_lane for no key update")
        discarding = asyncio.ensure_future(store.discard(query, limit=9, actor="", dry_run=False))
        await waiting(sandbox, person)
        assert await run(person, store.move(["a"], now + 9 * SECOND)) == 1
        await transaction.commit()

        assert await discarding == 1
    assert ids(await store.find(Query(), limit=9)) == ["a"]
