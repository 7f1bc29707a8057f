"""Seeing and cancelling running attempts, and the changes that must leave them alone."""

import asyncio
import json
from dataclasses import replace
from datetime import timedelta

import pytest

from postroom import Message, Postroom, Query, RetryPolicy, Settings, State
from postroom.consumer.attempts import running, stats
from postroom.desk.desk import Desk
from postroom.errors import InvalidOperation, MessageNotFound
from postroom.operations import Operations, Selection, handlers
from postroom.operations.changes import cancel
from postroom.operations.changes.track import row_outcome
from postroom.operations.running import read_workers
from postroom.operations.sources import Sources
from postroom.store.reserved_ids import digest_of
from postroom.store.workers import HandOver, fingerprint
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from tests.observe.monitored import monitored, problems
from tests.support.operating import operating
from tests.support.running_tasks import (
    Jobs,
    defer,
    drained,
    effects,
    jobs,  # noqa: F401
    rows,
)
from tests.support.waiting import until
from tests.support.workers import ROUTE, attempt_at, finished, record, store_messages
from tests.tasks.conftest import store_url  # noqa: F401

M0 = fingerprint("m0")
MINUTE = timedelta(minutes=1)


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr(running, "LONG", 0.2)
    monkeypatch.setattr(cancel, "_POLL", 0.02)


# With real workers


async def test_a_task_that_holds_the_sqlite_write_lock(tmp_path):
    await see_protect_and_cancel(Jobs(f"sqlite:///{tmp_path}/shop.db"), transaction=True)


@pytest.mark.soak
@pytest.mark.parametrize("transaction", [False, True], ids=["call", "transaction"])
async def test_a_task_on_each_database(jobs, transaction):  # noqa: F811
    await see_protect_and_cancel(jobs, transaction=transaction)


async def see_protect_and_cancel(jobs, *, transaction):  # noqa: F811
    async with jobs.worker(transaction=transaction) as app, operating(app) as operations:
        with app.begin() as session:
            (long,) = app.long.using(key="k").defer(session, "long")
            (behind,) = app.quick.using(key="k").defer(session, "next")

        async def attempts():
            return (await operations.status()).attempts

        (attempt,) = await until(attempts)
        async with jobs.app() as declared:
            status = await Operations(declared).status(probe=True)
        own, later = [(await operations.timeline(task.id)).waits for task in (long, behind)]
        sources = Sources(operations._postroom)
        summaries = await handlers.handler_summaries(sources, await read_workers(sources))
        with pytest.raises(InvalidOperation, match="postroom cancel"):
            await operations.discard_waiting(Selection(ids=[long.id])).apply(actor="ann")
        with pytest.raises(InvalidOperation, match="postroom cancel"):
            await operations.erase("k", unsent="discard").apply(actor="ann")
        result = await operations.cancel(long.id.upper(), actor="ann")
        assert result.outcome == "cancelled"
        (dead,) = await operations.message(long.id)
        await until(lambda: jobs.names() == ["long", "next"])
        audit = await operations.audit()
        assert effects(app) == 0

    assert (attempt.message_id, attempt.handler, attempt.consumer) == (long.id, "long", "tasks")
    assert (attempt.progress, status.problems) == ("<b>row 7</b>", ())
    assert [(wait.code, wait.repairs[0].action) for wait in own] == [("running", "cancel")]
    assert [(wait.code, wait.head_id) for wait in later] == [("behind", long.id)]
    assert [summary.backlog for summary in summaries] == [1, 1]
    assert (result.warnings, dead.state, dead.error) == ((), State.DEAD, "cancelled by ann")
    assert [(entry.action, entry.actor) for entry in audit] == [
        ("cancel_result", "ann"),
        ("cancel", "ann"),
    ]
    assert json.loads(audit[0].detail) == {
        "consumer": "tasks",
        "ids": [long.id],
        "outcome": "cancelled",
    }


@pytest.mark.soak
async def test_a_task_that_has_just_started_is_waited_for(tmp_path, monkeypatch):
    monkeypatch.setattr(running, "LONG", 0.8)
    work = Jobs(f"sqlite:///{tmp_path}/shop.db")
    async with work.worker() as app, operating(app) as operations:
        message_id = defer(app, app.long, "long")
        await until(lambda: work.log)

        assert (await operations.cancel(message_id, actor="ann")).outcome == "cancelled"


@pytest.mark.soak
@pytest.mark.parametrize(("error", "outcome"), [(None, "succeeded"), (KeyError(), "cancelled")])
async def test_a_thread_that_ends_by_itself_after_the_request(tmp_path, error, outcome):
    work = Jobs(f"sqlite:///{tmp_path}/shop.db")
    async with work.worker() as app, operating(app) as operations:
        message_id = defer(app, app.long, "long", obeys=False)

        async def is_stopping():
            result = await operations.cancel(message_id, actor="ann", timeout=timedelta(0))
            return result.outcome == "stopping"

        await until(lambda: work.log)
        await until(is_stopping)
        work.error = error
        asyncio.get_running_loop().call_later(0.3, work.release.set)

        assert (await operations.cancel(message_id, actor="ann")).outcome == outcome


async def test_the_timeline_names_a_task_that_succeeded(tmp_path, monkeypatch):
    monkeypatch.setattr(stats, "_NOTED", 0.2)
    work = Jobs(f"sqlite:///{tmp_path}/shop.db")
    async with work.worker(retry=RetryPolicy(max_attempts=1)) as app:
        long, quick = defer(app, app.long, "long"), defer(app, app.quick, "quick")
        await until(lambda: len(work.log) == 2)
        await asyncio.sleep(0.3)
        work.release.set()
        await drained(app)
    async with operating(app) as operations:

        async def outcomes():
            return [(await operations.timeline(task)).consumers[0] for task in (long, quick)]

        remembered = await outcomes()
        store = operations._postroom.store
        (worker,) = await store.workers()
        await store.record_worker(replace(worker, finished=()), forget=())
        noted, forgotten = await outcomes()

    assert [outcome.handler for outcome in remembered] == ["long", app.quick.name]
    assert remembered[0].seconds >= 0.3
    assert (noted.handler, noted.seconds) == ("long", pytest.approx(remembered[0].seconds, abs=0.1))
    assert (forgotten.text, forgotten.detail) == ("handled", "")


# With recorded heartbeats


@pytest.fixture
def clock():
    return ManualClock()


@pytest.fixture
async def app(clock, monkeypatch):
    monkeypatch.setattr(cancel, "_LISTED_WITHIN", 0.05)
    store = MemoryStore(clock=clock)
    async with Postroom(Settings(broker="memory:"), store=store, observers=()) as app:
        await store.lease("w", routes={ROUTE: True}, lease=1000 * MINUTE, renewal=MINUTE)
        yield app


def messages(*keys):
    return [Message(id=f"m{n}", type="t", key=key, payload=b"") for n, key in enumerate(keys)]


async def start(app, *keys, **fields):
    """Store a message for each key, and list the first as running."""
    first, *_ = await store_messages(app.store, messages(*keys))
    attempt = attempt_at(await app.store.now(), first, **fields)
    await record(app.store, attempt)
    return attempt


async def hand_over(app):
    lanes = (
        await app.store.lease("w", routes={ROUTE: True}, lease=1000 * MINUTE, renewal=MINUTE)
    ).lanes
    (entry,) = await app.store.find(Query(ids=["m0"]), limit=1)
    lane = next(lane for lane in lanes if lane.number == entry.lane)
    assert await app.store.hand_over([HandOver(entry, "w", lane)], lease=MINUTE)


@pytest.mark.parametrize(
    ("limit", "minutes", "is_hung"),
    [(None, 1, False), (None, 16, True), (30, 1, True), (7200, 100, False), (7200, 121, True)],
)
async def test_only_an_attempt_past_its_limit_is_a_problem(app, clock, limit, minutes, is_hung):
    attempt = await start(app, "k", "k", limit=limit)
    clock.advance(minutes * MINUTE)
    await record(app.store, attempt)

    async with monitored(app) as endpoint:
        reported = problems(await endpoint.metrics())
    status = await Operations(app).status()

    assert reported == ({"handler_slow,consumer=tasks,task=export"} if is_hung else set())
    assert all(text.endswith(": postroom cancel --from tasks m0)") for text in status.problems)
    assert status.at - status.consumers[0].oldest_at < MINUTE


@pytest.mark.parametrize(("keys", "minutes_before"), [(("k", "other"), 0), (("k", "k"), 16)])
async def test_a_long_attempt_hides_no_backlog(app, clock, keys, minutes_before):
    first, _ = await store_messages(app.store, messages(*keys))
    clock.advance(minutes_before * MINUTE)
    attempt = attempt_at(clock.now(), first, limit=7200)
    clock.advance((17 - minutes_before) * MINUTE)
    await record(app.store, attempt)

    status = await Operations(app).status()

    assert [finding.code for finding in status.findings] == ["consumer_behind"]


async def test_a_message_that_was_handed_over_is_running_everywhere(app):
    await start(app, "k", "k")
    await hand_over(app)
    operations = Operations(app)

    status = await operations.status()
    (inbox,) = status.consumers
    (row,) = await operations.message("m0")
    timeline = await operations.timeline("m0")
    (behind,) = (await operations.timeline("m1")).waits

    assert (status.problems, status.blocked_keys, inbox.blocked_keys) == ((), 0, 0)
    assert (inbox.counts[State.READY], inbox.counts[State.WAITING], inbox.errors) == (2, 0, ())
    assert await operations.blocked_keys() == []
    assert row_outcome(row) == "pending"
    assert [wait.code for wait in timeline.waits] == ["running"]
    assert timeline.consumers[0].state == "running"
    assert behind.text.startswith("it waits behind m0 of the same key, which has been running")


async def test_a_handed_over_message_of_a_lost_worker_can_be_discarded(app, clock):
    await start(app, "k")
    await hand_over(app)
    clock.advance(5 * MINUTE)
    operations = Operations(app)

    (wait,) = (await operations.timeline("m0")).waits
    erasure = await operations.erase("k", unsent="discard").preview()
    result = await operations.discard_waiting(Selection(ids=["m0"])).apply(actor="ann")

    assert wait.text == "its attempt has not ended; it will run again"
    assert "running" not in [notice.code for notice in erasure.warnings]
    assert result.count == 1


@pytest.mark.parametrize("is_handed_over", [False, True])
async def test_no_change_touches_a_running_message(app, is_handed_over):
    await start(app, "k", "other")
    if is_handed_over:
        await hand_over(app)
    operations, everything = Operations(app), Selection(consumer="tasks")
    before = await operations.message("m0")

    for change in (operations.discard_waiting, operations.retry_waiting):
        with pytest.raises(InvalidOperation, match="m0 is running, which only `postroom cancel`"):
            await change(Selection(ids=["m0"])).preview()
    with pytest.raises(InvalidOperation, match="postroom cancel"):
        await Desk(app.store).discard(Query(states=[State.READY, State.WAITING], route=ROUTE))
    preview = await operations.preview("discard_waiting", everything)
    retried = await operations.retry_waiting(everything).apply(actor="ann")
    discarded = await operations.discard_waiting(everything).apply(actor="ann")
    erased = await operations.erase("k", unsent="keep").apply(actor="ann")

    assert ([message.id for message in preview.messages], preview.total) == (["m1"], 1)
    assert (retried.count, discarded.count, erased.complete) == (0, 1, False)
    assert [notice.code for notice in discarded.warnings] == ["running_skipped", "in_flight"]
    assert await operations.message("m0") == before


async def test_a_message_that_starts_after_the_preview_is_skipped(app):
    (message,) = await store_messages(app.store, messages("k"))
    operations, everything = Operations(app), Selection(consumer="tasks")
    preview = await operations.preview("discard_waiting", everything)
    change = operations.discard_waiting(everything)
    assert (await change.preview()).count == 1
    await record(app.store, attempt_at(await app.store.now(), message))

    applied = await operations.apply(preview.token, actor="ann")

    assert (applied.changed, applied.skipped) == (0, 1)
    assert "postroom cancel" in applied.warnings[0].message
    assert (await change.apply(actor="ann")).count == 0


async def test_a_delivery_from_a_broker_has_a_timeline_and_stops_an_erasure(app):
    await record(app.store, attempt_at(await app.store.now(), *messages("k")))
    operations = Operations(app)

    timeline = await operations.timeline("m0")

    assert (timeline.entries, [wait.code for wait in timeline.waits]) == ((), ["running"])
    assert not (await operations.erase("k").preview()).complete
    with pytest.raises(InvalidOperation, match="1 running message"):
        await operations.erase("k").apply(actor="ann")


async def test_a_consumer_with_its_own_database(app, clock):
    own = MemoryStore(clock=clock)
    consumer = replace(app.consumer("tasks", broker=None, begin=own.begin), store=own)
    await record(own, attempt_at(clock.now(), *messages("k")))
    operations = Operations(app)

    status = await operations.status(consumer)
    (wait,) = (await operations.timeline("m0", consumer)).waits
    result = await operations.cancel("m0", actor="ann", timeout=timedelta(0), consumers=[consumer])

    assert [attempt.message_id for attempt in status.attempts] == ["m0"]
    assert (wait.repairs[0].database_of, result.outcome) == ("tasks", "requested")
    assert [entry.action for entry in await own.audit(limit=9)] == ["cancel"]


@pytest.mark.parametrize("outcome", ["succeeded", "lost"])
async def test_cancel_says_what_happened_first(app, clock, outcome):
    attempt = await start(app, "k")
    earlier = finished(attempt, "failed", clock.now() - MINUTE)
    await record(app.store, attempt, finished=[earlier])
    cancelling = asyncio.create_task(Operations(app).cancel("m0", actor="ann"))
    await until(lambda: app.store.audit(limit=1))
    clock.advance(2 * MINUTE)
    if outcome != "lost":
        await record(app.store, finished=[earlier, finished(attempt, outcome, clock.now())])

    result = await cancelling

    assert result.outcome == outcome
    said = "is recorded, but a worker" if outcome == "lost" else "was not cancelled, because"
    assert f"export (m0) {said} " in result.text


@pytest.mark.parametrize("outcomes", [[], ["failed"], ["interrupted"]])
async def test_an_unconfirmed_end_without_success_is_no_result(app, clock, outcomes):
    attempt = await start(app, "k")
    waiting = Operations(app).cancel("m0", actor="ann", timeout=timedelta(seconds=0.2))
    cancelling = asyncio.create_task(waiting)
    await until(lambda: app.store.audit(limit=1))
    await record(app.store, finished=[finished(attempt, each, clock.now()) for each in outcomes])

    assert (await cancelling).outcome == "requested"


async def test_cancel_changes_nothing_unless_the_message_runs_or_waits(app):
    await start(app, "k", "k", "other", "dead")
    await Desk(app.store).discard(Query(ids=["m3"], states=[State.READY], route=ROUTE))
    operations = Operations(app)
    before = await operations.audit()

    gone = await operations.cancel("m3", actor="ann")
    for unknown in ("m9", "\0"):
        with pytest.raises(MessageNotFound):
            await operations.cancel(unknown, actor="ann")
    with pytest.raises(MessageNotFound, match="no record"):
        await operations.cancel("m0", actor="ann", consumer="billing")
    with pytest.raises(InvalidOperation, match="actor is empty"):
        await operations.cancel("m0", actor=" ")

    assert gone.outcome == "not_running"
    assert gone.text.endswith("consumer tasks has already discarded it")
    assert await operations.audit() == before


@pytest.mark.parametrize(
    ("heartbeat", "outcome"),
    [
        ({"cancellations": digest_of([])}, "requested"),
        ({"cancellations": digest_of([M0]), "cancelling": [M0]}, "stopping"),
        ({"cancellations": digest_of([M0])}, "cancelled"),
        ({"state": "lost"}, "lost"),
        ({"state": "stopped"}, "cancelled"),
    ],
)
async def test_a_waiting_message_is_cancelled_once_no_worker_can_commit_it(app, heartbeat, outcome):
    await start(app, "k")
    await record(app.store, **heartbeat)

    result = await Operations(app).cancel("m0", actor="ann", timeout=timedelta(0))

    assert result.outcome == outcome
    assert await app.store.cancellations("tasks") == {M0: "ann"}


async def test_cancel_does_not_choose_between_consumers(app):
    attempt = await start(app, "k")
    await record(app.store, attempt, name="other", consumer="billing")
    operations = Operations(app)

    with pytest.raises(InvalidOperation, match="billing, tasks"):
        await operations.cancel("m0", actor="ann")
    result = await operations.cancel("m0", actor="ann", consumer="billing", timeout=timedelta(0))

    assert result.attempt.worker == "other"
    assert await app.store.cancellations("tasks") == {}


async def test_the_backlog_by_type_is_bounded(app, monkeypatch):
    await start(app, "a", "b", "c")
    monkeypatch.setattr(handlers, "MAX_COUNTED", 2)
    sources = Sources(app)

    (summary,) = await handlers.handler_summaries(sources, await read_workers(sources))

    assert (summary.backlog, summary.is_backlog_complete) == (2, False)


async def test_the_backlog_by_type_counts_each_state(jobs):  # noqa: F811
    async with jobs.app() as app:
        await app.store.migrate()
        for task in (app.long, app.long, app.long, app.quick):
            defer(app, task, "name", key="k")
        lanes = (
            await app.store.lease("w", routes={ROUTE: True}, lease=MINUTE, renewal=MINUTE)
        ).lanes
        head, held, *_ = await rows(app)
        lane = next(lane for lane in lanes if lane.number == head.lane)
        await app.store.hand_over([HandOver(head, "w", lane)], lease=MINUTE)
        assert await app.store.hold(lanes, [held]) == 1

        summaries = await handlers.handler_summaries(Sources(app), [])

    assert [summary.backlog for summary in summaries] == [3, 1]
