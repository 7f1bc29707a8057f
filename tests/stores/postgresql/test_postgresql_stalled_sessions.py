"""A process that freezes inside a statement, where no server timeout applies, loses its locks."""

from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from urllib.parse import urlsplit
from uuid import uuid4

import pytest

from postroom import Postroom, Settings
from postroom.errors import StoreUnavailable
from postroom.operations import Operations
from postroom.store.lane import LANES
from postroom.store.outcome import Retry, Settled
from postroom.stores.postgresql.database import Patience
from tests.stores.pgbouncer import pooled
from tests.stores.postgresql.fixtures import (
    SECOND,
    StoreFixture,
    expire,
    ids,
    lease,
    message,
    sent,
)
from tests.support.freezing import freezer
from tests.support.postgresql import database
from tests.support.servers import needed, postgresql_servers
from tests.support.waiting import until

RENEWAL = b'from "app".postroom_relay order by name'
"""The first statement after a renewal has taken the lock."""
SETTLE = b'delete from "app".postroom_outbox'
WAITING = (
    "select pid from pg_stat_activity "
    "where datname = current_database() and state = 'active' and wait_event = $1"
)


@pytest.fixture(params=needed(postgresql_servers(), "PostgreSQL"))
async def sandbox(request):
    """A database of its own, because the store of any other test would end these sessions."""
    with database(request.param.url) as url:
        sandbox = StoreFixture(url, "app")
        await (await sandbox.store()).migrate()
        yield sandbox
        for store in sandbox.stores:
            await store.close()


@pytest.fixture
async def role(sandbox):
    """A role that may use the tables and nothing else."""
    async with new_role(sandbox) as name:
        yield name


@asynccontextmanager
async def new_role(sandbox):
    name = f"postroom_{uuid4().hex[:8]}"
    await sandbox.sql(f"create role {name} login in role pg_read_all_data, pg_write_all_data")
    try:
        yield name
    finally:
        await sandbox.sql(f"drop role {name}")


def url_as(sandbox, role):
    parts = urlsplit(sandbox.url)
    return parts._replace(netloc=f"{role}@{parts.hostname}:{parts.port}").geturl()


async def waiting_session(sandbox, event="ClientRead"):
    # Another connection of the store may be between two messages for a moment.
    stalled = f"{WAITING} and query_start < clock_timestamp() - interval '100 ms'"
    return (await until(lambda: sandbox.sql(stalled, event)))[0]["pid"]


@asynccontextmanager
async def frozen_renewal(sandbox, url=None, *, unsent=0, impatient=True):
    """Freeze a relay that holds the lock of all renewals; yield its session's pid."""
    async with freezer(url or sandbox.url) as proxy:
        store = await sandbox.store(url=proxy.url, impatient=impatient)
        proxy.freeze_at(b"frozen relay" if unsent else RENEWAL, unsent=unsent)
        with pytest.raises(StoreUnavailable):
            await lease(store, "frozen relay")
        yield await waiting_session(sandbox)


async def take_over(sandbox, store):
    async def owns_all():
        with suppress(StoreUnavailable):
            return len(await expire(sandbox, store, "new")) == LANES

    await until(owns_all)
    return await lease(store, "new")


def logged(caplog):
    return [record.getMessage() for record in caplog.records if "stalled" in record.name]


@pytest.mark.soak_cases("before Sync", "in Bind")
@pytest.mark.parametrize("unsent", [0, 5, 20], ids=["after Parse", "before Sync", "in Bind"])
async def test_a_frozen_renewal_does_not_stop_other_relays(sandbox, role, unsent, caplog):
    url = url_as(sandbox, role)
    async with frozen_renewal(sandbox, url, unsent=unsent) as pid:
        await take_over(sandbox, await sandbox.store(url=url, impatient=True))

    assert [row["name"] for row in await sandbox.sql("select name from postroom_relay")] == ["new"]
    assert f"ended session {pid} (role '{role}'" in logged(caplog)[0]


@pytest.mark.soak
async def test_a_relay_that_freezes_while_it_extends_its_lease_holds_no_lock(sandbox):
    async with freezer(sandbox.url) as proxy:
        frozen = await sandbox.store(url=proxy.url, impatient=True)
        await lease(frozen, "frozen relay")
        proxy.freeze_at(b"or owner = any")
        with pytest.raises(StoreUnavailable):
            await lease(frozen, "frozen relay")
        await waiting_session(sandbox)
        store = await sandbox.store(impatient=True)

        assert not await store.diagnose()
        assert len(await take_over(sandbox, store)) == LANES


async def test_a_frozen_renewal_behind_a_pooler(sandbox, caplog):
    with pooled(sandbox.url) as url:
        async with frozen_renewal(sandbox, url) as pid:
            await take_over(sandbox, await sandbox.store(url=url, impatient=True))

    assert f"ended session {pid} " in logged(caplog)[0]


@pytest.mark.soak_cases("True")
@pytest.mark.parametrize("shared_pool", [False, True])
async def test_a_frozen_settle_loses_its_lane_and_is_rolled_back(sandbox, shared_pool):
    """The other relay skips the locked lane, so it gets no lock timeout."""
    await sandbox.put(message("first"), message("second"), message("third"))
    new = await sandbox.store(impatient=True)
    if shared_pool:
        await new.close()
        new.share({})
        await new.open()
    async with freezer(sandbox.url) as proxy:
        old = await sandbox.store(url=proxy.url, impatient=True)
        lanes = await lease(old, "old")
        first, second, _ = await sandbox.look(old, lanes)
        retry = Settled(second, Retry(delay=timedelta(days=1), error="refused", blocks=True))
        proxy.freeze_at(SETTLE)
        with pytest.raises(StoreUnavailable):
            await old.settle(lanes, [*sent(first), retry], keep=False)

        taken = await take_over(sandbox, new)

        assert ids(await sandbox.look(new, taken)) == ["first", "second", "third"]


@pytest.mark.soak
async def test_an_unread_result_does_not_block_a_migration(sandbox, caplog):
    await sandbox.put(replace(message("large"), payload=bytes(32 * 2**20)))
    migrator = await sandbox.store()
    async with freezer(sandbox.url) as proxy:
        old = await sandbox.store(url=proxy.url, impatient=True)
        lanes = await lease(old, "old")
        await until(lambda: old._reader.ready)
        proxy.freeze_at(b"\0postroom_read\0")  # in Bind, which follows the statement's Parse
        with pytest.raises(StoreUnavailable):
            await sandbox.look(old, lanes)
        pid = await waiting_session(sandbox, "ClientWrite")

        await migrator._dialect.alter(lambda tx: tx.script("lock table app.postroom_outbox"))

    assert any(f"ended session {pid} " in line for line in logged(caplog))


async def test_only_a_store_session_past_its_own_timeout_is_ended(sandbox):
    async with AsyncExitStack() as stack:
        application = await stack.enter_async_context(sandbox.connected())
        await application.execute("begin; select pg_advisory_xact_lock_shared(1, 1)")
        await application.prepare("select from postroom_outbox")
        for impatient in (False, True):
            proxy = await stack.enter_async_context(freezer(sandbox.url))
            store = await sandbox.store(url=proxy.url, impatient=impatient)
            if not impatient:
                store._database.timeouts = Patience(statement=3600 * SECOND)
            proxy.freeze_at(b"clock_timestamp")
            with pytest.raises(StoreUnavailable):
                await store.now()
        await until(lambda: _count_is(sandbox, 3))
        *others, expired = await sandbox.sql(f"{WAITING} order by query_start", "ClientRead")
        relay = await sandbox.store(impatient=True)

        async def ended():
            await lease(relay)
            return expired not in await sandbox.sql(WAITING, "ClientRead")

        await until(ended)

        assert set(others) <= set(await sandbox.sql(WAITING, "ClientRead"))


async def _count_is(sandbox, count):
    return len(await sandbox.sql(WAITING, "ClientRead")) == count


@pytest.mark.soak
async def test_another_role_names_the_session_until_it_may_end_it(sandbox, role, caplog):
    store = await sandbox.store(url=url_as(sandbox, role), impatient=True)

    async def warned():
        with pytest.raises(StoreUnavailable, match="55P03"):
            await lease(store)
        return logged(caplog)

    async with new_role(sandbox) as other, frozen_renewal(sandbox, url_as(sandbox, other)) as pid:
        with pytest.raises(StoreUnavailable, match=rf"\(session {pid} of '{other}'\)"):
            await lease(store)
        (blocked,) = await store.diagnose()
        assert f"session {pid} of '{other}'" in blocked.problem

        await sandbox.sql(f"grant pg_read_all_stats to {role}")
        await until(warned)
        (warning,) = await warned()
        assert f"pg_terminate_backend({pid})" in warning

        await sandbox.sql(f"grant pg_signal_backend to {role}")
        assert len(await lease(store)) == LANES
        assert await store.diagnose() == []


@pytest.mark.soak
async def test_log_health_and_doctor_name_the_session_of_another_role(sandbox, role, caplog):
    store = await sandbox.store(url=url_as(sandbox, role), impatient=True, timed=False)
    app = Postroom(Settings(broker="memory:"), store=store)

    async with app, app.running_relay(), new_role(sandbox) as other:
        await until(lambda: app.health.report().ready)
        async with frozen_renewal(sandbox, url_as(sandbox, other)) as pid:
            session = f"session {pid} of '{other}'"
            await sandbox.sql("update postroom_relay set suspected_at = 0")  # it needs the lock

            await until(lambda: session in " ".join(app.health.report().reasons))
            assert session in caplog.text
            diagnosis = await Operations(app).checks()
            assert any(session in finding.problem for finding in diagnosis.findings)

            await sandbox.sql("select pg_terminate_backend($1)", pid)
            await until(lambda: app.health.report().ready)


async def test_a_role_that_may_not_list_sessions_keeps_working(sandbox, role, caplog):
    await sandbox.sql("revoke execute on function pg_stat_get_activity from public")
    store = await sandbox.store(url=url_as(sandbox, role))

    for _ in range(2):
        store._database.stalled_sessions._check_at = 0
        assert len(await lease(store)) == LANES

    (warning,) = logged(caplog)
    assert "42501" in warning


@pytest.mark.soak
@pytest.mark.parametrize("sandbox", needed(postgresql_servers()[-1:], "PostgreSQL"), indirect=True)
async def test_transaction_timeout_ends_the_session_of_another_role(sandbox, role, caplog):
    store = await sandbox.store(url=url_as(sandbox, role), impatient=True)
    async with new_role(sandbox) as other:
        await sandbox.sql(f"alter role {other} set transaction_timeout = '3s'")
        async with frozen_renewal(sandbox, url_as(sandbox, other), impatient=False):
            assert len(await take_over(sandbox, store)) == LANES

    assert not logged(caplog)
