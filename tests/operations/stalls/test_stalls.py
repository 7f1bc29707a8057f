"""A consumer that finishes nothing gets a finding with the cause, and no other consumer does."""

import asyncio
import threading
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from datetime import timedelta
from uuid import uuid4

import pytest
from rich.console import Console
from sqlalchemy import NullPool, create_engine, make_url, text

from postroom import Message, Postroom, Settings, events
from postroom.checks.finding import POSTROOM
from postroom.cli.views.status import overview_screen
from postroom.consumer.attempts import running
from postroom.consumer.result import Locked
from postroom.errors import StoreUnavailable
from postroom.message import State
from postroom.operations import Operations
from postroom.operations.status import stalls
from postroom.operations.status.doctor import fix_for
from postroom.operations.status.model import Overview
from postroom.operations.status.reader import StatusReader
from postroom.policies.retry import Backoff
from postroom.store import Query
from postroom.store.outcome import Settled
from postroom.store.workers import HandlerStats
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from tests.observe.monitored import monitored, problems
from tests.operations.moving.shop import ACTOR, on
from tests.stores.mysql.fixtures import own_server
from tests.support.waiting import until
from tests.support.workers import ROUTE, attempt_at, finished, record, store_messages
from tests.web.visitor import console_of, visiting

MINUTE = timedelta(minutes=1)
CARD = "4111-1111"
_SENT = Query(states=[State.SENT])


def stalls_of(status):
    return [problem for problem in status.problems if " is stalled: " in problem]


async def stall_of(app, condition=bool):
    async def read():
        messages = stalls_of(await Operations(app).status())
        return messages and condition(messages[0]) and messages[0]

    return await until(read, within=20)


async def has_ended(app):
    return not stalls_of(await Operations(app).status())


# The rule


@pytest.fixture
def clock():
    return ManualClock()


@pytest.fixture
async def app(clock, monkeypatch):
    monkeypatch.setattr(stalls, "WATCH", 0)
    store = MemoryStore(clock=clock)
    async with Postroom(Settings(broker="memory:"), store=store, observers=()) as app:
        await store.lease("w", routes={ROUTE: True}, lease=1000 * MINUTE, renewal=MINUTE)
        yield app


async def status_after(app, clock, *, keys="abc", limit=None, is_running=True, **worker):
    """Return the status a minute after the first of these keys' messages has started."""
    messages = [Message(type="t", key=key, payload=b"") for key in keys]
    await store_messages(app.store, messages)
    started_at = await app.store.now()
    attempt = attempt_at(started_at, messages[0], limit=limit)
    clock.advance(MINUTE)
    attempts = [attempt] if is_running else []
    fields = {"concurrency": 1, "delays_starts": False, "started_at": started_at} | worker
    await record(app.store, *attempts, **fields)
    return await Operations(app).status()


async def test_a_stall_is_a_problem_whose_advice_destroys_nothing(app, clock):
    status = await status_after(app, clock)

    (warning,) = stalls_of(status)
    assert "nothing has been handled for 1m, and 2 messages wait" in warning
    assert "export in pid 412 on web-1" in warning
    assert "restart the worker" in warning
    assert "cancel" not in warning
    assert status.health == "degraded"
    report = await Operations(app).checks()
    assert "consumer tasks is stalled" in [finding.about for finding in report.findings]


async def test_a_stall_lasts_while_most_handlers_hang_although_one_slot_is_free(app, clock):
    messages = [Message(type="t", key=str(key), payload=b"") for key in range(12)]
    await store_messages(app.store, messages)
    started_at = await app.store.now()
    clock.advance(20 * MINUTE)
    now = await app.store.now()
    stats = HandlerStats(type="t", handler="export", since=started_at, last_success_at=now)
    worker = {"concurrency": 8, "started_at": started_at, "handlers": [stats]}

    await record(app.store, *(attempt_at(started_at, one) for one in messages[:7]), **worker)
    status = await Operations(app).status()
    await record(app.store, *(attempt_at(started_at, one) for one in messages[:2]), **worker)

    assert "most of its handlers have not finished in 20m" in stalls_of(status)[0]
    assert not any("cancel" in problem for problem in status.problems)
    assert await has_ended(app)


@pytest.mark.parametrize(("silent", "is_stalled"), [(0.1, False), (0.9, True)])
async def test_a_long_handler_is_slow_only_when_its_progress_stops(app, clock, silent, is_stalled):
    message = Message(type="t", key="a", payload=b"")
    await store_messages(app.store, [message, Message(type="t", key="a", payload=b"")])
    attempt = attempt_at(await app.store.now(), message)
    clock.advance(20 * MINUTE)
    attempt = replace(attempt, progress_at=await app.store.now() - silent * MINUTE)
    await record(app.store, attempt, concurrency=1, started_at=attempt.started_at)

    status = await Operations(app).status()

    assert [finding.code for finding in status.findings] == ["consumer_stalled"] * is_stalled


async def test_a_live_worker_that_starts_nothing_is_stalled(app, clock):
    (warning,) = stalls_of(await status_after(app, clock, is_running=False))

    assert "3 messages wait. No handler has started" in warning


@pytest.mark.parametrize(
    "case",
    [
        pytest.param({"limit": 300}, id="within its limit"),
        pytest.param({"keys": "a"}, id="nothing waits"),
        pytest.param({"is_running": False, "delays_starts": True}, id="rate limit"),
        pytest.param({"is_running": False, "is_standing_by": True}, id="standby"),
        pytest.param({"state": "stopped"}, id="no worker"),
    ],
)
async def test_an_expected_wait_is_no_stall(app, clock, case):
    assert stalls_of(await status_after(app, clock, **case)) == []


async def test_a_paused_consumer_is_not_stalled(app, clock):
    await app.store.pause(ROUTE, actor=ACTOR, reason="")

    assert stalls_of(await status_after(app, clock)) == []


@pytest.mark.parametrize("outcome", ["succeeded", "failed"])
async def test_a_consumer_that_finishes_other_messages_is_not_stalled(app, clock, outcome):
    at = await app.store.now() + 0.9 * MINUTE
    other = attempt_at(at, Message(type="t", payload=b""))
    success_at = at if outcome == "succeeded" else None
    stats = HandlerStats(type="t", handler="export", since=at, last_success_at=success_at)

    status = await status_after(
        app, clock, handlers=[stats], finished=[finished(other, outcome, at)]
    )

    assert stalls_of(status) == []


@pytest.mark.parametrize(
    ("keys", "limit", "is_stalled"),
    [("aab", None, True), ("abb", None, False), ("aab", 300, False)],
)
async def test_a_silent_handler_that_holds_up_its_key_is_a_stall(
    app, clock, keys, limit, is_stalled
):
    messages = [Message(type="t", key=key, payload=b"") for key in keys]
    await store_messages(app.store, messages)
    started_at = await app.store.now()
    clock.advance(1.6 * MINUTE)
    now = await app.store.now()
    stats = HandlerStats(type="t", handler="export", since=started_at, last_success_at=now)
    worker = {"concurrency": 8, "started_at": started_at, "handlers": [stats]}

    await record(app.store, attempt_at(started_at, messages[0], limit=limit), **worker)
    found = stalls_of(await Operations(app).status())

    assert ["later messages of its key wait" in one for one in found] == [True] * is_stalled


async def test_a_locked_message_stays_a_problem_while_it_is_tried_again(app, clock):
    await store_messages(app.store, [Message(type="t", key="a", payload=b"") for _ in range(2)])
    lanes = (await app.store.lease("w", routes={ROUTE: True}, lease=MINUTE, renewal=MINUTE)).lanes
    head, second = await app.store.find(Query(route=ROUTE), limit=2)
    await app.store.settle(lanes, [Settled(head, Locked(MINUTE / 6).as_retry())], keep=True)
    await app.store.hold(lanes, [second])
    await record(app.store, concurrency=1, started_at=await app.store.now())
    waiting = (await Operations(app).status()).problems

    clock.advance(MINUTE / 5)
    await app.store.sweep(lanes, limit=10, orphans=False)

    assert (await app.store.find(Query(route=ROUTE), limit=1))[0].state is State.READY
    assert "locked its inbox row" in waiting[0]
    assert (await Operations(app).status()).problems == waiting
    clock.advance(10 * MINUTE)
    problems = (await Operations(app).status()).problems
    assert any("worker pid 412 on web-1 is silent: end it if it is" in one for one in problems)


async def test_messages_that_have_just_been_freed_get_time_to_start(app, clock, monkeypatch):
    await status_after(app, clock, is_running=False)
    monkeypatch.setattr(stalls, "WATCH", 60)

    assert stalls_of(await StatusReader(app, (), monitoring=True).read()) == []


async def test_the_overview_of_many_outboxes_shows_each_ones_stalls(app, clock, capsys):
    status = await status_after(app, clock)
    overview = Overview(outboxes={"acme": status}, shared=replace(status, findings=()))

    Console(width=400).print(overview_screen(overview, POSTROOM))

    screen = capsys.readouterr().out
    assert "! outbox acme: consumer tasks is stalled" in screen


# A lock


@pytest.fixture
def quick(monkeypatch):
    monkeypatch.setattr(running, "LONG", 0.1)
    monkeypatch.setattr(stalls, "STALLED_AFTER", timedelta(seconds=1))


@pytest.fixture(scope="module")
def own_mysql():
    """The shared server lacks the Performance Schema, which MySQL has by default."""
    with own_server("mysql", settings={"performance-schema": "ON"}) as server:
        yield server


@pytest.fixture(autouse=True)
def _on_own_mysql(request, monkeypatch):
    if "mysql-nats" in request.node.name:
        _, servers = request.node.callspec.params["shop"]
        own = replace(servers["mysql"], url=request.getfixturevalue("own_mysql").url)
        monkeypatch.setitem(servers, "mysql", own)


@contextmanager
def session_with(url, *statements, **options):
    """Yield the id of a session that has run these statements, and has not committed."""
    is_postgresql = url.startswith("postgresql")
    name = {"application_name" if is_postgresql else "program_name": "alembic"}
    engine = create_engine(url, connect_args=name, **options)
    connection = engine.connect()
    try:
        function = "pg_backend_pid" if is_postgresql else "connection_id"
        session = connection.scalar(text(f"select {function}()"))
        for statement in statements:
            connection.execute(text(statement))
        yield session
    finally:
        connection.invalidate()
        engine.dispose()


def execute(url, *statements):
    with session_with(url, *statements, isolation_level="AUTOCOMMIT"):
        pass


@asynccontextmanager
async def invoicing(shop, before="select 1", **options):
    """Run a consumer with two slots, whose handler updates the table `totals`."""
    execute(shop.store_url, "create table totals (n int)", "insert into totals values (0)")
    async with shop.deployed() as app:
        consumer = app.consumer("billing", concurrency=2, lease=3, **options)

        @consumer.on(f"{shop.prefix}paid", into=dict)
        def invoice(body, context):
            context.connection.execute(text(before))
            context.connection.execute(
                text("update totals set n = n + 1 where :card > ''"), {"card": CARD}
            )
            shop.effects.append(body["number"])

        async with shop.running(app):
            yield app


def table_lock(url, table="totals"):
    return f"lock table {table}" + ("" if url.startswith("postgresql") else " write")


def names_table_locks(shop):
    """MariaDB's Performance Schema is off by default."""
    with create_engine(shop.store_url, poolclass=NullPool).connect() as connection:
        return "MariaDB" not in connection.scalar(text("select version()"))


@pytest.mark.soak_except("table-postgresql-rabbitmq")
@on("postgresql-rabbitmq", "postgresql-kafka", "mysql-nats", "mariadb-redis")
@pytest.mark.parametrize("lock", ["table", "row"])
@pytest.mark.usefixtures("quick")
async def test_the_warning_names_the_session_that_holds_the_lock(shop, lock):
    url = shop.store_url
    statement = table_lock(url) if lock == "table" else "update totals set n = 9"
    if lock == "table" and not names_table_locks(shop):
        pytest.skip("MariaDB does not name the holder of a table's lock")
    async with invoicing(shop) as app:
        with session_with(url, statement) as session:
            await shop.send(app, "paid", rounds=12)

            warning = await stall_of(app, lambda warning: "held by" in warning)

            assert f"held by session {session} (" in warning
            assert ("application alembic" in warning) or not url.startswith("postgresql")
            assert ", for " in warning
            assert "cancel" not in warning
            assert CARD not in warning
            overdue = await Operations(app).status(max_age=timedelta(0))
            assert not any("cancel" in problem for problem in overdue.problems)
            async with monitored(app) as endpoint:
                assert problems(await endpoint.metrics()) == {"consumer_stalled,consumer=billing"}
                assert (await endpoint.health())[:2] == (200, "degraded")
            async with visiting(console_of(app)) as visitor:
                page = await visitor.get("/")
            assert ("section", {"class": "health card", "data-state": "degraded"}) in page.elements
            assert "No problems found" not in page.text

            await asyncio.to_thread(execute, url, warning.split("`")[1])

            await shop.handled(12)
            await until(lambda: has_ended(app))
    assert sorted(shop.effects) == list(range(12))


@pytest.mark.soak
@on("postgresql-rabbitmq", "mysql-nats")
@pytest.mark.usefixtures("quick")
async def test_the_idle_transaction_is_named_and_not_the_migration_behind_it(shop):
    url = shop.store_url
    async with invoicing(shop) as app:
        with session_with(url, "select * from totals") as reader:
            migration = threading.Thread(
                target=execute, args=(url, "alter table totals add column note text")
            )
            migration.start()
            await asyncio.sleep(0.5)
            await shop.send(app, "paid", rounds=12)

            warning = await stall_of(app, lambda warning: "held by" in warning)

        await asyncio.to_thread(migration.join)
        await shop.handled(12)
    assert f"held by session {reader} (" in warning
    assert warning.count("session ") == 1


@pytest.mark.soak
@on("mysql-nats", "mariadb-redis")
@pytest.mark.usefixtures("quick")
async def test_a_table_lock_without_a_transaction_is_named_only_if_the_server_tells(shop):
    async with invoicing(shop) as app:
        lock = table_lock(shop.store_url)
        with session_with(shop.store_url, lock, isolation_level="AUTOCOMMIT") as session:
            await shop.send(app, "paid", rounds=12)

            warning = await stall_of(app, lambda warning: "wait for a lock" in warning)

        await shop.handled(12)
    assert (f"session {session} (" in warning) == ("`kill" in warning) == names_table_locks(shop)


@pytest.mark.soak
@on("postgresql-rabbitmq")
@pytest.mark.usefixtures("quick")
async def test_the_lock_is_named_although_timeouts_end_each_attempt(shop):
    async with invoicing(shop, timeout=4) as app:
        with session_with(shop.store_url, table_lock(shop.store_url)) as session:
            await shop.send(app, "paid", rounds=12)

            await until(lambda: _is_stored(shop, app, 1))

            warning = await stall_of(app, lambda warning: "held by" in warning)

    assert f"held by session {session} " in warning


@pytest.mark.soak
@on("postgresql-rabbitmq", "mysql-nats", "mariadb-redis")
@pytest.mark.parametrize("timeout", [None, 6])
async def test_a_lock_on_one_key_is_named_while_other_keys_continue(shop, monkeypatch, timeout):
    monkeypatch.setattr(running, "LONG", 0.1)
    monkeypatch.setattr(stalls, "STALLED_AFTER", timedelta(seconds=5))
    url = shop.store_url
    execute(url, "create table totals (n int)", "insert into totals values (0)")
    async with shop.deployed() as app:
        consumer = app.consumer("billing", concurrency=4, lease=3, timeout=timeout)

        @consumer.on(f"{shop.prefix}paid", into=dict)
        def invoice(_body, context):
            if context.message.key == "locked":
                context.connection.execute(text("update totals set n = n + 1"))
            shop.effects.append(context.message.key)

        async def warnings_under_traffic():
            handled = len(shop.effects)
            shop.put(app, "paid", "free")
            await shop.handled(handled + 1)
            return stalls_of(await Operations(app).status())

        async with shop.running(app), app.running_relay():
            with session_with(url, "update totals set n = 9") as session:
                shop.put(app, "paid", "locked")

                (warning,) = await until(warnings_under_traffic, within=30)

                assert "invoice has been running for" in warning
                assert f"session {session} (" in warning
                assert "cancel" not in warning
                await asyncio.to_thread(execute, url, warning.split("`")[1])
            await until(lambda: "locked" in shop.effects)
            await until(lambda: has_ended(app))
    assert shop.effects.count("locked") == 1


@pytest.mark.soak
@on("postgresql-rabbitmq", "mysql-nats", "mariadb-redis")
@pytest.mark.usefixtures("quick")
async def test_a_role_that_may_not_look_is_told_the_grant(shop):
    url, role = make_url(shop.store_url), f"viewer_{uuid4().hex[:8]}"
    is_postgresql = url.get_backend_name() == "postgresql"
    create = f"create user {role} " + f"{'password' if is_postgresql else 'identified by'} '{role}'"
    tables = "all tables in schema public" if is_postgresql else f"{url.database}.*"
    viewer_url = url.set(username=role, password=role).render_as_string(hide_password=False)
    async with invoicing(shop) as app:
        execute(shop.store_url, create, f"grant select on {tables} to {role}")
        try:
            async with Postroom.from_url(viewer_url, broker=shop.broker_url) as viewer:
                with session_with(shop.store_url, table_lock(shop.store_url)):
                    await shop.send(app, "paid", rounds=12)

                    warning = await stall_of(viewer, lambda warning: "may not see" in warning)

            await shop.handled(12)
        finally:
            execute(shop.store_url, f"revoke all on {tables} from {role}", f"drop user {role}")
    assert f"grant it {'pg_read_all_stats' if is_postgresql else 'PROCESS'}" in warning


@pytest.mark.soak
@on("postgresql-rabbitmq")
@pytest.mark.usefixtures("quick")
async def test_a_lock_for_which_no_handler_waits_is_not_called_the_cause(shop):
    release, lock = threading.Event(), "select pg_advisory_xact_lock(1)"
    job = threading.Thread(target=execute, args=(shop.store_url, lock))
    async with shop.deployed() as app:
        consumer = app.consumer("billing", concurrency=1, lease=3)
        consumer.on(f"{shop.prefix}paid", into=dict)(lambda _: release.wait(30) and None)
        async with shop.running(app):
            await shop.send(app, "paid", rounds=12)
            with session_with(shop.store_url, lock) as session:
                job.start()

                warning = await stall_of(app, lambda warning: f"session {session} " in warning)

            release.set()
    job.join()
    assert "restart the worker" in warning
    assert "pg_terminate_backend" not in warning


@pytest.mark.soak
@on("mysql-nats", "mariadb-redis")
@pytest.mark.usefixtures("quick")
async def test_the_holder_is_named_although_lock_timeouts_pause_the_consumer(shop):
    async def warning_while_paused():
        status = await Operations(app).status()
        return status.consumers[0].paused and stalls_of(status)

    async with invoicing(shop, before="set innodb_lock_wait_timeout = 4") as app:
        with session_with(shop.store_url, "update totals set n = 9") as session:
            await shop.send(app, "paid", rounds=12)

            (warning,) = await until(warning_while_paused)

    assert f"session {session} (" in warning


@pytest.mark.soak_except("postgresql-rabbitmq")
@on("postgresql-rabbitmq", "mysql-nats", "mariadb-redis")
async def test_a_lock_on_postrooms_own_table_is_reported_with_its_holder(shop):
    url = shop.store_url
    async with shop.deployed(billing="paid") as app:
        with session_with(url, table_lock(url, "postroom_inbox")) as session:
            error, report = await asyncio.gather(
                Operations(app).status(), Operations(app).checks(), return_exceptions=True
            )

        assert isinstance(error, StoreUnavailable)
        (finding,) = report.findings
        named = f"held by session {session} (" if names_table_locks(shop) else "show full process"
        assert named in error.reason
        assert named in finding.problem
        assert finding.fix == fix_for(error)
        assert "another database" not in finding.fix
        assert [inbox.name for inbox in (await Operations(app).status()).consumers] == ["billing"]


@pytest.mark.soak
@on("postgresql-rabbitmq", "mysql-nats", "mariadb-redis")
@pytest.mark.usefixtures("quick")
async def test_an_older_transaction_that_blocks_nobody_is_not_named(shop):
    url = shop.store_url
    execute(url, "create table notes (n int)")
    async with invoicing(shop) as app:
        with (
            session_with(url, "insert into notes values (1)") as innocent,
            session_with(url, "update totals set n = 9") as holder,
        ):
            await shop.send(app, "paid", rounds=12)

            warning = await stall_of(app, lambda warning: "held by" in warning)

        await shop.handled(12)
    assert f"session {holder} (" in warning
    assert f"session {innocent} (" not in warning


@pytest.mark.soak
@on("postgresql-rabbitmq")
@pytest.mark.parametrize("statement", ["update totals set n = 9", "lock table totals"])
@pytest.mark.usefixtures("quick")
async def test_a_prepared_transaction_is_named(shop, statement):
    url, name = shop.store_url, uuid4().hex
    async with invoicing(shop) as app:
        execute(url, "begin", statement, f"prepare transaction '{name}'")
        try:
            await shop.send(app, "paid", rounds=12)

            warning = await stall_of(app, lambda warning: "held by" in warning)
        finally:
            execute(url, f"rollback prepared '{name}'")
        await shop.handled(12)
    assert f"held by the prepared transaction '{name}'" in warning
    assert "cancel" not in warning


@on("postgresql-rabbitmq")
async def test_a_read_only_database_is_named_in_place_of_the_missing_relay(shop):
    url = shop.store_url
    alter = f"alter database {make_url(url).database}"
    async with shop.deployed(billing="paid") as app:
        shop.put(app, "paid", "a")
    execute(url, f"{alter} set default_transaction_read_only = on")
    try:
        async with Postroom.from_url(url, broker="memory:") as viewer:
            status = await Operations(viewer).status()
            (finding,) = status.findings
            execute(url, "set default_transaction_read_only = off", f"{alter} reset all")
            later = await Operations(viewer).status()
    finally:
        execute(url, "set default_transaction_read_only = off", f"{alter} reset all")

    assert finding.code == "database_down"
    assert "read-only" in finding.problem
    assert status.health == "unhealthy"
    assert "database_down" not in [one.code for one in later.findings]


@on("postgresql-rabbitmq")
@pytest.mark.usefixtures("quick")
async def test_the_database_is_not_asked_without_a_stall(shop, monkeypatch):
    async with invoicing(shop) as app:
        monkeypatch.setattr(type(app.store), "lock_holders", lambda *_, **__: pytest.fail("asked"))
        await shop.send(app, "paid", rounds=3)
        await shop.handled(3)

        assert stalls_of(await Operations(app).status()) == []


@on("postgresql-rabbitmq")
async def test_a_workers_progress_reports_reach_the_status(shop, monkeypatch):
    monkeypatch.setattr(running, "LONG", 0.1)
    release = asyncio.Event()

    async def has_reported():
        attempts = (await Operations(app).status()).attempts
        return attempts and attempts[0].active_at - attempts[0].started_at >= timedelta(seconds=0.3)

    async def export(_body, context):
        while not release.is_set():
            context.report_progress("the same text")
            await asyncio.sleep(0.05)

    async with shop.deployed() as app:
        consumer = app.consumer("billing", lease=3)
        consumer.on(f"{shop.prefix}paid", into=dict, transaction=False)(export)
        async with shop.running(app):
            await shop.send(app, "paid")
            try:
                assert await until(has_reported)
            finally:
                release.set()


# One message that pauses the consumer

PAUSES = {
    "errors": {TimeoutError: "pause"},
    "probe": Backoff(initial=timedelta(milliseconds=20), maximum=timedelta(milliseconds=50)),
    "lease": 3,
}


@pytest.mark.soak_except("store-first-sqlite")
@on("sqlite-embedded", "postgresql-rabbitmq")
@pytest.mark.parametrize("mode", ["store-first", "default"])
async def test_a_message_that_keeps_pausing_its_consumer_is_named(shop, mode):
    options = PAUSES | {"concurrency": 8} | ({} if mode == "default" else {"mode": mode})
    async with shop.deployed(options={"billing": options}, billing="paid") as app:
        operations = Operations(app)
        async with shop.running(app):
            shop.put(app, "paid", "slow", error=TimeoutError("customer 7"))
            shop.put(app, "paid", "slow")
            await shop.publish(app)
            first, second = [row.message.id for row in await app.store.find(_SENT, limit=2)]

            warning = await stall_of(app)

            assert f"message {first} has paused it" in warning
            assert "on_paid raises TimeoutError: customer 7" in warning
            assert "cancel --from" not in warning
            assert set(await _codes(app)) == {"consumer_paused"}
            timeline = await operations.timeline(first)
            assert "TimeoutError: customer 7" in timeline.waits[0].text
            if mode == "store-first":
                await until(lambda: _is_stored(shop, app, 2))
                assert (await operations.status()).blocked_keys == 1
                assert (await operations.timeline(second)).waits[0].head_id == first
                await until(lambda: _waits_for(operations, second, ["behind", "paused"]))
                await shop.send(app, "paid")
                await shop.handled(1)
                await stall_of(app, lambda text: f"cancel --from billing {first}" in text)
                assert "consumer_stalled" in await _codes(app)
            console = console_of(app, redact_error=lambda *_: "hidden")
            async with visiting(console) as visitor:
                pages = [await visitor.get("/"), await visitor.get("/message", id=first)]
                pages.append(await visitor.get("/doctor"))
            assert "has paused it" in pages[0].text
            assert "on_paid raises hidden" in pages[2].text
            assert "has paused its consumer" in pages[1].text
            assert not any("customer 7" in page.text for page in pages)

            await operations.cancel(first, consumer="billing", actor=ACTOR)

            await until(lambda: any(effect[1] == "slow" for effect in shop.effects))
            await until(lambda: has_ended(app))


async def _waits_for(operations, message_id, codes):
    return [wait.code for wait in (await operations.timeline(message_id)).waits] == codes


@pytest.mark.parametrize("mode", ["store-first", "direct"])
async def test_an_outage_in_which_every_message_pauses_names_none(shop, mode):
    options = {"billing": PAUSES | {"mode": mode}}
    async with shop.deployed(options=options, billing="paid") as app:
        for key in "abc":
            shop.put(app, "paid", key, error=TimeoutError("no route"))
        await shop.publish(app)
        async with shop.running(app):
            await until(lambda: _rolled_back(shop) >= 10)
            await until(lambda: _is_paused(app))

            assert stalls_of(await Operations(app).status()) == []


@pytest.mark.parametrize("mode", ["store-first", "direct", "broker"])
async def test_a_message_that_keeps_pausing_lets_the_only_handler_run_other_keys(shop, mode):
    options = {"billing": PAUSES | {"mode": mode, "lease": 600}}
    async with shop.deployed(options=options, billing="paid") as app:
        shop.put(app, "paid", "a", error=TimeoutError("customer 7"))
        for key in "abcdef":
            shop.put(app, "paid", key)
        await shop.publish(app)
        async with shop.running(app):
            await shop.handled(5)

    assert sorted(effect[1] for effect in shop.effects) == list("bcdef")


def _rolled_back(shop):
    return sum(isinstance(event, events.RolledBack) for event in shop.events)


async def _codes(app):
    return [finding.code for finding in (await Operations(app).status()).findings]


async def _is_paused(app):
    return any(inbox.paused for inbox in (await Operations(app).status()).consumers)


async def _is_stored(shop, app, count):
    return len(await shop.stored(app, "billing")) >= count


# Calm


@pytest.mark.soak
@pytest.mark.timeout(420)
@on("postgresql-rabbitmq")
async def test_handlers_that_take_five_minutes_within_their_limit_get_no_warning(shop):
    """Nothing is shortened here."""
    async with shop.deployed() as app:

        async def export(body):
            await asyncio.sleep(300 if body["number"] < 2 else 0)
            shop.effects.append(body["number"])

        for number, mode in enumerate(["direct", "store-first"]):
            consumer = app.consumer(f"export-{mode}", mode=mode, concurrency=1, timeout="6m")
            consumer.on(f"{shop.prefix}{number}", into=dict, transaction=False)(export)
        async with shop.running(app):
            await shop.send(app, "0 1", rounds=20)
            readings = []
            while not shop.effects:
                status = await Operations(app).status()
                warnings = [notice for notice in status.warnings if notice.level == "warning"]
                readings.append([*status.problems, *warnings])
                await asyncio.sleep(5)
            await shop.handled(40)

    assert len(readings) > 40
    assert not any(readings)
