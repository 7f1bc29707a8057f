"""Handlers with transaction=False."""

import asyncio
import gc
import threading
import weakref
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import pytest

from postroom import Backoff, Consumer, IgnoreStale, ParkGaps, Postroom, Query, RetryAfter, events
from postroom.consumer.attempts.calls import Calls
from postroom.consumer.transactions.shared_steps import SharedStep
from postroom.errors import NoTransaction, SettingsError, StoreUnavailable
from postroom.inbox import Inbox
from postroom.message import Message
from postroom.operations import Operations
from postroom.policies.route import local_type
from postroom.settings import Settings
from postroom.stores.memory import MemoryStore
from postroom.testing.harness import Harness
from tests.connections.mysql import on_servers
from tests.consumer.conftest import SHORT, Invoiced, OrderPlaced, _message
from tests.consumer.mysql import KINDS, mysql_billing
from tests.consumer.postgresql import SERVERS, postgresql_billing
from tests.support.consuming import errors, invoices, record_calls
from tests.support.stored_messages import Gate, drained, orders, running, store
from tests.support.waiting import until


@pytest.fixture(params=SERVERS[:1])
async def server(request):
    async with postgresql_billing("async asyncpg", request.param) as billing:
        yield billing


def caller(billing, handler=None, **options):
    async def invoice(order, context):
        await context.put(Invoiced(order.customer, order.number))
        await billing.invoke(order, context)

    defaults = {
        "begin": billing._transactions()[0],
        "retry": SHORT,
        "probe": Backoff(initial=0.01, maximum=0.05),
        "observers": [billing.events.append],
    }
    consumer = Consumer("billing", store=billing.store, **defaults | options)
    consumer.on(OrderPlaced, transaction=False)(handler or invoice)
    return consumer


async def check_retry_and_duplicate(billing, *, awaited):
    calls = []

    def request(order, context):
        calls.append((order.number, context.idempotency_key("charge")))
        if len(calls) == 1:
            raise ConnectionRefusedError("the API is down")

    def charge(order, context):
        context.put(Invoiced(order.customer, order.number))
        request(order, context)

    async def charge_async(order, context):
        await context.put(Invoiced(order.customer, order.number))
        request(order, context)

    sent = await billing.publish(*orders(2, keys=1))
    async with running(billing, caller(billing, charge_async if awaited else charge, batch=4)):
        await until(lambda: billing.count(events.Committed) == 2)
        await billing.publish(*sent)
        await until(billing.done(4))
        await drained(billing)

    assert [number for number, _ in calls] == [0, 0, 1]
    assert calls[0] == calls[1]
    causes = [message.headers["causation-id"] for message in await invoices(billing)]
    assert causes == [message.id for message in sent]
    assert errors(billing) == ["ConnectionRefusedError: the API is down"]
    assert not billing.count(events.ConsumerPaused)


@pytest.mark.soak_except(
    "aiosqlite-True", "async session-False", "connection-True", "sqlite3-False"
)
@pytest.mark.parametrize("awaited", [False, True])
async def test_a_retry_has_the_same_key_and_a_duplicate_makes_no_call(billing, awaited):
    await check_retry_and_duplicate(billing, awaited=awaited)


@pytest.mark.parametrize("setup", on_servers(KINDS, ("pymysql",)))
async def test_on_mysql(setup):
    async with mysql_billing(*setup) as billing:
        await check_retry_and_duplicate(billing, awaited=True)


async def test_calls_hold_no_transaction(server):
    gate, open_now, most = Gate(server), [], []

    @asynccontextmanager
    async def begin():
        open_now.append(None)
        most.append(len(open_now))
        try:
            async with server.begin() as connection:
                yield connection
        finally:
            open_now.pop()

    store(server, orders(40, keys=40))
    async with running(server, caller(server, begin=begin, concurrency=40, broker=None)):
        await until(lambda: len(gate.started) == 40 and not open_now)
        gate.open()
        await drained(server)

    assert max(most) <= 5  # and one of them is a probe


async def test_a_stored_duplicate_makes_no_call(server):
    gate = Gate(server, -1)
    async with running(server, caller(server)):
        for _ in range(2):
            store(server, orders(1, keys=1), id="same")
            await drained(server)

    assert gate.started == [0]


@pytest.mark.parametrize("has_duplicate", [False, True])
async def test_a_shared_inbox_lookup_skips_only_the_duplicate(server, monkeypatch, has_duplicate):
    gate = Gate(server, -1)
    lookups = record_calls(monkeypatch, type(server.store), "count_marked")
    store(server, orders(12, keys=12))
    *_, last = await server.store.find(Query(), limit=12)
    if has_duplicate:
        async with server.begin() as connection:
            await Inbox(server.store, "billing").first_async(connection, last.message.id)

    async with running(server, caller(server, concurrency=1, broker=None)):
        await drained(server)

    assert len(gate.started) == len(set(gate.started)) == 12 - has_duplicate
    assert max(len(ids) for *_, ids in lookups) > 1


@pytest.mark.parametrize(("quick", "expected"), [(3600, 10), (0, 2)])
async def test_only_a_few_quick_calls_start_before_a_commit(server, monkeypatch, quick, expected):
    monkeypatch.setattr("postroom.consumer.attempts.calls._QUICK", quick)
    called, active, most_active, uncommitted = [], set(), [], []
    run = SharedStep.run

    async def held_back(*arguments, **options):
        await until(lambda: len(called) >= expected)
        return await run(*arguments, **options)

    async def call(order):
        called.append(order.number)
        active.add(order.number)
        uncommitted.append(len(called) - server.count(events.Committed))
        await asyncio.sleep(0)
        most_active.append(len(active))
        active.remove(order.number)

    monkeypatch.setattr(SharedStep, "run", held_back)
    store(server, orders(24, keys=24))
    async with running(server, caller(server, call, concurrency=2)):
        await drained(server)

    assert sorted(called) == list(range(24))
    assert (max(most_active), max(uncommitted)) == (2, expected)


async def test_a_database_error_after_the_call_does_not_repeat_it(server):
    gate = Gate(server)
    store(server, orders(2, keys=1))
    async with running(server, caller(server)):
        await until(lambda: gate.started)
        server.query("alter table postroom_inbox rename to unavailable")
        gate.open()
        await until(lambda: server.count(events.ConsumerPaused) > 2)
        server.query("alter table unavailable rename to postroom_inbox")
        await drained(server)

    assert gate.started == [0, 1]
    assert len(await invoices(server)) == 2


async def test_a_lost_reply_to_a_commit_without_an_inbox_row_costs_no_attempt(server):
    attempts, losses = [], []

    @asynccontextmanager
    async def begin():
        async with server.begin() as connection:
            yield connection
        if not losses and await invoices(server):
            losses.append(None)
            raise ConnectionResetError

    async def invoice(order, context):
        attempts.append(context.attempt)
        await context.put(Invoiced(order.customer, order.number))

    consumer = Consumer("billing", store=server.store, begin=begin, retry=SHORT)
    consumer.on(OrderPlaced, transaction=False, inbox=False)(invoice)
    store(server, orders(1, keys=1))
    async with running(server, consumer):
        await until(lambda: losses)
        await drained(server)

    assert attempts == [1, 1]


async def test_a_call_is_not_recorded_after_its_lane_has_moved(server):
    gate = Gate(server)
    store(server, orders(1, keys=1))
    async with running(server, caller(server, lease="1h")) as stop:
        await until(lambda: gate.started)
        server.query("update postroom_lane set epoch = epoch + 1, owner = 'peer'")
        gate.open()
        await until(lambda: errors(server))
        stop.set()

    assert "lost its lease" in errors(server)[0]
    assert not await invoices(server)
    assert server.query("select count(*) from postroom_inbox") == [(0,)]


async def test_a_shared_commit_records_no_call_after_the_lanes_have_moved(server, monkeypatch):
    commits = record_calls(monkeypatch, Calls, "_record_together")
    run = SharedStep.run
    waiting, moved = [], asyncio.Event()

    async def held_back(step, row, **options):
        waiting.append(row)
        await moved.wait()
        return await run(step, row, **options)

    async def call(order):
        pass  # a call with a put would commit alone

    monkeypatch.setattr(SharedStep, "run", held_back)
    store(server, orders(4, keys=4))
    async with running(server, caller(server, call, concurrency=4, lease="1h")) as stop:
        await until(lambda: len(waiting) == 4)
        server.query("update postroom_lane set epoch = epoch + 1, owner = 'peer'")
        moved.set()
        await until(lambda: errors(server) or server.count(events.Committed) == 4)
        stop.set()

    assert max(len(rows) for *_, rows in commits) > 1
    assert server.query("select count(*) from postroom_inbox") == [(0,)]
    assert "lost its lease" in errors(server)[0]


async def test_a_call_is_cancelled_when_the_lease_expires(server, monkeypatch):
    async def unreachable(*_args, **_options):
        raise StoreUnavailable("no route to the database")

    gate = Gate(server)
    store(server, orders(1, keys=1))
    async with running(server, caller(server, lease=0.5)):
        await until(lambda: gate.started)
        with monkeypatch.context() as patch:
            patch.setattr(server.store, "lease", unreachable)
            await until(lambda: errors(server))
        gate.open()
        await drained(server)

    assert {event.attempt for event in server.events if hasattr(event, "attempt")} == {1}
    assert len(await invoices(server)) == 1


@pytest.mark.slow
async def test_a_stopping_process_keeps_its_lease_until_its_call_ends(server):
    gate = Gate(server, 0)
    store(server, orders(2, keys=1))
    async with running(server, caller(server, lease=2, broker=None)) as stop:
        await until(lambda: gate.started)
        stop.set()
        async with running(server, caller(server, lease=2, broker=None)):
            store(server, [OrderPlaced("other", 7)])
            await until(lambda: 7 in gate.started and server.count(events.Renewed) > 10)
            assert gate.started == [0, 7]
            gate.open()
            await drained(server)

    assert gate.started == [0, 7, 1]


async def test_a_timeout_fails_a_coroutine_that_swallows_it(simple):
    async def hang(_order):
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()

    await simple.publish(*orders(1, keys=1))
    consumer = caller(simple, hang, timeout=0.01)
    await simple.consume(consumer, until=lambda: simple.count(events.DeadLettered))

    assert errors(simple) == ["handler hang exceeded its timeout of 0.01 s"] * 2


@pytest.mark.parametrize(("checks", "expected"), [(False, [0, 1]), (True, [0, 0, 1])])
async def test_a_key_waits_for_a_thread_that_exceeds_its_timeout(simple, checks, expected):
    release, ended = threading.Event(), []

    def slow(order, context):
        release.wait(60)
        ended.append(order.number)
        if checks and len(ended) == 1:
            context.raise_if_cancelled()

    await simple.publish(*orders(2, keys=1))
    async with running(simple, caller(simple, slow, timeout=0.01)):
        await until(lambda: any("cannot be stopped" in str(event) for event in simple.events))
        assert simple.count(events.Handling) == 1
        release.set()
        await until(lambda: simple.count(events.Committed) == 2)

    assert ended == expected


@pytest.mark.parametrize(("rule", "expected"), [(IgnoreStale(), [2]), (ParkGaps(), [1, 2])])
async def test_versions_are_checked_before_the_call(simple, rule, expected):
    gate = Gate(simple, -1)
    await simple.publish(*(replace(_message(OrderPlaced("ann", n)), version=n) for n in (2, 1)))
    async with running(simple, caller(simple, versions=rule)):
        await until(lambda: simple.done(2)() and not simple.stored())

    assert gate.started == expected


async def test_a_key_is_ordered_across_both_kinds_of_handler(simple):
    steps, contexts = [], []

    async def call(_order, context):
        await asyncio.sleep(0.02)
        contexts.append(context)
        steps.append("call")

    consumer = caller(simple, call)
    consumer.on(Invoiced)(lambda _event: steps.append("write"))

    @consumer.middleware
    def record(context):
        steps.append(hasattr(context, "connection"))
        yield

    await simple.publish(OrderPlaced("ann", 1), _message(Invoiced("ann", 1)))
    await simple.consume(consumer, until=lambda: simple.count(events.Committed) == 2)

    assert steps == [False, "call", True, "write"]
    with pytest.raises(NoTransaction):
        await contexts[0].put(Invoiced("ann", 2))


@pytest.mark.parametrize("offload", [None, asyncio.to_thread])
async def test_a_key_waits_for_the_thread_of_a_cancelled_coroutine(simple, offload):
    started, release, cancelled, ended = threading.Event(), threading.Event(), asyncio.Event(), []

    def slow():
        started.set()
        release.wait(60)
        ended.append("thread")

    async def call(order, context):
        if not started.is_set():  # on a busy machine, the timeout can precede the thread's start
            cancelled.clear()
            try:
                await (offload or context.run_sync)(slow)
            finally:
                cancelled.set()
        ended.append(order.number)

    await simple.publish(*orders(2, keys=1))
    async with running(simple, caller(simple, call, timeout=0.05)):
        await until(started.is_set)
        await cancelled.wait()
        await asyncio.sleep(0.1)  # time for a retry to start too early
        release.set()
        await until(lambda: len(ended) == 3)

    assert ended == ["thread", 0, 1]


async def test_the_wait_for_a_failed_coroutines_thread_ends_with_a_warning(simple, monkeypatch):
    monkeypatch.setattr("postroom.consumer.attempts.calls._POOL_THREAD_WAIT", 0.01)
    started, release, background = threading.Event(), threading.Event(), []

    def listen():
        started.set()
        release.wait(60)

    async def call(_order):
        if not background:
            background.append(asyncio.create_task(asyncio.to_thread(listen)))
            await until(started.is_set)
            raise ValueError

    await simple.publish(*orders(1, keys=1))
    await simple.consume(caller(simple, call), until=lambda: simple.count(events.Committed))
    release.set()
    await background[0]

    assert "continues beside its thread" in str(simple.events)


async def test_a_timeout_drops_queued_functions_but_not_the_cleanup(simple):
    release, steps = threading.Event(), []

    async def call(_order, context):
        if release.is_set():
            return
        try:
            blocking = context.run_sync(release.wait, 60)
            queued = context.run_sync(steps.append, "queued")
            await asyncio.gather(blocking, queued)
        finally:
            release.set()
            await context.run_sync(steps.append, "cleanup")

    await simple.publish(*orders(1, keys=1))
    consumer = caller(simple, call, timeout=0.05, concurrency=1)
    await simple.consume(consumer, until=lambda: errors(simple))

    assert steps == ["cleanup"]


async def test_run_sync_leaves_threads_for_sync_handlers(simple):
    release, started, released = threading.Event(), [], []

    def block():
        started.append(True)
        released.append(release.wait(10))

    async def call(_order, context):
        await asyncio.gather(context.run_sync(block), context.run_sync(block))

    consumer = caller(simple, call, concurrency=2)
    consumer.on(Invoiced, transaction=False)(lambda _invoice: release.set())
    await simple.publish(OrderPlaced("ann", 1))
    async with running(simple, consumer):
        await until(lambda: len(started) == 2)
        await simple.publish(_message(Invoiced("bob", 1)))
        await until(lambda: len(released) == 2)

    assert released == [True, True]


@pytest.mark.parametrize("mistake", ["put", "run_sync", "return", "group"])
async def test_a_forgotten_await_or_raise_is_no_success(simple, mistake):
    async def call(order, context):
        if mistake == "return":
            return RetryAfter(0.001, mistake)
        if mistake == "group":
            raise ExceptionGroup("", [RetryAfter(0.001), RetryAfter(0.002, mistake)])
        getattr(context, mistake)(order)
        return None

    await simple.publish(*orders(1, keys=1))
    await simple.consume(caller(simple, call), until=lambda: errors(simple))

    assert mistake in errors(simple)[0]
    assert not simple.count(events.Committed)


async def test_the_mode_broker_is_refused(simple):
    with pytest.raises(SettingsError, match="transaction=False needs stored messages"):
        caller(simple, mode="broker")


def mailer(tmp_path):
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker="memory:")
    sent = []

    @app.consumer("mail", broker=None, rate_limit="9/s").on(
        local_type("mail", "send"), transaction=False
    )
    def send(message, context):
        context.note("HTTP 202")
        sent.append(message.id)

    return app, sent, Message(type=local_type("mail", "send"), payload=b"{}")


async def test_a_note_is_in_the_timeline_and_is_no_failure(tmp_path):
    app, sent, message = mailer(tmp_path)
    async with app:
        await app.store.migrate()
        with app.begin() as session:
            app.put(session, message)
        async with app.running_consumer(app.consumers[0]):
            await until(lambda: sent)
    async with app:
        timeline = await Operations(app).timeline(message.id)
        assert not await app.store.failures(message.id)

    assert [step.text for step in timeline.steps] == ["HTTP 202", "handled"]


def test_the_harness_runs_the_handler(tmp_path):
    app, sent, message = mailer(tmp_path)
    with Harness(app) as outbox:
        with app.begin() as session:
            app.put(session, message)
        outbox.drain()

    assert sent == [message.id]


@pytest.mark.parametrize("transaction", [True, False])
async def test_a_finished_attempt_needs_no_garbage_collection(transaction):
    app = Postroom(Settings(broker="memory:"), store=(memory := MemoryStore()), observers=())
    consumer = app.consumer("tasks", broker=None, begin=memory.begin)
    markers = []

    @app.task(transaction=transaction)
    def work(context):
        context._scope.progress = threading.Event()
        markers.append(weakref.ref(context._scope.progress))

    gc.disable()
    try:
        async with app, app.running_consumer(consumer):
            for count in (1, 2):
                with memory.begin() as connection:
                    work.defer(connection)
                await until(lambda count=count: len(markers) == count)
            await until(lambda: markers[0]() is None)
    finally:
        gc.enable()
