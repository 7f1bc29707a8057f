"""Error rules, expiry, transactions and schedules of single tasks, and testing them."""

import asyncio
import gc
import json
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from uuid import uuid4
from weakref import WeakSet
from zoneinfo import ZoneInfo

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

from postroom import Backoff, Context, Message, Postroom, RetryAfter, RetryPolicy, State
from postroom.consumer.failures import FailurePolicy, TimeLimitError, hide_if_sensitive
from postroom.errors import InvalidOperation, PutRefused, SettingsError
from postroom.message import SENSITIVE
from postroom.operations import Operations, Selection
from postroom.testing.harness import Harness
from tests.support.tasks import (
    TWICE,
    app,  # noqa: F401 - a fixture
    effects,
    run_all,
    write,
)

# ruff: noqa: F811


@pytest.mark.parametrize("transaction", [True, False])
async def test_a_task_has_its_own_error_rules(app, transaction):
    attempts = []
    errors = {"timeout": TimeoutError, "gone": KeyError, "bug": ValueError}
    rules = {OSError: "retry", LookupError: "ignore", Exception: "dead"}

    def fail(kind: str):
        attempts.append(kind)
        raise errors[kind]

    ruled = app.task(name="ruled", transaction=transaction, retry=TWICE, errors=rules)(fail)
    other = app.task(name="other", transaction=transaction, retry=TWICE)(fail)
    with app.begin() as session:
        for kind in errors:
            ruled.defer(session, kind)
        other.defer(session, "gone")

    rows = await run_all(app)

    assert sorted(attempts) == ["bug", "gone", "gone", "gone", "timeout", "timeout"]
    assert [(row.message.type.rpartition(":")[2], row.attempts) for row in rows] == [
        ("ruled", 2),
        ("ruled", 1),
        ("other", 2),
    ]


@pytest.mark.parametrize("action", ["ignore", "dead"])
@pytest.mark.parametrize("transaction", [True, False])
async def test_a_catch_all_rule_leaves_a_call_for_a_newer_worker(app, action, transaction):
    object.__setattr__(app.consumers[0], "errors", {Exception: action})

    @app.task(transaction=transaction, errors={Exception: action})
    def send(): ...

    with app.begin() as session:
        (call,) = send.defer(session)
        session.rollback()
    with app.begin() as session:
        app.put(session, replace(call, payload=b'{"language":"de"}'))
        app.put(session, replace(call, type="postroom:tasks:new", id=str(uuid4())))

    rows = await run_all(app, until_only=(State.WAITING, State.DEAD))

    assert [(row.state, row.attempts) for row in rows] == [(State.WAITING, 0)] * 2


async def test_a_hook_has_the_error_rules_of_its_task(app):
    @app.task(errors={KeyError: "dead"})
    def ship():
        raise KeyError

    @ship.on_failure
    def cancel(_error):
        raise KeyError

    with app.begin() as session:
        ship.defer(session)

    assert [(row.state, row.attempts) for row in await run_all(app)] == [(State.DEAD, 1)] * 2


async def test_a_hook_does_not_ignore_what_its_task_ignores(app):
    @app.task(retry=TWICE, errors={KeyError: "ignore"})
    def ship():
        raise OSError

    @ship.on_failure
    def refund(_error):
        raise KeyError

    with app.begin() as session:
        ship.defer(session)

    assert [(row.state, row.attempts) for row in await run_all(app)] == [(State.DEAD, 2)] * 2


@pytest.mark.parametrize(("kind", "action"), [(Exception, "pause"), (OSError, "dead")])
def test_only_a_named_error_overrides_the_consumers_pause(app, kind, action):
    task = app.task(name="send", errors={kind: "dead"})(lambda: None)
    call = Message(type="postroom:tasks:send", payload=b"{}")

    policy = FailurePolicy(errors={TimeoutError: "pause"}).for_message(call, task.consumer.handlers)

    assert policy.action(TimeoutError()) == action


@pytest.mark.parametrize("options", [{"key": "shop"}, {"expires_in": "1h"}])
def test_a_schedule_is_refused_if_its_ticks_would_ignore_an_option(app, options):
    @app.task(**options)
    def sync(shop: str = "main"): ...

    with pytest.raises(SettingsError, match=r"calls sync.defer\(context\)"):
        app.periodic("1h")(sync)


def test_an_expiry_lasts_its_duration_when_the_clocks_change(app):
    task = app.task(name="remind", expires_in="2h")(lambda: None)
    due_at = datetime(2060, 3, 28, 1, 30, tzinfo=ZoneInfo("Europe/Berlin"))

    with app.begin() as session:
        (call,) = task.using(deliver_at=due_at).defer(session)

    assert call.expires_at.timestamp() - due_at.timestamp() == 7200


async def test_a_reprocessed_call_runs_no_hook(app):
    @app.task(retry=RetryPolicy(max_attempts=1))
    def ship():
        raise KeyError

    ship.on_failure(lambda _error: None)
    with app.begin() as session:
        ship.defer(session)
    with app.begin() as session:
        headers = json.dumps({"postroom-reprocess": "1"})
        session.execute(sa.text("update postroom_outbox set headers = :h"), {"h": headers})

    (dead,) = await run_all(app)

    assert "on_failure" not in dead.error


async def test_a_call_expires_after_it_is_due(app):
    done = []

    @app.task(expires_in="1h")
    def remind(number: int):
        done.append(number)

    with app.begin() as session:
        (later,) = remind.using(delay="1d").defer(session, 1)
        (lasting,) = remind.using(expires_in=None, delay=None).defer(session, 2)
        remind.using(expires_in="1ms").defer(session, 3)
        remind.using(expires_at=datetime.now(UTC) + timedelta(hours=2)).defer(session, 4)

    rows = await run_all(app)

    assert sorted(done) == [2, 4]
    assert [row.state for row in rows] == [State.SCHEDULED, State.DEAD]
    assert (later.expires_at - later.deliver_at, lasting.expires_at) == (timedelta(hours=1), None)


async def test_the_hook_of_a_task_without_a_transaction_can_have_one(app):
    once = {"transaction": False, "retry": RetryPolicy(max_attempts=1)}

    def fail(*ids: int):
        raise OSError(ids)

    annotated, explicit = (app.task(name=name, **once)(fail) for name in ("annotated", "explicit"))

    @annotated.on_failure
    def cancel(context: Context[Session], _error: str, *ids: int):
        write(context, f"annotated {ids}")

    @explicit.on_failure(transaction=True)
    def refund(context, _error, *ids):
        write(context, f"explicit {ids}")

    with app.begin() as session:
        annotated.defer(session, 1, 2)
        explicit.defer(session)
    await run_all(app)

    assert effects(app) == ["annotated (1, 2)", "explicit ()"]


async def test_a_plain_function_runs_on_an_async_engine_unless_it_needs_the_transaction(tmp_path):
    engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/shop.db")
    app = Postroom.from_engine(engine, broker="memory:")
    done = []

    @app.task
    def send(number: int):
        done.append(number)

    def ship(context): ...

    other = Postroom.from_engine(engine, broker="memory:")
    other.task(ship)
    async with app:
        await app.store.migrate()
    async with app.begin() as session:
        send.defer(session, 1)
    await run_all(app)

    assert done == [1]
    with pytest.raises(SettingsError, match=r"task ship must be `async def`.*transaction=False"):
        await run_all(other)


async def test_a_sync_engine_can_defer_a_coroutine_but_not_run_it(app):
    @app.task
    async def ship(): ...

    with app.begin() as session:
        assert ship.defer(session)

    with pytest.raises(SettingsError, match="task ship must be `def`"):
        await run_all(app)


@pytest.mark.parametrize("is_same_database", [True, False])
def test_a_handler_can_defer_only_into_its_own_database(app, tmp_path, is_same_database):
    other = Postroom.from_url(f"sqlite:///{tmp_path}/{'shop' if is_same_database else 'crm'}.db")
    message = Message(type="signed-up", payload=b"{}")

    @app.task
    def welcome(): ...

    with other.begin() as session:
        context = Context(
            consumer="crm", message=message, attempt=1, connection=session, outbox=other.sync_outbox
        )
        if is_same_database:
            assert len(welcome.defer(context)) == 1
        else:
            with pytest.raises(PutRefused, match=r"task welcome is stored in .*shop.db.*crm.db"):
                welcome.defer(context)


async def test_a_schedule_can_be_added_to_a_task(app):
    @app.task(retry=TWICE)
    def sync(account: int | None = None): ...

    assert app.periodic("0 3 * * *")(sync) is sync
    with app.begin() as session:
        (call,) = sync.defer(session, 7)
        assert sync.defer(session)[0].key == "sync"  # like a tick
    await run_all(app)

    async with app:
        (record,) = await app.store.schedules()
    assert (record.name, record.expression, call.key) == ("sync", "0 3 * * *", None)
    app.consumers[0].handlers.complete = False
    with pytest.raises(SettingsError, match="has a schedule already"):
        app.periodic("1h")(sync)


async def test_a_second_schedule_keeps_the_options_and_the_hook(app):
    errors = []

    @app.periodic("0 8 1 1 *", transaction=False, retry=RetryPolicy(max_attempts=1))
    def digest(context):
        raise OSError(type(context).__name__)

    digest.on_failure(errors.append)
    evening = app.periodic("0 20 1 1 *", name="evening_digest")(digest)
    with app.begin() as session:
        evening.defer(session)

    (dead,) = await run_all(app)

    assert (dead.attempts, errors) == (1, ["OSError: CallContext"])


def test_the_assertions_tell_tasks_apart(app):
    @app.task
    def welcome(user: int): ...

    @app.task
    def audit(user: int, at=None): ...

    now = datetime.now(UTC)
    with Harness(app) as outbox:
        with app.begin() as session:
            welcome.defer(session, 7)
            audit.using(key="a").defer(session, 7, now)

        outbox.assert_put(welcome, audit)
        assert (outbox.of(welcome), outbox.one(audit)) == ([{"user": 7}], {"user": 7, "at": now})
        with pytest.raises(
            AssertionError, match=r"(?s)1. any call of audit.*1. welcome \{'user': 7"
        ):
            outbox.assert_put(audit, welcome)


def test_an_eager_harness_runs_calls_at_the_commit(app):
    done = []

    @app.task(transaction=False)
    def second(number: int):
        if number == 5:
            raise ZeroDivisionError
        done.append(number)

    @app.task
    def first(context, number: int):
        second.defer(context, number)

    with Harness(app, eager=True):
        with app.begin() as session:
            engine = session.get_bind()
            first.defer(session, 1)
            with session.begin_nested():
                first.defer(session, 2)
            assert done == []
        assert done == [1, 2]
        with Session(engine) as session:
            session.execute(sa.text("select 1"))
            first.defer(session, 3)
            session.rollback()
        with engine.begin() as connection:
            first.defer(connection, 4)
        assert done == [1, 2, 4]
        with pytest.raises(ZeroDivisionError), app.begin() as session:
            second.defer(session, 5)
        with app.begin() as session:
            second.defer(session, 6)
        assert done == [1, 2, 4, 6]


def test_an_eager_call_waits_for_the_failed_call_of_its_key(app):
    started = []

    @app.task
    def send(number: int):
        started.append(number)
        if started == [1]:
            raise ZeroDivisionError

    with Harness(app, eager=True) as harness:
        with pytest.raises(ZeroDivisionError), app.begin() as session:
            send.using(key="a").defer(session, 1)
        with app.begin() as session:
            send.using(key="a").defer(session, 2)
            send.using(key="b").defer(session, 3)
        assert started == [1, 3]
        harness.drain()

    assert started == [1, 3, 1, 2]


async def test_an_eager_harness_awaits_calls_in_an_async_commit(tmp_path):
    app = Postroom.from_url(f"sqlite+aiosqlite:///{tmp_path}/shop.db")
    done = []

    @app.task
    async def send(number: int):
        done.append(number)

    with Harness(app, eager=True):
        async with app.begin() as session:
            send.defer(session, 1)

        assert done == [1]


@pytest.mark.parametrize(
    ("errors", "action"),
    [([OSError], "retry"), ([KeyError], "dead"), ([OSError, ValueError], "retry")],
)
def test_error_rules_apply_inside_a_task_group(errors, action):
    policy = FailurePolicy(errors={OSError: "retry", KeyError: "ignore", Exception: "dead"})
    group = ExceptionGroup("outer", [ExceptionGroup("inner", [error() for error in errors])])

    assert policy.action(group) == action
    assert errors[0].__name__ in policy.store(group, 1).error


def test_a_sensitive_calls_task_group_shows_only_the_class_of_its_error():
    group = ExceptionGroup("outer", [KeyError("hunter2")])
    hide_if_sensitive(group, [Message(type="t", payload=b"", headers={SENSITIVE: "true"})])

    reason = FailurePolicy().store(group, 1).error

    assert ("KeyError" in reason, "hunter2" in reason) == (True, False)


@pytest.mark.parametrize("transaction", [True, False])
async def test_a_task_can_defer_itself_once_with_its_own_value(app, transaction):
    runs = []

    @app.task(transaction=transaction)
    def poll(context, number: int):
        runs.append(number)
        if number < 3:
            for _ in range(2):
                poll.using(unique="job").defer(context, number + 1)
            poll.using(unique="other").defer(context, 9)

    with app.begin() as session:
        poll.using(unique="job").defer(session, 1)
    await run_all(app)
    with app.begin() as session:
        assert not poll.using(unique="job").defer(session, 1)

    assert sorted(runs) == [1, 2, 3, 9]


async def test_a_call_without_a_transaction_cannot_test_its_unique_put(app):
    @app.task(transaction=False, retry=RetryPolicy(max_attempts=1))
    def notify(context):
        bool(notify.using(unique="job").defer(context))

    with app.begin() as session:
        notify.defer(session)
    (dead,) = await run_all(app)

    assert "does not know yet whether it is a duplicate" in dead.error


async def test_a_failed_call_puts_nothing(app):
    @app.task(transaction=False, retry=TWICE)
    def import_pages(context):
        import_pages.defer(context)
        raise TimeoutError

    with app.begin() as session:
        import_pages.defer(session)
    rows = await run_all(app)

    assert [row.state for row in rows] == [State.DEAD]


def test_a_deferred_run_gets_its_time_in_the_schedules_zone(app):
    days = []

    @app.periodic("0 21 * * *", timezone="America/New_York")
    def close_day(at: datetime):
        days.append(at.day)

    with Harness(app) as outbox:
        with app.begin() as session:
            close_day.defer(session, datetime(2030, 1, 1, 2, tzinfo=UTC))
        outbox.drain()

    assert days == [31]


def test_a_requested_retry_records_its_cause():
    error = RetryAfter(1)
    error.__cause__ = ConnectionError("refused")

    assert FailurePolicy().store(error, 10).error.endswith("retry after ConnectionError: refused")


async def test_commands_say_what_they_cannot_do_with_a_plain_task(app):
    with app.begin() as session:
        app.task(name="send")(lambda: None).defer(session)

    async with app:
        result = await Operations(app).discard_waiting(Selection(type="send")).preview()
        assert not (await Operations(app).discard_dead(Selection(type="send")).preview()).count
        with pytest.raises(InvalidOperation, match="is not periodic"):
            await Operations(app).trigger("send", actor="test")

    assert [notice.code for notice in result.warnings] == ["ready_skipped"]


def test_a_retry_after_a_time_limit_leaves_time_for_other_work():
    policy = FailurePolicy(retry=RetryPolicy(backoff=Backoff(jitter=0)))

    delays = [policy.store(TimeLimitError("hung"), number).delay for number in (1, 2, 3, 4)]

    assert delays == [timedelta(minutes=minutes) for minutes in (1, 2, 4, 5)]


async def test_a_call_that_times_out_frees_its_variables(app):
    alive = WeakSet()

    @app.task(transaction=False, timeout=0.05, retry=TWICE)
    async def download():
        never = asyncio.Event()
        alive.add(never)
        await never.wait()

    with app.begin() as session:
        download.defer(session)
    gc.disable()
    try:
        (dead,) = await run_all(app)
        assert (dead.attempts, len(alive)) == (2, 0)
    finally:
        gc.enable()
