"""What goes wrong between store and server, what the store says, and that it comes back."""

import asyncio
import signal
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

import asyncpg
import pytest

from postroom.errors import SchemaMismatch, StoreError, StoreUnavailable
from postroom.lab.servers.postgresql import PostgresqlServer, installed
from postroom.lab.servers.proxy import Proxy
from postroom.message import State
from postroom.store import Query
from postroom.store.outcome import Dead, Settled
from postroom.stores.postgresql import PostgresqlStore
from postroom.stores.postgresql.errors import translate
from postroom.stores.postgresql.transaction import Transaction
from tests.stores.postgresql.fixtures import (
    SECOND,
    StoreFixture,
    ids,
    lease,
    message,
    sent,
    waiting,
)
from tests.support.servers import missing


@pytest.fixture
def proxy(sandbox: StoreFixture) -> Iterator[Proxy]:
    """A wire to the server that can be cut."""
    server = urlsplit(sandbox.url)
    with Proxy(server.hostname or "", server.port or 5432) as proxy:
        yield proxy


def through(proxy: Proxy, sandbox: StoreFixture) -> str:
    """Return the address of the server at the other end of the wire."""
    server = urlsplit(sandbox.url)
    return server._replace(netloc=f"{server.username}@127.0.0.1:{proxy.port}").geturl()


@asynccontextmanager
async def role(sandbox: StoreFixture, *options: str) -> AsyncIterator[str]:
    """Make a role that may do everything in the schema; give its address."""
    name = f"postroom_test_{uuid4().hex[:8]}"
    server = urlsplit(sandbox.url)
    async with sandbox.connected() as connection:
        await connection.execute(f"create role {name} login {' '.join(options)}")
        try:
            yield server._replace(netloc=f"{name}@{server.hostname}:{server.port}").geturl()
        finally:
            await connection.execute(
                "select pg_terminate_backend(pid) from pg_stat_activity where usename = $1", name
            )
            await connection.execute(f"drop role {name}")


async def unsent(sandbox: StoreFixture) -> list[str]:
    """Return the ids of all ready rows."""
    rows = await sandbox.sql("select id from postroom_outbox where state = 'ready' order by seq")
    return [row["id"] for row in rows]


async def test_a_server_that_is_not_there_is_told_and_may_come(
    sandbox: StoreFixture, proxy: Proxy
) -> None:
    proxy.refuse()
    store = PostgresqlStore(through(proxy, sandbox), schema=sandbox.schema)

    with pytest.raises(StoreUnavailable):
        await store.open()
    proxy.restore()
    await store.open()

    assert len(await lease(store)) == 64
    await store.close()


@pytest.mark.soak
async def test_a_wire_cut_without_a_word_hangs_nobody(sandbox: StoreFixture, proxy: Proxy) -> None:
    store = await sandbox.store(impatient=True, url=through(proxy, sandbox))
    lanes = await lease(store)
    await sandbox.put(message("a"))
    (entry,) = await sandbox.look(store, lanes)
    proxy.silence()

    async with asyncio.timeout(20):
        for call in (store.settle(lanes, sent(entry), keep=False), lease(store), store.stats()):
            with pytest.raises(StoreUnavailable, match="timed out"):
                await call
    proxy.restore()

    assert await store.settle(lanes, sent(entry), keep=False) == {entry.seq}


async def test_connections_that_died_while_idle_are_replaced(
    sandbox: StoreFixture, proxy: Proxy
) -> None:
    store = await sandbox.store(url=through(proxy, sandbox))
    await asyncio.gather(*(lease(store, f"relay-{number}") for number in range(4)))

    proxy.reset()
    for _ in range(8):
        await lease(store)


async def end_blocked_backend(sandbox, blocker):
    await waiting(sandbox, blocker)
    await sandbox.sql(
        "select pg_terminate_backend(pid, 20000) from pg_stat_activity "
        "where $1 = any (pg_blocking_pids(pid))",
        blocker.get_server_pid(),
    )


async def test_a_single_statement_is_repeated_on_a_new_connection(sandbox):
    store = await sandbox.store()
    lanes = await lease(store)
    await sandbox.put(message("a"), message("b"))
    entries = await sandbox.look(store, lanes)

    async with sandbox.connected() as person, person.transaction():
        await person.execute("select from postroom_outbox where id = 'b' for update")
        settling = asyncio.ensure_future(store.settle(lanes, sent(*entries), keep=False))
        await end_blocked_backend(sandbox, person)

    assert len(await settling) == 2
    assert await unsent(sandbox) == []


async def test_a_backend_ended_inside_a_transaction_changes_nothing(sandbox: StoreFixture) -> None:
    store = await sandbox.store()
    lanes = await lease(store)
    await sandbox.put(message("a"), message("b"))
    entries = await sandbox.look(store, lanes)
    outcomes = [Settled(entries[0], Dead(error="no", blocks=False)), *sent(entries[1])]

    async with sandbox.connected() as person, person.transaction():
        await person.execute("select from postroom_outbox where id = 'b' for update")
        settling = asyncio.ensure_future(store.settle(lanes, outcomes, keep=False))
        await end_blocked_backend(sandbox, person)
        with pytest.raises(StoreUnavailable, match=r"08003|57P01"):
            await settling

    assert await unsent(sandbox) == ["a", "b"]
    assert len(await store.settle(lanes, sent(*entries), keep=False)) == 2


@pytest.mark.soak_cases("restarted")
@pytest.mark.parametrize("how", ["restarted", "killed"])
async def test_a_server_that_was_away_is_used_again(how: str) -> None:
    """Within the next call; nothing is lost and nothing was charged."""
    if not installed():
        missing("PostgreSQL")
    server = PostgresqlServer(installed()[-1])
    try:
        server.start()
        sandbox = StoreFixture(server.url, "own")
        store = await sandbox.store()
        await store.migrate()
        lanes = await lease(store)
        await sandbox.put(message("a"), message("b"))
        entries = await sandbox.look(store, lanes)

        server.stop() if how == "restarted" else server.kill()
        with pytest.raises(StoreUnavailable):
            await store.settle(lanes, sent(*entries), keep=False)
        server.start()

        assert await sandbox.look(store, lanes) == entries
        assert len(await store.settle(lanes, sent(*entries), keep=False)) == 2
        await store.close()
    finally:
        server.remove()


@pytest.mark.soak
def test_a_killed_server_leaves_no_process_behind() -> None:
    """This includes orphans, which would keep the next server from starting."""
    if not installed():
        missing("PostgreSQL")
    server = PostgresqlServer(installed()[-1])
    try:
        server.start()
        data = Path(f"/proc/{server.pid}/cwd").readlink()
        with subprocess.Popen(["sleep", "20"], cwd=data) as orphan:  # noqa: S607
            server.kill()

            assert orphan.wait(10) == -signal.SIGKILL
        server.start()
    finally:
        server.remove()


async def test_a_demoted_server_is_left_for_the_new_one(sandbox: StoreFixture) -> None:
    """The same connection would stay with the standby for ever."""
    async with role(sandbox, "superuser") as url:
        name = urlsplit(url).username
        store = await sandbox.store(url=url)
        lanes = await lease(store)
        await sandbox.sql(f"alter role {name} set default_transaction_read_only = on")
        await store.close()
        await store.open()

        with pytest.raises(StoreUnavailable, match="25006"):
            await lease(store)
        await sandbox.sql(f"alter role {name} set default_transaction_read_only = off")

        assert await lease(store) == lanes
        await store.close()


async def test_a_server_without_a_connection_left_is_told(sandbox: StoreFixture) -> None:
    async with role(sandbox, "connection limit 0") as url:
        with pytest.raises(StoreUnavailable, match="max_connections"):
            await PostgresqlStore(url).open()


async def test_a_database_that_does_not_exist_is_told(sandbox: StoreFixture) -> None:
    url = urlsplit(sandbox.url)._replace(path="/no_such_database").geturl()

    with pytest.raises(StoreUnavailable, match="create it"):
        await PostgresqlStore(url).open()


async def test_a_lock_held_too_long_is_told(sandbox: StoreFixture) -> None:
    store = await sandbox.store(impatient=True)
    lanes = await lease(store)
    await sandbox.put(message("a"))
    entries = await sandbox.look(store, lanes)
    async with sandbox.connected() as person, person.transaction():
        await person.execute("select from postroom_outbox for update")

        with pytest.raises(StoreUnavailable, match="transaction that stays open"):
            await store.settle(lanes, sent(*entries), keep=False)
        assert ids(await sandbox.look(store, lanes)) == ["a"]

    assert len(await store.settle(lanes, sent(*entries), keep=False)) == 1


async def test_a_read_of_a_locked_table_ends_and_names_the_holder(sandbox: StoreFixture) -> None:
    store = await sandbox.store(impatient=True)
    lanes = await lease(store)
    async with sandbox.connected() as person, person.transaction():
        await person.execute("lock table postroom_outbox in access exclusive mode")

        with pytest.raises(StoreUnavailable, match=f"held by session {person.get_server_pid()} "):
            await sandbox.look(store, lanes)

    assert await sandbox.look(store, lanes) == []


@pytest.mark.parametrize("state", ["40001", "40P01"])
async def test_a_transaction_that_met_another_is_run_again(
    sandbox: StoreFixture, state: str
) -> None:
    store = await sandbox.store()
    runs = 0

    async def unlucky(tx: Transaction) -> int:
        nonlocal runs
        runs += 1
        if runs < 3:
            await tx.script(f"do $$ begin raise exception using errcode = '{state}'; end $$")
        return runs

    assert await store._database.write(unlucky) == 3


async def test_a_transaction_that_meets_others_for_ever_is_given_up(sandbox: StoreFixture) -> None:
    store = await sandbox.store()

    async def unlucky(tx: Transaction) -> None:
        await tx.script("do $$ begin raise exception using errcode = '40001'; end $$")

    with pytest.raises(StoreUnavailable, match="40001"):
        await store._database.write(unlucky)


@pytest.mark.soak_except("25P03", "28P01", "53100", "53400", "57P01", "57P04", "XX000")
@pytest.mark.parametrize(
    "state",
    [
        *("08006", "25006", "25P03", "25P04", "28000", "28P01", "3D000", "53000", "53100", "53200"),
        *("53300", "53400", "55P03", "57014", "57P01", "57P02", "57P03", "57P04", "57P05", "58030"),
        "XX000",
    ],
)
async def test_what_waiting_may_cure_is_an_outage(sandbox: StoreFixture, state: str) -> None:
    store = await sandbox.store()

    async def unlucky(tx: Transaction) -> None:
        await tx.script(f"do $$ begin raise exception using errcode = '{state}'; end $$")

    with pytest.raises(StoreUnavailable, match=state):
        await store._database.write(unlucky)


@pytest.mark.parametrize("state", ["22012", "23505", "42501", "42601", "P0001"])
async def test_what_waiting_cannot_cure_is_none(sandbox: StoreFixture, state: str) -> None:
    store = await sandbox.store()

    async def wrong(tx: Transaction) -> None:
        await tx.script(f"do $$ begin raise exception using errcode = '{state}'; end $$")

    with pytest.raises(StoreError, match=state) as caught:
        await store._database.write(wrong)
    assert not isinstance(caught.value, StoreUnavailable)


async def test_tables_that_were_dropped_are_told_and_made_again(sandbox: StoreFixture) -> None:
    store = await sandbox.store()
    await lease(store)
    async with sandbox.connected() as person:
        quoted = sandbox.schema.replace('"', '""')
        await person.execute(f'drop schema "{quoted}" cascade')

    with pytest.raises(SchemaMismatch, match="postroom init"):
        await lease(store)
    await store.migrate()

    assert len(await lease(store)) == 64


async def test_another_fault_of_the_tables_is_no_outage(sandbox: StoreFixture) -> None:
    store = await sandbox.store()
    await sandbox.sql("alter table postroom_relay rename column lease to rent")

    with pytest.raises(StoreError, match="42703") as caught:
        await lease(store)

    assert not isinstance(caught.value, StoreUnavailable)


async def test_newer_tables_are_left_alone(sandbox: StoreFixture) -> None:
    store = await sandbox.store()
    await sandbox.sql("insert into postroom_schema values (99, 'later', 0)")

    with pytest.raises(SchemaMismatch, match="upgrade Postroom"):
        await lease(store)


async def test_a_store_that_is_not_open_says_so(sandbox: StoreFixture) -> None:
    store = PostgresqlStore(sandbox.url)

    with pytest.raises(StoreError, match=r"store\.open"):
        await store.stats()
    with pytest.raises(StoreError, match=r"store\.open"):
        await store.wait(SECOND)


def test_no_error_repeats_a_password() -> None:
    store = PostgresqlStore("postgresql://ann:s3cr3t@127.0.0.1:1/shop")

    with pytest.raises(StoreUnavailable) as caught:
        asyncio.run(store.open())

    assert "s3cr3t" not in str(caught.value)


async def test_a_cancelled_write_goes_on_to_its_end(sandbox: StoreFixture) -> None:
    store = await sandbox.store()
    lanes = await lease(store)
    await sandbox.put(message("a"))
    entries = await sandbox.look(store, lanes)

    async with sandbox.connected() as person:
        transaction = person.transaction()
        await transaction.start()
        await person.execute("select from postroom_outbox for update")
        settling = asyncio.ensure_future(store.settle(lanes, sent(*entries), keep=True))
        await waiting(sandbox, person)
        settling.cancel()
        await transaction.rollback()
        await asyncio.gather(settling, return_exceptions=True)

    assert settling.cancelled()
    assert len(await store.find(Query(states=[State.SENT]), limit=9)) == 1


async def test_a_cancelled_read_leaves_the_store_working(sandbox: StoreFixture) -> None:
    store = await sandbox.store()
    lanes = await lease(store)
    async with sandbox.connected() as person, person.transaction():
        await person.execute("lock table postroom_outbox in access exclusive mode")
        reading = asyncio.ensure_future(sandbox.look(store, lanes))
        await waiting(sandbox, person)
        reading.cancel()
        await asyncio.gather(reading, return_exceptions=True)

    assert await asyncio.gather(*(sandbox.look(store, lanes) for _ in range(8))) == [[]] * 8


BROKEN = {
    "headers that are no JSON": "headers = '{broken'",
    "headers that are a list": "headers = '[1]'",
    "a header that is a number": "headers = '{\"a\": 1}'",
    "a moment beyond the calendar": "expires_at = 9000000000000000000",
}


@pytest.mark.parametrize("change", BROKEN.values(), ids=BROKEN.keys())
async def test_a_row_that_cannot_be_read_stops_no_other(sandbox: StoreFixture, change: str) -> None:
    store = await sandbox.store()
    lanes = await lease(store)
    await sandbox.put(message("a"), message("b"), message("c"))
    await sandbox.sql(f"update postroom_outbox set {change} where id = 'b'")  # noqa: S608

    entries = await sandbox.look(store, lanes)
    found = await store.find(Query(), limit=9)

    assert ids(entries) == ["a", "b", "c"]
    assert [entry.unreadable is None for entry in entries] == [True, False, True]
    assert [entry.unreadable for entry in found] == [entry.unreadable for entry in entries]


async def test_errors_of_the_client_library_are_told_apart() -> None:
    """By type and code; the texts are for people."""
    unreachable: list[Any] = [OSError("no route"), asyncpg.ConnectionDoesNotExistError("gone")]

    assert all(isinstance(translate(one, "here"), StoreUnavailable) for one in unreachable)
    assert translate(EOFError(), "here").reason == "here: EOFError"
    assert not isinstance(translate(asyncpg.DataError("bad"), "here"), StoreUnavailable)
