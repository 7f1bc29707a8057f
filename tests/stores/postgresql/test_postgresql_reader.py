"""The prepared read on a connection of its own: as right as any other, and never in the way."""

import asyncio
from collections.abc import Sequence
from unittest.mock import patch

import pytest

from postroom.errors import StoreUnavailable
from postroom.store.lane import Lane
from postroom.stores.postgresql import PostgresqlStore, read_connection, reading
from postroom.stores.postgresql.read_connection import ReadConnection
from tests.stores.postgresql.fixtures import StoreFixture, ids, lease, message, sent
from tests.support.waiting import until


async def owning(sandbox: StoreFixture) -> tuple[PostgresqlStore, Sequence[Lane]]:
    """Return a store that has lanes, and reads them on a connection of its own."""
    store = await sandbox.store(timed=False)
    lanes = await lease(store)
    await until(lambda: own(store).ready)
    return store, lanes


def own(store: PostgresqlStore) -> ReadConnection:
    """Return what the store reads with."""
    assert store._reader is not None
    return store._reader


async def backend(store: PostgresqlStore) -> int:
    """Return the server's process of that connection."""
    pid: int = own(store)._connection.get_server_pid()
    return pid


async def test_every_read_sees_what_was_committed_before_it(sandbox: StoreFixture) -> None:
    store, lanes = await owning(sandbox)

    for name in "abc":
        await sandbox.put(message(name))
        entries = await sandbox.look(store, lanes)
        assert ids(entries) == [name]
        await store.settle(lanes, sent(*entries), keep=True)

    assert own(store).ready


async def test_whoever_has_not_read_yet_locks_no_table(sandbox: StoreFixture) -> None:
    """As a relay does that takes lanes while its broker is away."""
    await owning(sandbox)

    async with sandbox.connected() as other, other.transaction():
        await other.execute("set local lock_timeout = '2s'")
        await other.execute("lock table postroom_outbox, postroom_lane")


async def test_no_transaction_stays_open_behind_a_read(sandbox: StoreFixture) -> None:
    store, lanes = await owning(sandbox)
    pid = await backend(store)

    await sandbox.look(store, lanes)

    (row,) = await sandbox.sql(
        "select state, xact_start, backend_xmin from pg_stat_activity where pid = $1", pid
    )
    assert tuple(row) == ("idle", None, None)


async def test_a_connection_that_was_ended_is_replaced(
    sandbox: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(read_connection, "PAUSE", 0.0)
    store, lanes = await owning(sandbox)
    await sandbox.put(message("a"))
    before = await backend(store)
    await sandbox.sql("select pg_terminate_backend($1, 5000)", before)

    assert ids(await sandbox.look(store, lanes)) == ["a"]

    async with asyncio.timeout(20):
        while not own(store).ready:
            await lease(store)
            await asyncio.sleep(0.01)
    assert await backend(store) != before
    assert ids(await sandbox.look(store, lanes)) == ["a"]


async def test_tables_may_change_under_it(sandbox: StoreFixture) -> None:
    store, lanes = await owning(sandbox)
    await sandbox.put(message("a"))
    assert ids(await sandbox.look(store, lanes)) == ["a"]

    await sandbox.sql("alter table postroom_outbox add column note text, alter topic type varchar")

    assert ids(await sandbox.look(store, lanes)) == ["a"]


async def test_a_read_that_takes_too_long_is_an_outage_and_not_run_twice(
    sandbox: StoreFixture,
) -> None:
    store, lanes = await owning(sandbox)
    await sandbox.look(store, lanes)  # the first read also verifies the marks
    await own(store)._connection.execute("set statement_timeout = '200ms'")
    async with sandbox.connected() as other, other.transaction():
        await other.execute("lock table postroom_outbox")

        with (
            patch.object(reading, "read", wraps=reading.read) as read,
            pytest.raises(StoreUnavailable, match="57014"),
        ):
            await sandbox.look(store, lanes)

    assert read.call_count == 1
    assert not own(store).ready
    assert await sandbox.look(store, lanes) == []


async def test_what_was_lost_with_the_pool_is_not_read_from_any_more(sandbox: StoreFixture) -> None:
    """It may be connected to a server that was demoted, and would see what was sent long ago."""
    store, _ = await owning(sandbox)
    pooled = await store._database.read(lambda work: work.value("backend"))
    await sandbox.sql("select pg_terminate_backend($1, 5000)", pooled)

    await store.now()

    assert not own(store).ready


async def test_several_read_at_once(sandbox: StoreFixture) -> None:
    store, lanes = await owning(sandbox)
    await sandbox.put(message("a"))

    found = await asyncio.gather(*(sandbox.look(store, lanes) for _ in range(5)))

    assert [ids(each) for each in found] == [["a"]] * 5
    assert own(store).ready


async def test_close_ends_it(sandbox: StoreFixture) -> None:
    store, _ = await owning(sandbox)
    pid = await backend(store)

    await store.close()

    async with asyncio.timeout(20):
        while await sandbox.sql("select from pg_stat_activity where pid = $1", pid):
            await asyncio.sleep(0.01)


async def test_one_that_is_being_opened_when_others_are_lost_is_given_up(
    sandbox: StoreFixture,
) -> None:
    """The server may have been demoted meanwhile, and would show what was sent long ago."""
    store = await sandbox.store(timed=False)
    await lease(store)
    opening = own(store)._opening
    assert opening is not None

    own(store).drop()

    await asyncio.wait([opening])
    assert opening.cancelled()
    assert not own(store).ready
