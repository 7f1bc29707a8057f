"""A put with `unique_for="until_start"` joins a waiting call, and never loses the last edit."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from uuid import NAMESPACE_URL, uuid5

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from postroom import Message, Postroom, Query, Route, State
from postroom.codecs import encode
from postroom.codecs.unique import Unique
from postroom.connections.sqlalchemy import begin_immediately
from postroom.errors import InvalidMessage, PutRefused, SchemaMismatch
from postroom.operations import Operations
from postroom.testing.harness import Harness
from tests.support.waiting import until
from tests.tasks.conftest import engine_url

DEBOUNCE = {"unique": "index:7", "unique_for": "until_start"}
UNFINISHED = (State.SCHEDULED, State.READY, State.HELD, State.WAITING)
on_sqlite = pytest.mark.parametrize("store_url", [None], indirect=True)


class Wiki:
    """One page, and a task that records which revision each of its runs has seen."""

    def __init__(self, store_url):
        self.engine = sa.create_engine(engine_url(store_url), pool_size=20)
        self.app = Postroom.from_engine(self.engine)
        self.app.consumer("tasks", broker=None, poll="20ms")
        self.seen = []
        self.may_finish = threading.Event()
        self.may_finish.set()

        @self.app.task(transaction=False)
        def index() -> None:
            self.seen.append(self.sql("select revision from page")[0][0])
            assert self.may_finish.wait(30)

        self.index = index

    def sql(self, text):
        with self.engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
            result = connection.execute(sa.text(text))
            return result.all() if result.returns_rows else None

    def defer(self, connection, **options):
        return self.index.using(**DEBOUNCE, **options).defer(connection)

    def edit(self, **options):
        with Session(self.engine) as session, session.begin():
            session.execute(sa.text("update page set revision = revision + 1"))
            return self.defer(session, **options)

    def calls(self):
        return [state for (state,) in self.sql("select state from postroom_outbox order by seq")]

    @asynccontextmanager
    async def running(self):
        async with self.app, self.app.running_consumer(self.app.consumers[0]):
            yield

    async def finish(self):
        async def is_idle():
            return not await self.app.store.find(Query(states=UNFINISHED), limit=1)

        await until(is_idle)


@pytest.fixture
async def wiki(store_url):
    wiki = Wiki(store_url)
    async with wiki.app:
        await wiki.app.store.migrate()
    wiki.sql("create table page (revision integer)")
    wiki.sql("insert into page values (0)")
    yield wiki
    wiki.may_finish.set()
    wiki.engine.dispose()


async def test_edits_join_the_waiting_call_and_an_edit_during_its_run_gets_another(wiki):
    results = [wiki.edit(), wiki.edit(), wiki.edit()]
    wiki.may_finish.clear()

    async with wiki.running():
        await until(lambda: wiki.seen)
        results.append(await asyncio.to_thread(wiki.edit, delay="10ms"))
        await until(lambda: wiki.calls()[-1] != "scheduled")
        assert wiki.seen == [3], "two runs of one value overlap"
        wiki.may_finish.set()
        await wiki.finish()

    assert [len(result) for result in results] == [1, 0, 0, 1]
    assert wiki.seen == [3, 4]


async def test_one_run_covers_the_calls_that_were_queued_when_it_started(wiki):
    wiki.edit()
    wiki.may_finish.clear()

    async with wiki.running():
        await until(lambda: wiki.seen)
        for _ in range(3):
            assert await asyncio.to_thread(wiki.edit)
            await until(lambda: "scheduled" not in wiki.calls())
        wiki.may_finish.set()
        await wiki.finish()

    assert wiki.seen == [1, 4]
    async with wiki.app:
        (worker,) = await wiki.app.store.workers()
    assert [(each.reason, each.count, each.streak) for each in worker.skipped] == [
        ("duplicate", 2, 0)
    ]


@on_sqlite
async def test_a_failed_run_covers_nothing_and_no_call_passes_another_message(wiki):
    runs = []

    @wiki.app.task(errors={LookupError: "dead"})
    def step(name: str) -> None:
        runs.append(name)
        if name == "fails":
            raise LookupError

    for name in ("fails", "first", "covered", "other", "last"):
        options = {} if name == "other" else DEBOUNCE
        with wiki.app.begin() as session:
            step.using(key="page-7", **options).defer(session, name)
        wiki.sql("update postroom_outbox set state = 'ready', due_at = null")
    async with wiki.running():
        await wiki.finish()

    assert runs == ["fails", "first", "other", "last"]


async def test_a_call_waits_for_the_commit_of_a_duplicate(wiki):
    wiki.edit()

    with Session(wiki.engine) as session:
        assert wiki.defer(session) == ()
        session.execute(sa.text("update page set revision = 2"))
        commit = threading.Timer(0.3, session.commit)
        commit.start()
        async with wiki.running():
            await wiki.finish()
        commit.join()

    assert wiki.seen == [2]


async def test_a_call_that_will_not_start_takes_no_edits(wiki):
    (cancelled,) = wiki.edit(delay="1h")
    with wiki.app.begin() as session:
        assert wiki.app.cancel(session, cancelled.id) == 1
    assert wiki.edit(delay="1h")
    wiki.sql("update postroom_outbox set expires_at = 1")
    assert wiki.edit(delay="1h")
    wiki.sql("update postroom_outbox set state = 'dead', due_at = null, settled_at = 1")
    assert wiki.edit(delay="1h")
    assert wiki.edit(delay="1h") == ()


@pytest.mark.soak_except("sqlite", "1h")
@pytest.mark.parametrize("delay", [None, "1h"])
async def test_a_put_after_a_cancel_writes_a_new_call(wiki, delay):
    (cancelled,) = wiki.edit(delay=delay)
    async with wiki.app:
        result = await Operations(wiki.app).cancel(cancelled.id, actor="ada")

    results = [wiki.edit(), wiki.edit()]
    async with wiki.running():
        await wiki.finish()

    assert result.outcome == "cancelled"
    assert [len(result) for result in results] == [1, 0]
    assert wiki.seen == [3]
    assert wiki.calls() == ["dead"]


async def test_an_overdue_call_takes_no_edits_and_prune_deletes_its_record(wiki):
    wiki.edit()
    wiki.sql("update postroom_debounce set expires_at = 1")
    assert wiki.edit()

    async def prune():
        async with wiki.app:
            await wiki.app.store.prune(
                sent_before=None, inbox_before=None, limit=10, actor="test", dry_run=False
            )
        return wiki.sql("select count(*) from postroom_debounce")[0][0]

    assert await prune() == 1
    wiki.sql("update postroom_debounce set expires_at = 1")
    assert await prune() == 0


async def test_one_transaction_writes_one_call_and_a_rolled_back_one_claims_nothing(wiki):
    if wiki.engine.name == "sqlite":
        begin_immediately(wiki.engine)  # for the savepoint

    with Session(wiki.engine) as session, session.begin():
        session.execute(sa.text("update page set revision = 1"))
        with suppress(LookupError), session.begin_nested():
            assert wiki.defer(session)
            raise LookupError
        results = [wiki.defer(session), wiki.defer(session), wiki.defer(session.connection())]

    assert [len(result) for result in results] == [1, 0, 0]
    assert wiki.calls() == ["scheduled"]


@pytest.mark.parametrize(
    "isolation", ["READ COMMITTED", pytest.param("REPEATABLE READ", marks=pytest.mark.soak)]
)
async def test_of_concurrent_puts_one_writes_the_call(wiki, isolation):
    """The first four that get the claim roll back, with others waiting behind each."""
    engine = wiki.engine
    if engine.name != "sqlite":
        engine = engine.execution_options(isolation_level=isolation)
    together = threading.Barrier(10, timeout=30)
    rolled_back = []

    def put(number):
        with Session(engine) as session:
            if engine.name != "sqlite":
                session.execute(sa.text("select * from page"))  # takes the snapshot
            together.wait()
            is_new = bool(wiki.defer(session, delay="1h"))
            if is_new and len(rolled_back) < 4:
                rolled_back.append(number)
                return False
            session.commit()
            return is_new

    with ThreadPoolExecutor(10) as threads:
        written = sum(threads.map(put, range(10)))

    assert written == len(wiki.calls()) >= 1
    # There a transaction cannot lock a call that is newer than its snapshot.
    assert written == 1 or (engine.name, isolation) == ("postgresql", "REPEATABLE READ")


@pytest.mark.soak
async def test_a_snapshot_that_still_shows_a_finished_call_gets_a_new_one(wiki):
    if wiki.engine.name == "sqlite":
        pytest.skip("SQLite has one writer, so a writer's snapshot is never outdated")
    wiki.edit()

    with Session(wiki.engine.execution_options(isolation_level="REPEATABLE READ")) as session:
        session.execute(sa.text("update page set revision = 2"))
        session.execute(sa.text("select * from page"))
        async with wiki.running():
            await wiki.finish()
            assert wiki.defer(session)
            session.commit()
            await wiki.finish()

    assert wiki.seen == [1, 2]


@on_sqlite
async def test_an_async_session_joins_at_the_await_or_at_its_commit(wiki, store_url):
    engine = create_async_engine(store_url.replace("sqlite:", "sqlite+aiosqlite:"))
    async with AsyncSession(engine) as session:
        wiki.defer(session)
        wiki.defer(session)
        await session.commit()
        assert await wiki.defer(session) == ()
        await session.commit()
    await engine.dispose()

    assert wiki.calls() == ["scheduled"]


@on_sqlite
@pytest.mark.parametrize("transaction", [True, False])
async def test_a_task_defers_itself_again_under_its_own_value(wiki, transaction):
    runs = []

    @wiki.app.task(transaction=transaction)
    def sync(context) -> None:
        runs.append(context.message.id)
        if len(runs) == 1:
            sync.using(**DEBOUNCE).defer(context)
            sync.using(**DEBOUNCE).defer(context)

    with wiki.app.begin() as session:
        sync.using(**DEBOUNCE).defer(session)
    async with wiki.running():
        await wiki.finish()

    assert len(set(runs)) == len(runs) == 2


@on_sqlite
def test_in_a_harness_the_claim_ends_when_drain_starts_the_call(wiki):
    with Harness(wiki.app) as outbox:
        assert wiki.edit()
        assert wiki.edit() == ()
        outbox.drain()
        assert wiki.edit(delay="4s")
        assert wiki.edit(delay="4s") == ()
        outbox.drain(scheduled=True)

    assert wiki.seen == [2, 4]


async def test_without_the_table_the_transaction_goes_on(wiki):
    wiki.sql("alter table postroom_debounce rename to former")

    with wiki.app.begin() as session:
        with pytest.raises(SchemaMismatch, match=r"postroom_debounce.*postroom init"):
            wiki.defer(session)
        wiki.index.defer(session)

    assert wiki.calls() == ["ready"]


@on_sqlite
@pytest.mark.parametrize(
    "route", [{}, {"consumers": ("a", "b")}, {"consumers": ("a",), "publish": True}]
)
def test_a_message_without_exactly_one_local_consumer_is_refused(wiki, route):
    app = Postroom.from_engine(wiki.engine, routes=[Route(**route)])

    with app.begin() as session, pytest.raises(PutRefused, match="one consumer in this database"):
        app.put(session, Message(type="page.edited", payload=b"{}"), **DEBOUNCE)


@on_sqlite
def test_a_misspelling_names_the_right_one(wiki):
    with wiki.app.begin() as session, pytest.raises(InvalidMessage, match='write "until_start"'):
        wiki.index.using(unique="a", unique_for="until_started").defer(session)


@on_sqlite
@pytest.mark.parametrize(("delay", "window"), [("1m", 24), ("3d", 73)])
def test_the_default_window_covers_the_delay(wiki, delay, window):
    with wiki.app.begin() as session:
        wiki.index.using(unique="remind:7", delay=delay).defer(session)

    claims = wiki.sql("select expires_at from postroom_unique")
    left = [datetime.fromtimestamp(at / 1e6, UTC) - datetime.now(UTC) for (at,) in claims]
    assert {round(each / timedelta(hours=1)) for each in left} == {window}


@on_sqlite
async def test_an_id_from_the_value_outlasts_a_lost_claim(wiki):
    """The guide's recipe; the inbox stands for a database that has not failed over."""
    app = Postroom.from_engine(wiki.engine, routes=[Route(consumers=("billing",))])
    payments = []
    billing = app.consumer("billing", broker=None, poll="20ms")

    @billing.on("paid", into=dict)
    def book(event, _context):
        payments.append(event)

    for _ in range(2):
        message_id = uuid5(NAMESPACE_URL, "https://shop.example/paid/7")
        message = replace(encode({"order": 7}, type="paid"), id=str(message_id))
        with app.begin() as session:
            assert app.put(session, message, unique="paid:7")
            assert app.put(session, message, unique="paid:7") == ()
        async with app, app.running_consumer(billing):
            await until(lambda: set(wiki.calls()) <= {"sent"})
        wiki.sql("delete from postroom_unique")
        wiki.sql("delete from postroom_outbox")

    assert payments == [{"order": 7}]


async def test_an_urgent_call_does_not_join_one_that_is_due_much_later(wiki):
    results = [wiki.edit(delay=delay) for delay in ("2h", "2h", "1h", "2h", None)]

    assert [len(result) for result in results] == [1, 0, 1, 0, 1]


@pytest.mark.soak
async def test_puts_in_opposite_orders_both_commit_on_postgresql(wiki):
    if wiki.engine.name != "postgresql":
        pytest.skip("only PostgreSQL keeps the transaction of a deadlock's victim")
    both_have_one = threading.Barrier(2)

    def edit(first, second):
        with wiki.engine.begin() as connection:
            calls = wiki.index.using(unique=first, unique_for="until_start").defer(connection)
            both_have_one.wait(60)
            return calls + wiki.index.using(unique=second, unique_for="until_start").defer(
                connection
            )

    results = await asyncio.gather(*(asyncio.to_thread(edit, *order) for order in ("ab", "ba")))

    assert 3 <= sum(map(len, results)) == len(wiki.calls())


def test_webhooks_of_other_endpoints_and_other_celery_tasks_are_no_duplicates():
    webhook = Message(type="postroom:out:webhook", key="crm", payload=b"", headers={"event": "a"})
    call = Message(type="postroom:celery:task", payload=b"", headers={"task": "reindex"})
    others = replace(webhook, key="erp"), replace(call, headers={"task": "thumbnail"})

    assert (
        len(set(map(Unique(value="7", until_start=True).debounce_scope, [webhook, call, *others])))
        == 4
    )
