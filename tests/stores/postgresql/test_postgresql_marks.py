"""The low-water mark never passes a message. Each test fails on a store with a planted mistake."""

import asyncio
from typing import Any

import asyncpg
import pytest

from postroom.store import Query
from postroom.store.lane import Lane
from postroom.store.outcome import Dead, Retry, Settled
from postroom.stores.postgresql import PostgresqlStore, reading
from postroom.stores.postgresql.low_water_marks import Candidate
from postroom.stores.postgresql.transaction import Transaction
from tests.stores.postgresql.fixtures import (
    LEASE,
    RENEWAL,
    SECOND,
    Plant,
    StoreFixture,
    lease,
    message,
    put,
    sent,
    waiting,
)
from tests.support.postgresql_plans import AT_ONCE, lost, mark

NEWEST: Plant = ("read", "pg_snapshot_xmin(", "pg_snapshot_xmax(")
"""Takes the newest transaction for the oldest."""
UNTOLD = "nudges = lane.nudges + 1"
"""Where the owner is told that something became ready below its mark."""


# Not for long: its transaction holds back the marks of all who use the server.
_LOOKS = """do $looks$
declare
    position bigint;
begin
    for look in 1..5000 loop
        position := ({position});
        if nextval('postroom_place') <= position then
            raise exception 'a place was given out below a position';
        end if;
    end loop;
end $looks$"""


@pytest.mark.parametrize("plant", ["", "select last_value from postroom_place"])
async def test_no_place_is_given_out_below_a_position(sandbox: StoreFixture, plant: str) -> None:
    """A mark that had risen so far would pass over messages that nobody had put yet."""
    store = await sandbox.store()
    looks = _LOOKS.replace("{position}", plant or store._sql["position"].rstrip("; \n"))
    done = asyncio.Event()

    async def put_much() -> None:
        async with sandbox.connected() as connection:
            while not done.is_set():
                await connection.fetch(
                    "select count(nextval('postroom_place')) from generate_series(1, 1000)"
                )

    async def look() -> bool:
        async with sandbox.connected() as connection:
            for _ in range(2000 if plant else 40):
                try:
                    await connection.execute(looks)
                except asyncpg.RaiseError:
                    return True
            return False

    async with asyncio.TaskGroup() as group:
        for _ in range(3):
            group.create_task(put_much())
        overtaken = await look()
        done.set()

    assert overtaken is bool(plant)


@pytest.mark.parametrize("plant", [None, AT_ONCE, NEWEST])
async def test_a_late_commit_below_the_mark_is_sent(
    sandbox: StoreFixture, plant: Plant | None
) -> None:
    store = await sandbox.store(*([plant] if plant else []))
    lanes = await lease(store)

    async with sandbox.connected() as late, late.transaction():
        await put(late, store, message("late"))
        for number in range(4):
            await sandbox.put(message(str(number)))
            entries = await sandbox.look(store, lanes)
            await store.settle(lanes, sent(*entries), keep=False)

    assert await lost(sandbox, store, lanes) == ([] if plant is None else ["late"])


async def test_the_mark_rises_when_all_older_transactions_have_ended(sandbox: StoreFixture) -> None:
    store = await sandbox.store()
    lanes = await lease(store)
    async with sandbox.connected() as late, late.transaction():
        await put(late, store, message("late"))
        await sandbox.put(message("early"))
        await store.settle(lanes, sent(*await sandbox.look(store, lanes)), keep=False)
        assert not await sandbox.raised(store, lanes, within=0.2)
        held = mark(store, lanes)

    assert await sandbox.raised(store, lanes)
    below = mark(store, lanes)
    await store.settle(lanes, sent(*await sandbox.look(store, lanes)), keep=False)
    assert await sandbox.raised(store, lanes)

    assert (held, below, mark(store, lanes)) == (0, 0, 2)


@pytest.mark.parametrize("wrong", [False, True])
async def test_an_insert_is_a_transaction_before_it_has_a_place(
    sandbox: StoreFixture, wrong: bool
) -> None:
    """A row that has its place and waits inside its insert must hold the mark back."""
    if wrong:
        await sandbox.sql(
            "alter table postroom_outbox alter seq set default nextval('postroom_place')"
        )
    await sandbox.sql(
        "create function pause() returns trigger language plpgsql as "
        "'begin perform pg_advisory_xact_lock(hashtext(tg_table_schema)); return new; end'"
    )
    store = await sandbox.store()
    lanes = await lease(store)
    await sandbox.put(message("early"))
    await sandbox.sql(
        "create trigger pause before insert on postroom_outbox "
        "for each row execute function pause()"
    )
    async with sandbox.connected() as gate, sandbox.connected() as writer:
        await gate.execute("select pg_advisory_lock(hashtext(current_schema()))")
        if wrong:
            # After a checkpoint, nextval takes a transaction id, unless its value is cached.
            await writer.execute("alter sequence postroom_place cache 2")
            store._sql["position-for-marks"] = store._sql["position"]  # marks despite the cache
            await writer.execute("select nextval('postroom_place')")
        writing = asyncio.ensure_future(put(writer, store, message("paused")))
        await waiting(sandbox, gate)
        await store.settle(lanes, sent(*await sandbox.look(store, lanes)), keep=False)
        await sandbox.raised(store, lanes, within=None if wrong else 0.2)

        await gate.execute("select pg_advisory_unlock_all()")
        await writing

    assert await lost(sandbox, store, lanes) == (["paused"] if wrong else [])


@pytest.mark.parametrize("wrong", [False, True])
async def test_the_position_is_read_before_a_transaction_is_taken(
    sandbox: StoreFixture, wrong: bool
) -> None:
    store = await sandbox.store()
    lanes = await lease(store)
    async with sandbox.connected() as late, late.transaction():

        async def position(tx: Transaction) -> Candidate:
            names = ("own-transaction", "position") if wrong else ("position", "own-transaction")
            found = {}
            for name in names:
                found[name] = await tx.value(name)
                if len(found) == 1:
                    await put(late, store, message("between"))
            return Candidate(found["position"], found["own-transaction"])

        await sandbox.put(message("early"))
        entries = await sandbox.look(store, lanes)
        await store.settle(lanes, sent(*entries), keep=False)
        store._marks.propose(await store._database.write(position))
        assert await sandbox.ripened(store, lanes, within=None if wrong else 0.2) is wrong

    assert await lost(sandbox, store, lanes) == (["between"] if wrong else [])


async def wait_for_retry(sandbox: StoreFixture, store: PostgresqlStore, lanes: list[Lane]) -> None:
    """Make a row ready below the mark: a retry that is due."""
    (head,) = await sandbox.look(store, lanes)
    await store.settle(lanes, [Settled(head, Retry(delay=SECOND, error="no"))], keep=False)
    assert await sandbox.raised(store, lanes)
    sandbox.clock.advance(2)
    assert (await store.sweep(lanes, limit=9, orphans=False)).due == 1


async def wait_for_release(
    sandbox: StoreFixture, store: PostgresqlStore, lanes: list[Lane]
) -> None:
    """Make a row ready below the mark: held behind a head that a person discards."""
    (head,) = await sandbox.look(store, lanes)
    await sandbox.put(message("second"))
    await store.settle(lanes, [Settled(head, Retry(delay=SECOND, error="no"))], keep=False)
    assert await store.hold(lanes, await sandbox.look(store, lanes)) == 1
    assert await sandbox.raised(store, lanes)
    await store.discard(Query(ids=["first"]), limit=1, actor="ada", dry_run=False)
    assert (await store.sweep(lanes, limit=9, orphans=True)).freed == 1


async def wait_for_replay(sandbox: StoreFixture, store: PostgresqlStore, lanes: list[Lane]) -> None:
    """Make a row ready below the mark: a parked one that a person replays."""
    (head,) = await sandbox.look(store, lanes)
    await store.settle(lanes, [Settled(head, Dead(error="no", blocks=True))], keep=False)
    assert await sandbox.raised(store, lanes)
    await store.replay(Query(), limit=1, actor="ada", dry_run=False)


WAYS: dict[str, Any] = {
    "promote-waiting": wait_for_retry,
    "release": wait_for_release,
    "replay-in-place": wait_for_replay,
}


@pytest.mark.soak_cases("False")
@pytest.mark.parametrize("wrong", [False, True])
@pytest.mark.parametrize("way", WAYS)
async def test_what_becomes_ready_below_the_mark_is_sent(
    sandbox: StoreFixture, way: str, wrong: bool
) -> None:
    """A retry that is due, a release, a replay."""
    plant = (way, UNTOLD, "nudges = lane.nudges")
    store = await sandbox.store(*([plant] if wrong else []))
    lanes = await lease(store)
    await sandbox.put(message("first"))

    await WAYS[way](sandbox, store, lanes)

    assert bool(await lost(sandbox, store, lanes)) is wrong


CARELESS_READ: Plant = (
    "read",
    "else mark end",
    "else greatest((cast(:marks as bigint[]))[place], mark) end",
)
CARELESS_KEEPING: Plant = ("keep-marks", "and lane.nudges = known.nudges", "and true")


@pytest.mark.parametrize("plant", [None, CARELESS_READ, CARELESS_KEEPING])
async def test_a_desk_lowers_the_mark_while_the_owner_raises_it(
    sandbox: StoreFixture, plant: Plant | None
) -> None:
    """In either order of commits, the row that the desk made ready is read."""
    store = await sandbox.store(*([plant] if plant else []))
    lanes = await lease(store)
    await sandbox.put(message("parked"))
    (head,) = await sandbox.look(store, lanes)
    await store.settle(lanes, [Settled(head, Dead(error="no", blocks=True))], keep=False)
    # Its transaction stays idle until older ones, also those of other tests, have ended.
    desk = await sandbox.store(("begin-write", "{idle}", "0"))
    lowering, raised = asyncio.Event(), asyncio.Event()
    change = desk._database.write

    async def slowly(tx: Any, **options: Any) -> Any:
        async def paused(unit: Transaction) -> Any:
            result = await tx(unit)
            lowering.set()
            await raised.wait()
            return result

        return await change(paused, **options)

    desk._database.write = slowly  # type: ignore[method-assign]
    await sandbox.proposed(store, lanes)
    replaying = asyncio.ensure_future(desk.replay(Query(), limit=1, actor="", dry_run=False))
    await lowering.wait()
    assert await sandbox.ripened(store, lanes)
    raised.set()
    await replaying
    worth = store._marks.worth_keeping(lanes)
    await store._database.write(lambda tx: reading.keep(tx, worth))

    assert await lost(sandbox, store, lanes) == ([] if plant is None else ["parked"])


async def test_a_busy_route_leaves_the_marks_of_a_quiet_one_their_turn(
    sandbox: StoreFixture,
) -> None:
    store = await sandbox.store()
    lanes = (
        await store.lease(
            "relay", routes={"busy": True, "quiet": True}, lease=LEASE, renewal=RENEWAL
        )
    ).lanes
    busy = [lane for lane in lanes if lane.route == "busy"]
    quiet = [lane for lane in lanes if lane.route == "quiet"]
    async with sandbox.connected() as writer:
        for route in ("busy", "quiet"):
            await put(writer, store, message(route), route=route)
    await store.settle(lanes, sent(*await sandbox.look(store, lanes)), keep=False)

    assert await sandbox.raised(store, busy)
    await sandbox.look(store, quiet)

    assert mark(store, quiet) == 2


async def test_the_next_owner_begins_at_the_kept_mark(sandbox: StoreFixture) -> None:
    store = await sandbox.store()
    lanes = await lease(store)
    await sandbox.put(*(message(str(n)) for n in range(50)))
    await store.settle(lanes, sent(*await sandbox.look(store, lanes)), keep=False)
    assert await sandbox.raised(store, lanes)
    await store.leave("relay")
    other = await sandbox.store()
    taken = await lease(other, "other")

    await sandbox.look(other, taken)

    assert mark(other, taken) == 50


async def test_a_row_put_below_the_mark_by_hand_is_found_by_the_backstop(
    sandbox: StoreFixture,
) -> None:
    store = await sandbox.store()
    lanes = await lease(store)
    await sandbox.put(message("first"), message("second"))
    await store.settle(lanes, sent(*await sandbox.look(store, lanes)), keep=True)
    assert await sandbox.raised(store, lanes)
    await sandbox.sql("update postroom_outbox set state = 'ready' where id = 'first'")

    before = await lost(sandbox, store, lanes)
    for _ in lanes:
        await store.sweep(lanes, limit=9, orphans=True)

    assert (before, await lost(sandbox, store, lanes)) == (["first"], [])


async def test_a_restored_database_is_read_from_its_own_marks(sandbox: StoreFixture) -> None:
    """The sequence goes back, and so do the places of new messages."""
    store = await sandbox.store()
    lanes = await lease(store)
    await sandbox.put(*(message(str(n)) for n in range(50)))
    await store.settle(lanes, sent(*await sandbox.look(store, lanes)), keep=False)
    assert await sandbox.raised(store, lanes)
    await sandbox.sql("select setval('postroom_place', 10)")
    await sandbox.put(message("after"))

    assert await sandbox.raised(store, lanes)

    assert await lost(sandbox, store, lanes) == []


async def test_marks_are_forgotten_with_the_connections(sandbox: StoreFixture) -> None:
    store = await sandbox.store()
    lanes = await lease(store)
    await sandbox.put(*(message(str(n)) for n in range(5)))
    await store.settle(lanes, sent(*await sandbox.look(store, lanes)), keep=False)
    assert await sandbox.raised(store, lanes)
    before = mark(store, lanes)

    pid = await store._database.read(lambda tx: tx.value("backend"))
    await sandbox.sql("select pg_terminate_backend($1)", pid)
    await lease(store)

    assert (before, mark(store, lanes)) == (5, 0)
