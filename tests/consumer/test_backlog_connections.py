"""During a backlog, the messages of a consumer share connections; a handler cannot tell."""
# ruff: noqa: S608

import asyncio
import subprocess
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path

import asyncpg
import pytest
import sqlalchemy as sa
from sqlalchemy import orm

from postroom import Consumer, Message, events
from postroom.brokers.memory import MemoryBroker
from postroom.connections import asyncpg_transactions, run
from postroom.connections.sqlalchemy import sessions
from postroom.consumer.attempts.classification import FailureClassifier
from postroom.policies.retry import Backoff, RetryPolicy
from postroom.store import Kept
from tests.consumer.postgresql import CHANGE_SESSION, SESSION_STATE
from tests.stores.pgbouncer import pooled
from tests.support.consuming import record_calls
from tests.support.postgresql import reused_sandbox
from tests.support.servers import needed, postgresql_servers
from tests.support.waiting import until

TABLES = (
    "create table effect (place serial, key text, number int)",
    "create table part (id int primary key, parent int references part initially deferred)",
)
BRIEF = Backoff(initial=timedelta(milliseconds=5), factor=1, jitter=0)
INBOX_ROWS = "select 1 from postroom_inbox where message_id not like 'postroom-probe%'"

# For tests of code that deliveries and stored messages share.
repeated = pytest.mark.soak_cases("stored")


@dataclass
class Run:
    """One call of the handler."""

    key: str
    number: int
    attempt: int
    pid: int
    now: datetime
    """What `now()` returned."""
    called_at: datetime


class Worker:
    """A consumer on a real pool, whose messages all wait before it starts."""

    def __init__(self, place, source, stack):
        self.place = place
        self.source = source
        self.store = place.store
        self.broker = MemoryBroker()
        self.stop = asyncio.Event()
        self.events = []
        self.runs = []
        self.on_commit = lambda: None
        """Called between a commit and the next message."""
        self.total = 0
        self._stack = stack

    async def open_pool(self, size=1, url=None, **options):
        pool = asyncpg.create_pool(url or self.place.url, min_size=size, max_size=size, **options)
        self.pool = await pool
        self._stack.callback(pool.terminate)
        return pool

    async def send(self, keys):
        """Send one message for each key, numbered from 0."""
        messages = [
            Message(type="order", topic="order", key=key, payload=b"%d" % number)
            for number, key in enumerate(keys, self.total)
        ]
        self.total += len(messages)
        if self.source == "delivered":
            await self.broker.publish(messages, timeout=timedelta(seconds=5))
        else:
            with self.place.watcher.transaction():
                run(self.place.watcher, self.store.keep([Kept("billing", m) for m in messages]))

    def consumer(self, begin, **options):
        defaults = {
            "concurrency": 1,
            "prefetch": 64,
            "poll": timedelta(milliseconds=20),
            "retry": RetryPolicy(max_attempts=3, backoff=BRIEF),
            "probe": BRIEF,
        }
        return Consumer(
            "billing",
            begin=begin,
            store=self.store,
            observers=[self._observe],
            **defaults | options,
        )

    def on_asyncpg(self, handler=None, *, begin=None, **options):
        """Return a consumer that records each run, writes its effect, and calls the handler."""
        consumer = self.consumer(begin or asyncpg_transactions(self.pool), **options)
        insert = (
            f"insert into {self.place.path}.effect (key, number) values ($1, $2) "
            "returning pg_backend_pid(), now(), clock_timestamp()"
        )

        @consumer.on("order")
        async def handle(_message, context):
            connection = context.connection
            key, number = context.message.key, int(context.message.payload)
            row = await connection.fetchrow(insert, key, number)
            self.runs.append(Run(key, number, context.attempt, *row))
            if handler is not None:
                await handler(connection, self.runs[-1])

        return consumer

    @asynccontextmanager
    async def running(self, consumer):
        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            yield group.create_task(consumer.run(self.broker, self.stop))
            self.stop.set()

    async def finished(self):
        await until(lambda: len(self.effects()) >= self.total)

    async def drain(self, consumer):
        async with self.running(consumer):
            await self.finished()

    def effects(self):
        return [
            number for (number,) in self.place.query("select number from effect order by place")
        ]

    def count(self, kind):
        return sum(isinstance(event, kind) for event in self.events)

    def open_transactions(self):
        sql = "select 1 from pg_stat_activity where pid = any(%s) and state <> 'idle'"
        return len(self.place.query(sql, [call.pid for call in self.runs]))

    def is_released(self):
        return self.pool.get_idle_size() == self.pool.get_size() and not self.open_transactions()

    def _observe(self, event):
        self.events.append(event)
        if isinstance(event, events.Committed):
            self.on_commit()


@pytest.fixture(params=needed(postgresql_servers(), "PostgreSQL"))
def place(request):
    with reused_sandbox(request.param.url, *TABLES) as place:
        yield place


@pytest.fixture(params=["delivered", "stored"])
async def worker(request, place):
    async with AsyncExitStack() as stack:
        worker = Worker(place, request.param, stack)
        for driver in (worker.store, worker.broker):
            await driver.open()
            stack.push_async_callback(driver.close)
        yield worker


only_delivered = pytest.mark.parametrize("worker", ["delivered"], indirect=True)


# Session state


@pytest.mark.parametrize("route", ["direct", "pgbouncer"])
@pytest.mark.soak_cases(("stored", "pgbouncer"))
async def test_no_session_state_reaches_the_next_message(worker, route):
    states = []

    async def change_session(connection, _run):
        states.append(tuple(await connection.fetchrow(SESSION_STATE))[1:])
        await connection.execute(CHANGE_SESSION)
        await connection.execute("set session characteristics as transaction read only")

    async with AsyncExitStack() as stack:
        url = stack.enter_context(pooled(worker.place.url)) if route == "pgbouncer" else None
        pool = await worker.open_pool(url=url, statement_cache_size=0)
        clean = tuple(await pool.fetchrow(SESSION_STATE))[1:]
        await worker.send("abcd")

        await worker.drain(worker.on_asyncpg(change_session))

        assert states == [clean] * 4
        assert tuple(await pool.fetchrow(SESSION_STATE))[1:] == clean
        assert worker.is_released()


@repeated
async def test_a_connection_and_its_statements_end_with_the_message(worker):
    earlier, errors = [], []

    async def use_earlier(connection, _run):
        for use in earlier:
            try:
                await use()
            except asyncpg.InterfaceError as error:
                errors.append(str(error))
        statement = await connection.prepare("select 1")
        earlier[:] = [lambda: connection.execute("select 1"), statement.fetch]

    await worker.open_pool()
    await worker.send("ab")

    await worker.drain(worker.on_asyncpg(use_earlier))

    assert ["released" in error for error in errors] == [True, True]


@only_delivered
@pytest.mark.parametrize("isolation", [None, "serializable"])
@pytest.mark.soak_cases("None")
async def test_each_message_has_the_configured_settings_and_a_new_snapshot(worker, isolation):
    seen = []
    sql = (
        "select current_setting('transaction_isolation'), current_setting('work_mem'), "
        f"(select count(*) from {worker.place.path}.part)"
    )

    async def change_defaults(connection, _run):
        seen.append(tuple(await connection.fetchrow(sql)))
        await connection.execute("set default_transaction_isolation = 'read committed'")
        await connection.execute("set work_mem = '77MB'")

    settings = {"work_mem": "5MB", "default_transaction_isolation": "repeatable read"}
    pool = await worker.open_pool(server_settings=settings)
    worker.on_commit = lambda: worker.place.query("insert into part values (%s)", len(seen))
    await worker.send("abc")

    begin = asyncpg_transactions(pool, isolation=isolation)
    await worker.drain(worker.on_asyncpg(change_defaults, begin=begin))

    assert seen == [(isolation or "repeatable read", "5MB", parts) for parts in range(3)]


@only_delivered
async def test_no_transaction_is_open_between_messages(worker):
    open_at_commit = []
    worker.on_commit = lambda: open_at_commit.append(worker.open_transactions())
    pool = await worker.open_pool()
    await worker.send("abc")

    await worker.drain(worker.on_asyncpg(begin=asyncpg_transactions(pool)))

    assert open_at_commit == [0, 0, 0]


# The pool


@repeated
async def test_a_waiting_user_of_the_pool_goes_before_the_next_message(worker):
    users = []

    async def use_pool():
        async with worker.pool.acquire() as connection:
            return len(worker.runs), connection.is_in_transaction()

    async def start_user(_connection, _run):
        if len(worker.runs) == 2:
            users.append(asyncio.create_task(use_pool()))
            await asyncio.sleep(0)

    await worker.open_pool()
    await worker.send("abcde")

    await worker.drain(worker.on_asyncpg(start_user))

    assert await users[0] == (2, False)


@pytest.mark.soak
async def test_a_pool_below_the_concurrency_is_enough(worker):
    await worker.open_pool(2)
    await worker.send("abcdefgh" * 3)

    await worker.drain(worker.on_asyncpg(concurrency=6))

    assert sorted(worker.effects()) == list(range(24))
    assert len({call.pid for call in worker.runs}) <= 2
    assert worker.is_released()


@repeated
async def test_a_consumer_takes_no_more_connections_than_its_concurrency(worker):
    in_use = []

    async def count(_connection, _run):
        in_use.append(worker.pool.get_size() - worker.pool.get_idle_size())

    await worker.open_pool(4)
    await worker.send("abcdefghijkl")

    await worker.drain(worker.on_asyncpg(count, concurrency=2))

    assert max(in_use) <= 2


@only_delivered
async def test_closing_the_pool_does_not_wait_for_the_backlog(worker):
    closing = []

    async def close_pool(_connection, run):
        if run.number == 1:
            closing.append(asyncio.create_task(worker.pool.close()))
            await asyncio.sleep(0)

    await worker.open_pool()
    await worker.send("abcd")

    async with worker.running(worker.on_asyncpg(close_pool)):
        await until(lambda: closing)
        await closing[0]

    assert worker.effects() == [0, 1]


@repeated
async def test_a_stop_returns_the_connection(worker):
    async def stop(_connection, _run):
        if len(worker.runs) == 2:
            worker.stop.set()
            await asyncio.sleep(0)

    await worker.open_pool()
    await worker.send("abcd")

    async with worker.running(worker.on_asyncpg(stop)) as task:
        await task

    assert len(worker.runs) == 2
    assert worker.is_released()


# Failures


@repeated
@pytest.mark.parametrize("failure", ["raises", "swallows", "commit"])
async def test_a_failure_in_a_backlog_affects_only_its_message(worker, failure):
    failed = []

    async def fail_second(connection, run):
        if len(worker.runs) != 2:
            return
        failed.append(run)
        if failure == "raises":
            raise ValueError(run.key)
        if failure == "commit":
            await connection.execute(f"insert into {worker.place.path}.part values (1, 2)")
        else:
            with suppress(asyncpg.DivisionByZeroError):
                await connection.execute("savepoint open; select 1 / 0")

    await worker.open_pool()
    await worker.send("abcdabcd")

    await worker.drain(worker.on_asyncpg(fail_second))

    effects, number = worker.effects(), failed[0].number
    assert sorted(effects) == list(range(8))
    assert all(effects.index(first) < effects.index(first + 4) for first in range(4))
    assert [(call.number, call.attempt) for call in worker.runs if call.attempt > 1] == [
        (number, 2)
    ]
    assert len(worker.runs) == 9
    assert worker.is_released()


@pytest.mark.parametrize("is_noticed", [False, True], ids=["unnoticed", "noticed"])
@pytest.mark.soak_cases("noticed")
async def test_an_idle_connection_that_the_server_ends_costs_no_attempt(worker, is_noticed):
    ended = []

    def end_session():
        if len(worker.runs) == 1 and not ended:
            ended.append(worker.open_transactions())
            worker.place.query("select pg_terminate_backend(%s, 20000)", worker.runs[0].pid)
            if is_noticed:
                connections[0].terminate()

    async def note(connection, _run):
        connections.append(connection._con)

    connections = []
    worker.on_commit = end_session
    await worker.open_pool()
    await worker.send("abc")

    await worker.drain(worker.on_asyncpg(note, retry=RetryPolicy(max_attempts=1)))

    assert ended == [0]
    assert sorted(worker.effects()) == [0, 1, 2]
    assert worker.count(events.HandlerFailed) == 0
    assert worker.is_released()


@repeated
async def test_a_cancellation_during_the_commit_leaves_no_transaction(worker):
    place = worker.place
    place.query(
        "create function wait() returns trigger language plpgsql as "
        "'begin perform pg_advisory_xact_lock(new.id); return null; end';"
        "create constraint trigger wait after insert on part initially deferred "
        "for each row execute function wait()"
    )
    [(lock, _)] = place.query("select pg_backend_pid(), pg_advisory_lock(pg_backend_pid())")
    blocked = "select query from pg_stat_activity where pid = %s and wait_event = 'advisory'"

    async def block_commit(connection, _run):
        await connection.execute(f"insert into {place.path}.part values ($1)", lock)

    await worker.open_pool()
    await worker.send("ab")

    async with worker.running(worker.on_asyncpg(block_commit)) as task:
        [(query,)] = await until(lambda: worker.runs and place.query(blocked, worker.runs[0].pid))
        task.cancel()
        await asyncio.wait([task])
    place.query("select pg_advisory_unlock_all()")

    assert query == "COMMIT"
    await until(worker.is_released, within=20)
    assert len(worker.effects()) == len(place.query(INBOX_ROWS))


# A hand-written begin, whose commits are confirmed in groups


def hand_written(pool, loses_commit=lambda: False):
    @asynccontextmanager
    async def begin():
        async with pool.acquire() as connection:
            with suppress(InterruptedError):
                async with connection.transaction():
                    yield connection
                    if loses_commit():
                        raise InterruptedError

    return begin


class Lookups:
    """Holds back the lookups of commits from the first handler on, until `proceed` is set."""

    def __init__(self, worker, monkeypatch):
        self.proceed = asyncio.Event()
        self.errors = []
        count_marked = worker.store.count_marked

        async def held_back(consumer, ids):
            # The inbox worker's check of its grant may come after the first delivery.
            if worker.runs and not ids[0].startswith("postroom-probe"):
                await self.proceed.wait()
                if self.errors:
                    raise self.errors.pop()
            return await count_marked(consumer, ids)

        monkeypatch.setattr(worker.store, "count_marked", held_back)


async def test_other_keys_run_during_a_lookup_but_its_own_key_waits(worker, monkeypatch):
    lookups, active, most = Lookups(worker, monkeypatch), set(), []

    async def count(connection, run):
        active.add(run.number)
        await connection.execute("select 1")
        most.append(len(active))
        active.remove(run.number)

    pool = await worker.open_pool(3)
    await worker.send("aabcd")

    async with worker.running(worker.on_asyncpg(count, begin=hand_written(pool))):
        await until(lambda: len(worker.effects()) >= 4)
        before_lookup = sorted(worker.effects()), worker.count(events.Committed)
        lookups.proceed.set()
        await worker.finished()

    assert before_lookup == ([0, 2, 3, 4], 0)
    assert max(most) == 1


@repeated
async def test_a_stop_waits_for_the_lookups(worker, monkeypatch):
    lookups = Lookups(worker, monkeypatch)
    pool = await worker.open_pool()
    await worker.send("abc")

    async with worker.running(worker.on_asyncpg(begin=hand_written(pool))):
        await worker.finished()
        worker.stop.set()
        asyncio.get_running_loop().call_later(0.05, lookups.proceed.set)

    assert worker.count(events.Committed) == 3


@repeated
async def test_a_lost_commit_in_a_group_is_repeated_alone(worker, monkeypatch):
    lookups = Lookups(worker, monkeypatch)
    pool = await worker.open_pool()
    losses = []

    async def lose_second(_connection, _run):
        if len(worker.runs) == 2:
            losses.append(True)

    begin = hand_written(pool, lambda: losses and losses.pop())
    await worker.send("abcd")

    async with worker.running(worker.on_asyncpg(lose_second, begin=begin)):
        await until(lambda: len(worker.effects()) == 3)
        lookups.proceed.set()
        await worker.finished()

    assert sorted(worker.effects()) == [0, 1, 2, 3]
    assert [call.number for call in worker.runs[4:]] == [worker.runs[1].number]


@repeated
async def test_no_handler_runs_without_a_slot_after_a_failed_lookup(worker, monkeypatch):
    lookups, losses, beside_second = Lookups(worker, monkeypatch), [], []
    lookups.errors.append(asyncpg.LockNotAvailableError("lock timeout"))
    failures = record_calls(monkeypatch, FailureClassifier, "classify")

    async def outlast_lookup(_connection, _run):
        if len(worker.runs) == 1:
            losses.append(True)
        elif len(worker.runs) == 2:
            lookups.proceed.set()
            await until(lambda: failures or worker.runs[2:])
            beside_second.extend(worker.runs[2:])

    pool = await worker.open_pool(2)
    begin = hand_written(pool, lambda: losses and losses.pop())
    await worker.send("ab")

    await worker.drain(worker.on_asyncpg(outlast_lookup, begin=begin))

    assert beside_second == []
    assert sorted(worker.effects()) == [0, 1]


@only_delivered
@pytest.mark.soak
async def test_a_failed_transaction_does_not_pass_for_confirmed(worker):
    async def fail_in_a_savepoint(connection, _run):
        if len(worker.runs) == 1:
            with suppress(asyncpg.DivisionByZeroError):
                await connection.execute("savepoint open; select 1 / 0")

    pool = await worker.open_pool()
    await worker.send("abc")

    await worker.drain(worker.on_asyncpg(fail_in_a_savepoint, begin=hand_written(pool)))

    assert sorted(worker.effects()) == [0, 1, 2]


# Sync handlers


class Base(orm.DeclarativeBase):
    pass


class Effect(Base):
    __tablename__ = "effect"
    place: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    number: orm.Mapped[int]


@repeated
async def test_a_session_starts_empty_and_is_joined_anew(worker, monkeypatch):
    seen, objects, shortcuts, joined_before = [], [], [], sessions.joined_before

    def spy(session):
        shortcuts.append((session, joined_before(session)))
        return shortcuts[-1][1]

    monkeypatch.setattr(sessions, "joined_before", spy)
    engine = worker.place.engine("psycopg", pool_size=1, max_overflow=0)
    consumer = worker.consumer(orm.sessionmaker(engine, expire_on_commit=False).begin)

    @consumer.on("order")
    def handle(_message, context):
        session = context.connection
        joins = [found for owner, found in shortcuts if owner is session]
        seen.append((len(session.identity_map), dict(session.info), joins[0]))
        session.info["customer"] = context.message.key
        objects.append(Effect(number=int(context.message.payload)))  # the map's references are weak
        session.add(objects[-1])
        session.flush()

    await worker.send("abc")

    try:
        await worker.drain(consumer)
        checked_out = engine.pool.checkedout()
    finally:
        engine.dispose()

    assert any(found is not None for _, found in shortcuts)
    assert seen == [(0, {}, None)] * 3
    assert checked_out == 0


def test_a_session_is_not_joined_to_a_transaction_that_has_ended(place):
    engine = place.engine("psycopg")
    with orm.Session(engine) as session:
        for end in (session.commit, session.rollback, session.close):
            connection = sessions.join(session, {})
            assert sessions.joined_before(session) is connection
            end()
            session.execute(sa.text("select 1"))

            assert sessions.joined_before(session) is None
    engine.dispose()


@pytest.mark.slow
def test_django_treats_each_message_of_a_backlog_like_a_request(place):
    program = Path(__file__).with_name("django_backlog.py")

    ended = subprocess.run(
        [sys.executable, program, place.url, place.schema],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )

    assert ended.returncode == 0, ended.stderr
    assert ended.stdout.splitlines() == [
        "0: 0 earlier queries, 1 atomic block",
        "0: committed",
        "1: 0 earlier queries, 1 atomic block",
        "2: 0 earlier queries, 1 atomic block",
        "2: committed",
        "1 connection",
    ]
