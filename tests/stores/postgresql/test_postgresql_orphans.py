"""Held rows go on soon after their head, also where searches without a reason have no time left."""

from collections.abc import Sequence

import pytest

from postroom.errors import StoreUnavailable
from postroom.store import Query
from postroom.store.lane import Lane
from postroom.store.outcome import Dead, Settled
from postroom.stores.postgresql import PostgresqlStore, settling, sweeping
from tests.stores.explaining import NO_AUTOVACUUM, Seen, buffers, nodes, seen
from tests.stores.postgresql.fixtures import (
    ALL,
    Plant,
    StoreFixture,
    exhausted,
    lease,
    message,
    sent,
)

__all__ = ["seen"]

UNTOLD: Plant = ("note-orphaned", "lane.orphaned + 1", "lane.orphaned")
"""Leaves held rows without a head to the search that has no time."""
FROM_THE_START: Plant = ("release", "greatest(passed.seq, head.seq - 2000)", "passed.seq")
"""Looks through the whole past of a lane for each key."""
PAST = """
insert into postroom_outbox (id, lane, type, topic, payload)
select n::text, n % 64, 't', 't', convert_to(repeat('x', 100), 'UTF8')
from generate_series(1, 30000) as n
"""
ROWS_IN_STATES = """
insert into postroom_outbox
    (id, lane, key, type, topic, payload, state, blocks, due_at, settled_at, expires_at)
select upper(left(state, 1)) || n, n % 64, n::text, 't', 't', '', past.*
from generate_series(1, $1) as n, (
    values ('ready', false, null, null, null), ('waiting', true, 1, null, null),
        ('dead', true, null, 1, 1)
) as past (state)
where state = any ($2)
"""
KEYS = "abcdef"
planted = pytest.mark.parametrize("plants", [(), (UNTOLD,)], ids=["as it is", "untold"])


async def parked(sandbox: StoreFixture, store: PostgresqlStore) -> list[Lane]:
    """Give each key a dead head with one row behind it; return the lanes, searched in vain."""
    store._progress = exhausted()
    lanes = await lease(store)
    await sandbox.put(*(message(f"{key}{number}", key) for number in (1, 2) for key in KEYS))
    entries = await sandbox.look(store, lanes)
    heads = [Settled(one, Dead(error="no", blocks=True)) for one in entries[: len(KEYS)]]
    await store.settle(lanes, heads, keep=False)
    await store.hold(lanes, entries[len(KEYS) :])
    assert await freed(store, lanes) == 0
    return lanes


async def freed(store: PostgresqlStore, lanes: Sequence[Lane], *, limit: int = ALL) -> int:
    return (await store.sweep(lanes, limit=limit, orphans=True)).freed


async def act(sandbox: StoreFixture, action: str) -> None:
    """Do that to every dead head, from another process."""
    await getattr(sandbox.stores[0], action)(Query(), limit=len(KEYS), actor="ada", dry_run=False)


@planted
@pytest.mark.parametrize("action", ["release", "discard"])
async def test_the_next_sweep_frees_what_a_person_let_go(
    sandbox: StoreFixture, action: str, plants: Sequence[Plant]
) -> None:
    store, desk = await sandbox.store(), await sandbox.store(*plants)
    lanes = await parked(sandbox, store)

    await getattr(desk, action)(Query(ids=["a1"]), limit=1, actor="ada", dry_run=False)

    assert await freed(store, lanes) == (0 if plants else 1)


@planted
async def test_sweeps_go_on_while_one_has_no_room_for_all(
    sandbox: StoreFixture, plants: Sequence[Plant]
) -> None:
    store = await sandbox.store(*plants)
    lanes = await parked(sandbox, store)
    await act(sandbox, "release")

    counts = [await freed(store, lanes, limit=4) for _ in range(2)]

    assert counts == [4, 0 if plants else 2]


@planted
async def test_the_next_sweep_frees_what_a_settle_had_no_room_for(
    sandbox: StoreFixture, plants: Sequence[Plant], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(settling, "ROOM", 4)
    store = await sandbox.store(*plants)
    lanes = await parked(sandbox, store)
    await act(sandbox, "replay")
    assert await freed(store, lanes) == 0

    await store.settle(lanes, sent(*await sandbox.look(store, lanes)), keep=False)

    assert await freed(store, lanes) == (0 if plants else 2)


async def test_every_page_of_keys_is_searched(
    sandbox: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = await sandbox.store()
    lanes = await parked(sandbox, store)
    monkeypatch.setattr(sweeping, "KEYS", 2)
    await act(sandbox, "release")

    assert sum([await freed(store, lanes) for _ in KEYS]) == len(KEYS)


async def test_what_a_sweep_could_not_write_is_found_again(sandbox: StoreFixture) -> None:
    store = await sandbox.store(("begin-write", "{lock}", "200ms"))
    lanes = await parked(sandbox, store)
    await act(sandbox, "release")
    async with sandbox.connected() as other, other.transaction():
        await other.execute("select from postroom_lane for update")
        with pytest.raises(StoreUnavailable):
            await freed(store, lanes)

    assert await freed(store, lanes) == len(KEYS)


async def test_without_a_reason_nothing_is_searched(sandbox: StoreFixture, seen: Seen) -> None:
    store = await sandbox.store()
    lanes = await parked(sandbox, store)

    await freed(store, lanes)

    assert len(seen["blocked-keys"]) == 1


@pytest.mark.soak
@pytest.mark.parametrize("plants", [(), (FROM_THE_START,)], ids=["as it is", "from the start"])
@pytest.mark.parametrize("maintenance", ["select from", "vacuum", "analyze"])
async def test_a_release_does_not_walk_over_what_vacuum_must_keep(
    sandbox: StoreFixture, seen: Seen, plants: Sequence[Plant], maintenance: str
) -> None:
    await sandbox.sql(NO_AUTOVACUUM)
    store = await sandbox.store(*plants)
    async with sandbox.connected() as other, other.transaction(isolation="repeatable_read"):
        await other.fetch("select from postroom_lane")
        await sandbox.sql(PAST)
        await sandbox.sql("delete from postroom_outbox")
        await sandbox.sql(f"{maintenance} postroom_outbox")
        lanes = await parked(sandbox, store)
        await act(sandbox, "release")

        assert await freed(store, lanes) == len(KEYS)

    assert (buffers(seen["release"][-1]) > 1_500) is bool(plants)


@pytest.mark.soak
@pytest.mark.parametrize("state", ["ready", "waiting", "dead"])
async def test_a_table_of_only_dead_tuples_is_not_searched_by_the_index_of_ids(
    sandbox: StoreFixture, seen: Seen, state: str
) -> None:
    await sandbox.sql(NO_AUTOVACUUM)
    store = await sandbox.store()
    async with sandbox.connected() as other, other.transaction(isolation="repeatable_read"):
        await other.fetch("select from postroom_lane")
        await sandbox.sql(ROWS_IN_STATES, 30_000, [state])
        await sandbox.sql("delete from postroom_outbox")
        await sandbox.sql("vacuum postroom_outbox")
        lanes = await parked(sandbox, store)
        await act(sandbox, "release")
        await sandbox.sql(ROWS_IN_STATES, 1, ["waiting", "dead"])
        store._progress = exhausted()
        await freed(store, lanes)

    queries_by_id = {
        query
        for query, plans in seen.items()
        for plan in plans
        for node in nodes(plan)
        if node.get("Index Name") == "postroom_outbox_id_route_key"
    }
    assert {"read", "look", "release", "promote-waiting", "expired-parked"} <= seen.keys()
    assert queries_by_id == set()
