"""Long calls: seeing, cancelling and bounding them, and moving their lanes."""

import asyncio
import importlib
import re
import signal
import sqlite3
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from unittest.mock import AsyncMock, Mock

import pytest
from fastapi.concurrency import run_in_threadpool
from sqlalchemy import event, text

from postroom import Message, Postroom, RetryPolicy, Settings, State
from postroom.cli.worker_limits import WorkerLimits
from postroom.connections.handlers import tracked_threads
from postroom.consumer.attempts import calls, stopping
from postroom.consumer.attempts.handler_threads import HandlerEnded
from postroom.operations import Operations
from postroom.process import replacement
from postroom.store import Kept
from postroom.store.lane import lane_of
from postroom.store.reserved_ids import all_workers, notes_id
from postroom.store.waits import running_in
from postroom.store.workers import HandOver, fingerprint
from postroom.stores.memory import MemoryStore
from postroom.stores.sql import workers as sql_workers
from postroom.stores.sql.store import SqlStore
from postroom.stores.sqlite.worker_files import WorkerFiles
from tests.support.running_tasks import LEASE, Jobs, defer, drained, effects, jobs, recorded, rows
from tests.support.waiting import until

__all__ = ["jobs"]

SAME_LANE = [key for key in map(str, range(2000)) if lane_of(key, "") == lane_of("long", "")][:3]


@pytest.mark.soak_except("sqlite", "transaction")
@pytest.mark.parametrize(
    "kind", [{"transaction": True}, {}, {"is_async": True}], ids=["transaction", "sync", "async"]
)
async def test_a_long_call_is_seen_and_cancelled_and_its_key_continues(jobs, kind):
    async with jobs.worker(**kind) as app:
        with app.begin() as session:
            (message,) = app.long.using(key="k").defer(session, "long")
            app.quick.using(key="k").defer(session, "next")
        _, attempt = await recorded(app)
        await app.store.request_cancel(all_workers("tasks"), message.id, actor="ann")
        await until(lambda: jobs.names() == ["long", "next"])
        (dead,) = await rows(app, State.DEAD)
        assert effects(app) == 0
        notes = await until(lambda: app.store.failures(notes_id(message.id)))

    assert (attempt.message_id, attempt.handler, attempt.key) == (message.id, "long", "k")
    assert (attempt.attempt, attempt.progress) == (1, "<b>row 7</b>")
    assert re.match(r"cancelled by ann, while at .*running_tasks.py:\d+ \(long", notes[0].error)
    assert (dead.error, dead.blocks) == ("cancelled by ann", False)
    assert replacement.replacement_reason() is None


async def test_the_last_heartbeat_has_the_counts_and_the_last_attempts(jobs):
    async with jobs.worker(retry=RetryPolicy(max_attempts=1)) as app:
        jobs.error = KeyError("secret")
        jobs.release.set()
        failed = defer(app, app.long, "long")
        done = defer(app, app.quick, "quick")
        await drained(app)
        app.stop.set()
        await app.running
        (worker,) = await app.store.workers()

    long, quick = worker.handlers
    assert (worker.state, worker.running) == ("stopped", ())
    assert (long.handler, long.failed, long.last_error) == ("long", 1, "KeyError")
    assert (long.last_failed_id, long.last_success_at) == (failed, None)
    assert (quick.succeeded, quick.failed, quick.last_success_at is None) == (1, 0, False)
    outcomes = {attempt.fingerprint: attempt.outcome for attempt in worker.finished}
    assert outcomes == {fingerprint(failed): "failed", fingerprint(done): "succeeded"}


@pytest.mark.soak_except("sqlite", ("postgresql", "transaction"), "succeeds-transaction")
@pytest.mark.parametrize("transaction", [False, True], ids=["call", "transaction"])
@pytest.mark.parametrize("fails", [False, True], ids=["succeeds", "fails"])
async def test_a_long_call_holds_only_its_key_during_a_deploy(jobs, transaction, fails):
    if transaction and jobs.store_url.startswith("sqlite"):
        pytest.skip("the handler has SQLite's only write lock")
    options = {"transaction": transaction, "retry": RetryPolicy(max_attempts=1)}
    async with jobs.worker(**options) as old:
        defer(old, old.long, "long", key="long")
        defer(old, old.quick, "next", key="long")
        await recorded(old)
        old.stop.set()
        async with jobs.worker(**options) as new:
            for key in SAME_LANE:
                defer(new, new.quick, key, key=key)
            await until(lambda: len(jobs.log) == 4)
            (waiting,) = await rows(new, State.WAITING)
            assert running_in(waiting)
            assert (await Operations(new).status()).problems == ()
            assert sorted(jobs.log) == sorted([("long", 0), *((key, 1) for key in SAME_LANE)])
            jobs.error = KeyError() if fails else None
            jobs.release.set()
            await old.running
            await drained(new)
            dead = await rows(new, State.DEAD)
            assert effects(new) == int(transaction and not fails)

    assert [entry.attempts for entry in dead] == ([1] if fails else [])
    assert set(jobs.log[4:]) == {("next", 1), *([] if fails or transaction else [("follow-up", 1)])}


@pytest.mark.soak
async def test_a_call_whose_handover_was_lost_commits_no_follow_up(tmp_path, monkeypatch):
    jobs = Jobs(f"sqlite:///{tmp_path}/shop.db")
    check = SqlStore.still_handed_over

    def as_other_worker(store, handover):
        return check(store, HandOver(handover.entry, "another"))

    monkeypatch.setattr(SqlStore, "still_handed_over", as_other_worker)
    async with jobs.worker() as old:
        defer(old, old.long, "long", key="long")
        await recorded(old)
        old.stop.set()
        async with jobs.worker() as new:
            defer(new, new.quick, "quick", key=SAME_LANE[0])
            await until(lambda: len(jobs.log) == 2)
            jobs.release.set()
            await old.running
            await drained(new)

    assert jobs.log == [("long", 0), ("quick", 1), ("long", 1), ("follow-up", 1)]


@pytest.mark.soak_except("sqlite")
async def test_a_call_that_was_handed_over_outlasts_its_lease(jobs):
    async with jobs.worker(is_async=True) as old:
        defer(old, old.long, "long", key="long")
        defer(old, old.quick, "next", key="long")
        await recorded(old)
        old.stop.set()
        async with jobs.worker(is_async=True) as new:
            await asyncio.sleep(3 * LEASE)
            assert jobs.log == [("long", 0)]
            jobs.release.set()
            await drained(new)

    assert jobs.log == [("long", 0), ("next", 1)]


async def test_other_keys_leave_a_worker_whose_slots_are_all_taken(jobs):
    async with jobs.worker(concurrency=1) as busy:
        defer(busy, busy.long, "long", key="long")
        await recorded(busy)
        async with jobs.worker() as idle:
            defer(idle, idle.quick, "other", key=SAME_LANE[0])
            await until(lambda: jobs.log == [("long", 0), ("other", 1)])


async def test_interrupted_stops_count_no_crash(tmp_path):
    jobs = Jobs(f"sqlite:///{tmp_path}/shop.db")
    for deploy in range(4):
        jobs.release.clear()
        async with jobs.worker(is_async=True, starts=2) as app:
            if deploy == 0:
                defer(app, app.long, "long")
            await until(lambda: len(jobs.log) == deploy + 1)  # noqa: B023
            app.stop.set()
            app.running.cancel()
            await asyncio.wait([app.running])
        with closing(sqlite3.connect(tmp_path / "shop.db")) as connection, connection:
            # As if the process had been killed before it gave up its lanes.
            connection.execute("update postroom_lane set owner = 'killed', epoch = epoch + 1")
            connection.execute(
                "update postroom_outbox set state = 'ready', due_at = null, blocks = 0"
            )

    assert jobs.names() == ["long"] * 4


async def test_a_worker_without_the_task_gives_way_to_one_that_has_it(tmp_path):
    jobs = Jobs(f"sqlite:///{tmp_path}/shop.db")
    async with jobs.worker(has_quick=False), jobs.worker() as new:

        async def are_both_recorded():
            return len(await new.store.workers()) == 2

        await until(are_both_recorded)
        for number in range(40):
            defer(new, new.quick, str(number))
        await until(lambda: len(jobs.log) == 40)

    assert {number for _, number in jobs.log} == {1}


@pytest.mark.parametrize("timeout", [None, 0.1])
@pytest.mark.parametrize("transaction", [False, True], ids=["call", "transaction"])
async def test_a_thread_that_ignores_its_time_limit_has_its_process_replaced(
    tmp_path, monkeypatch, transaction, timeout
):
    monkeypatch.setattr(stopping, "_RETURN_WITHIN", 0.1)
    jobs = Jobs(f"sqlite:///{tmp_path}/shop.db")
    task = {"timeout": timeout, "time_limit": 0.2, "retry": RetryPolicy(max_attempts=1)}
    async with jobs.worker(transaction=transaction, task=task) as app:
        monkeypatch.setattr(stopping, "request_replacement", lambda *_, **__: app.stop.set())
        defer(app, app.long, "long", obeys=False)
        await asyncio.wait_for(app.running, 30)
        (dead,) = await rows(app, State.DEAD)

    limit = "timeout of 0.1 s" if timeout and transaction else "time limit of 0.2 s"
    assert dead.error.startswith(f"handler long exceeded its {limit}")
    assert dead.attempts == 1


async def test_a_commit_hook_that_hangs_is_ended_and_its_call_is_not_repeated(jobs, monkeypatch):
    monkeypatch.setattr(stopping, "_RETURN_WITHIN", 0.1)
    reasons = []
    monkeypatch.setattr(stopping, "request_replacement", lambda why, **_: reasons.append(why))

    def hang_after_commit(context):
        event.listen(context.connection, "after_commit", lambda _: jobs.release.wait())
        return True

    monkeypatch.setattr(jobs, "_step", hang_after_commit)
    task = {"time_limit": 0.5, "retry": RetryPolicy(max_attempts=1)}
    async with jobs.worker(transaction=True, task=task) as app:
        defer(app, app.long, "long", key="a")
        defer(app, app.quick, "next", key="a")
        await until(lambda: reasons and "next" in jobs.names())
        await drained(app)

        assert (effects(app), await rows(app, State.DEAD)) == (1, [])
    assert jobs.names() == ["long", "next"]


@pytest.mark.parametrize("offload", [asyncio.to_thread, run_in_threadpool])
async def test_a_time_limit_ends_a_thread_of_a_web_servers_pool(tmp_path, monkeypatch, offload):
    monkeypatch.setattr(stopping, "_RETURN_WITHIN", 0.1)
    monkeypatch.setattr(stopping, "request_replacement", lambda *_, **__: stop.set())
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", settings=Settings(broker="memory:"))
    stop, has_ended = asyncio.Event(), threading.Event()

    def poll(seconds):
        try:
            for _ in range(3000):
                time.sleep(seconds)
        except HandlerEnded:
            has_ended.set()

    @app.task(transaction=False, time_limit=0.2, retry=RetryPolicy(max_attempts=1))
    async def sync(seconds: float):
        await offload(poll, seconds)

    async with app:
        await app.store.migrate()
        defer(app, sync, 0.01)
        await asyncio.wait_for(app.run_consumer(app.consumers[0], stop), 20)

    await until(has_ended.is_set)


@pytest.mark.parametrize("limit", ["time_limit", "timeout"])
async def test_hung_calls_do_not_fill_the_default_executor(tmp_path, monkeypatch, limit):
    monkeypatch.setattr(stopping, "_RETURN_WITHIN", 0.1)
    monkeypatch.setattr(stopping, "request_replacement", Mock())
    monkeypatch.setattr(calls, "_POOL_THREAD_WAIT", 0)
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(2))
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", settings=Settings(broker="memory:"))
    stop, release = asyncio.Event(), threading.Event()

    @app.task(transaction=False, retry=RetryPolicy(max_attempts=1), **{limit: 0.5})
    async def hang(seconds: int):
        await asyncio.to_thread(release.wait, seconds)

    async def are_dead():
        return len(await rows(app, State.DEAD)) == 2

    async with app:
        await app.store.migrate()
        for _ in range(2):
            defer(app, hang, 120)
        worker = asyncio.create_task(app.run_consumer(app.consumers[0], stop))
        try:
            await until(are_dead)
            assert await asyncio.wait_for(asyncio.to_thread(str, 7), 20) == "7"
        finally:
            release.set()
            stop.set()
            await worker


def test_a_failed_cleanup_of_djangos_connections_keeps_a_threads_result(monkeypatch):
    cleanup = Mock(side_effect=OSError)
    monkeypatch.setattr(tracked_threads, "_release_django_connections", cleanup)
    monkeypatch.setattr(tracked_threads, "current_check", object)
    importlib.import_module("django.db")

    with tracked_threads.TrackingExecutor() as executor:
        assert executor.submit(str, 7).result() == "7"
    cleanup.assert_called_once()


async def in_group(coroutine):
    async with asyncio.TaskGroup() as group:
        group.create_task(asyncio.wait_for(coroutine, 60))


async def in_generator(coroutine):
    async def results():
        yield await coroutine

    return [result async for result in results()]


@pytest.mark.soak_cases("gather", "in_group", "in_generator")
@pytest.mark.parametrize(
    "wrap", [lambda coroutine: coroutine, asyncio.gather, in_group, in_generator]
)
async def test_a_time_limit_kills_the_subprocess_of_a_coroutine(tmp_path, monkeypatch, wrap):
    monkeypatch.setattr(stopping, "_RETURN_WITHIN", 0.1)
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", settings=Settings(broker="memory:"))
    children = []

    @app.task(transaction=False, time_limit=0.5, retry=RetryPolicy(max_attempts=1))
    async def convert(seconds: str):
        children.append(await asyncio.create_subprocess_exec("sleep", seconds))
        await wrap(children[0].wait())

    async with app:
        await app.store.migrate()
        defer(app, convert, "60")
        stop = asyncio.Event()
        worker = asyncio.create_task(app.run_consumer(app.consumers[0], stop))
        await until(lambda: children and children[0].returncode is not None)
        stop.set()
        await worker

    assert children[0].returncode == -signal.SIGKILL


async def test_a_handler_that_obeys_its_time_limit_keeps_its_process(tmp_path):
    jobs = Jobs(f"sqlite:///{tmp_path}/shop.db")
    async with jobs.worker(time_limit=0.1, retry=RetryPolicy(max_attempts=1)) as app:
        defer(app, app.long, "long")
        (dead,) = await until(lambda: rows(app, State.DEAD))

    assert dead.error.startswith("handler long exceeded its time limit of 0.1 s")
    assert replacement.replacement_reason() is None


async def test_a_coroutine_that_blocks_the_loop_beyond_the_lease_succeeds():
    store = MemoryStore()
    app = Postroom(Settings(broker="memory:"), store=store)
    consumer = app.consumer("tasks", broker=None, begin=store.begin, lease=timedelta(seconds=1))
    mails = []

    @app.task(consumer=consumer, transaction=False)
    async def mail():
        mails.append("begun")
        time.sleep(1.6)  # noqa: ASYNC251
        await asyncio.sleep(0.05)
        mails.append("sent")

    stop = asyncio.Event()
    async with app:
        with store.begin() as transaction:
            mail.defer(transaction)
        working = asyncio.create_task(app.run_consumer(consumer, stop))
        await drained(app)
        stop.set()
        await working

    assert mails == ["begun", "sent"]


@pytest.mark.soak
async def test_heartbeats_that_time_out_beside_a_long_call_name_the_pooler(
    jobs, monkeypatch, caplog
):
    beats = AsyncMock(side_effect=TimeoutError)
    async with jobs.worker() as app:
        defer(app, app.long, "long")
        await recorded(app)
        monkeypatch.setattr(type(app.store), "record_worker", beats)
        await until(lambda: beats.await_count > 4)

    assert caplog.text.count("fill a pooler's connections") == (app.store.name != "sqlite")


@pytest.mark.soak_except("postgresql")
@pytest.mark.parametrize("skew", [-600, 0, 600])
async def test_a_delay_from_a_wrong_clock_is_reported_once(jobs, monkeypatch, caplog, skew):
    clock = Mock(time_ns=lambda: time.time_ns() + skew * 10**9)
    monkeypatch.setattr(sys.modules["postroom.message"], "time", clock)
    async with jobs.worker() as app:
        with app.begin() as session:
            for name in "ab":
                app.quick.using(delay=0.01).defer(session, name)
        await until(lambda: len(jobs.log) == 2)

    assert caplog.text.count("caller's clock") == (skew != 0 and app.store.name != "sqlite")


async def test_a_heartbeat_that_waited_for_sqlites_lock_hides_no_running_attempt(tmp_path):
    jobs = Jobs(f"sqlite:///{tmp_path}/shop.db")
    async with jobs.worker() as app:
        defer(app, app.long, "long")
        worker, attempt = await recorded(app)
        await SqlStore.record_worker(app.store, replace(worker, running=()), forget=())
        (worker,) = await app.store.workers()

    assert [running.message_id for running in worker.running] == [attempt.message_id]


async def test_a_replacement_waits_for_a_long_neighbour_while_the_hung_key_continues(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(stopping, "_RETURN_WITHIN", 0.1)
    jobs = Jobs(f"sqlite:///{tmp_path}/shop.db")
    async with jobs.worker() as app:
        defer(app, app.long, "neighbour")
        await recorded(app)
        hung = defer(app, app.long, "hung", key="k", obeys=False)
        defer(app, app.quick, "next", key="k")
        await until(lambda: "hung" in jobs.names())
        result = await Operations(app).cancel(hung, actor="ann")
        await until(lambda: "next" in jobs.names())
        before = replacement.replacement_reason()
        jobs.release.set()
        await until(replacement.replacement_reason)
        await drained(app)

    assert (result.outcome, before) == ("cancelled", None)
    assert jobs.names() == ["neighbour", "hung", "next", "follow-up"]


@pytest.mark.soak
async def test_threads_that_hang_after_their_timeout_leave_the_pool(jobs):
    options = {"transaction": True, "timeout": 0.1, "retry": RetryPolicy(max_attempts=1)}
    async with jobs.worker(lease=60, **options) as app:
        for number in range(18):
            defer(app, app.long, f"hung-{number}", obeys=False)
        await drained(app)
        defer(app, app.quick, "quick")
        await until(lambda: "quick" in jobs.names())


@pytest.mark.soak
async def test_a_row_that_commits_late_waits_for_the_call_that_was_handed_over(jobs):
    if jobs.store_url.startswith("sqlite"):
        pytest.skip("its transactions commit in order")
    async with jobs.worker() as old:
        with old.begin() as late:
            old.quick.using(key="k").defer(late.connection(), "late")
            await asyncio.to_thread(defer, old, old.long, "long", key="k")
            await recorded(old)
            old.stop.set()
            await until(lambda: rows(old, State.WAITING))
        async with jobs.worker() as new:
            await until(lambda: has_waiting(new, 2))
            assert jobs.names() == ["long"]
            jobs.release.set()
            await drained(new)

    assert sorted(jobs.names()) == ["follow-up", "late", "long"]


async def has_waiting(app, count):
    return len(await rows(app, State.WAITING)) == count


async def test_the_hung_message_of_a_batch_is_found_and_charged(tmp_path):
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker="memory:")
    retry = RetryPolicy(max_attempts=1)
    consumer = app.consumer("index", broker=None, batch=8, retry=retry, time_limit=0.2, poll=0.05)
    sizes = []

    @consumer.on_batch("page")
    def index(pages, batch):
        sizes.append(len(pages))
        while any(page.id == "1" for page in pages):
            batch.report_progress("page 1")
            batch.raise_if_cancelled()
            time.sleep(0.01)

    stop = asyncio.Event()
    async with app:
        await app.store.migrate()
        pages = [Message(id=str(number), type="page", payload=b"") for number in range(3)]
        await app.store.redeliver("index", [Kept("index", page) for page in pages], actor="ann")
        working = asyncio.create_task(app.run_consumer(consumer, stop))
        await drained(app)
        stop.set()
        await working
        (dead,) = await rows(app, State.DEAD)

    assert (dead.message.id, dead.attempts, sizes) == ("1", 1, [3, 1, 1, 1])


@pytest.mark.soak
async def test_a_replacement_waits_for_the_call_that_follows_the_hung_one(tmp_path, monkeypatch):
    monkeypatch.setattr(stopping, "_RETURN_WITHIN", 0.1)
    jobs = Jobs(f"sqlite:///{tmp_path}/shop.db")
    async with jobs.worker(lease=15) as app:
        hung = defer(app, app.long, "hung", key="k", obeys=False)
        defer(app, app.long, "next", key="k")
        await recorded(app)
        await Operations(app).cancel(hung, actor="ann")
        await until(lambda: "next" in jobs.names())
        checks = Mock(wraps=stopping.has_standby)  # called at each check for a replacement
        monkeypatch.setattr(stopping, "has_standby", checks)
        await until(lambda: checks.call_count >= 2 or replacement.replacement_reason())
        before = replacement.replacement_reason()
        jobs.release.set()
        await until(replacement.replacement_reason)

    assert before is None


async def test_a_handover_of_many_calls_takes_two_statements(jobs, monkeypatch):
    hand_over, transactions, lease = sql_workers.hand_over, [], timedelta(minutes=1)

    def counted(tx, *arguments, **options):
        transactions.append(Mock(wraps=tx, single_writer=tx.single_writer))
        return hand_over(transactions[0], *arguments, **options)

    monkeypatch.setattr(sql_workers, "hand_over", counted)
    async with jobs.app() as app:
        await app.store.migrate()
        for _ in range(5):
            defer(app, app.long, "long")
        granted = (
            await app.store.lease("w", routes={"inbox:tasks": True}, lease=lease, renewal=lease / 3)
        ).lanes
        lanes = {lane.number: lane for lane in granted}
        calls = [HandOver(row, "w", lanes[row.lane]) for row in await rows(app, State.READY)]

        assert len(await app.store.hand_over(calls, lease=lease)) == 5
        assert len(await rows(app, State.WAITING)) == 5

    assert (transactions[0].rows.call_count, transactions[0].change.call_count) == (1, 1)


@pytest.mark.soak
@pytest.mark.parametrize("is_async", [False, True])
async def test_a_hung_call_leaves_its_slot_to_a_new_thread(tmp_path, monkeypatch, is_async):
    monkeypatch.setattr(stopping, "_RETURN_WITHIN", 0.1)
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", settings=Settings(broker="memory:"))
    consumer = app.consumer("tasks", broker=None, concurrency=1, retry=RetryPolicy(max_attempts=1))
    started, release, stop = [], threading.Event(), asyncio.Event()

    def hang(name: str):
        started.append(name)
        release.wait(60)

    async def offload(context, name: str):
        await context.run_sync(hang, name)

    task = app.task(transaction=False, time_limit=1)(offload if is_async else hang)

    async def are_dead():
        return len(await rows(app, State.DEAD)) == 2

    async with app:
        await app.store.migrate()
        for name in "ab":
            defer(app, task, name)
        worker = asyncio.create_task(app.run_consumer(consumer, stop))
        await until(are_dead)
        release.set()
        stop.set()
        await worker

    assert sorted(started) == ["a", "b"]


def test_sqlites_requests_have_the_permissions_of_the_database(tmp_path):
    database = tmp_path / "shop.db"
    database.touch()
    database.chmod(0o660)

    WorkerFiles(database, "postroom_").request_cancel("worker", "id", "ann")

    (request,) = tmp_path.glob("*/*.cancel")
    assert [path.stat().st_mode & 0o777 for path in (request, request.parent)] == [0o660, 0o770]


async def test_a_limit_without_a_standby_waits_for_a_long_call(tmp_path):
    jobs = Jobs(f"sqlite:///{tmp_path}/shop.db")
    (count_attempt,) = WorkerLimits(messages=1).observers(None)
    async with jobs.worker() as app:
        defer(app, app.long, "long")
        await recorded(app)

        count_attempt(None)

        assert replacement.replacement_reason() is None
        jobs.release.set()
        assert "--max-messages" in await until(replacement.replacement_reason)


@pytest.mark.soak
async def test_a_hung_call_loses_the_locks_of_its_own_transaction(jobs, monkeypatch):
    monkeypatch.setattr(stopping, "_RETURN_WITHIN", 0.1)
    monkeypatch.setattr(stopping, "request_replacement", lambda *_, **__: None)

    def write(number):
        with app.begin() as session:
            session.execute(text("update effect set n = :n"), {"n": number})
            jobs.log.append(("written", number))
            if number == 1:
                jobs.release.wait(120)

    monkeypatch.setattr(jobs, "_step", lambda _: write(1))
    async with jobs.worker(time_limit=2, retry=RetryPolicy(max_attempts=1)) as app:
        with app.begin() as session:
            session.execute(text("insert into effect values (0)"))
        defer(app, app.long, "long")
        await until(lambda: rows(app, State.DEAD))

        await asyncio.wait_for(asyncio.to_thread(write, 2), 30)

    assert jobs.log[1:] == [("written", 1), ("written", 2)]


@pytest.mark.soak
async def test_a_quick_call_waits_for_only_one_round_of_hung_ones(tmp_path):
    jobs = Jobs(f"sqlite:///{tmp_path}/shop.db")
    async with jobs.worker(is_async=True, lease=15, task={"time_limit": 3}) as app:
        with app.begin() as session:
            for _ in range(40):
                app.long.defer(session, "hung")
        await until(lambda: jobs.log)
        defer(app, app.quick, "quick")
        await until(lambda: "quick" in jobs.names())

    assert jobs.names().index("quick") <= 8 + 4
