"""Rules for tasks beyond the usual case: names, hooks, expiry, debounces, secrets and ticks.

docs/reference/tasks.md: "their calls are stored as `mail.tasks.cleanup` and
`billing.tasks.cleanup`, and have separate `unique` windows."
docs/reference/tasks.md: "The hook's header `causation-id` is the call's id."
docs/reference/tasks.md: "A replayed call that fails again runs the hook again."
docs/reference/tasks.md: "A consumer's `"pause"` rule overrides the task's rule for `Exception`"
docs/guides/tasks.md: "An exception that matches none of the task's rules follows the consumer's
rules."
docs/guides/tasks.md: "The hook also runs if the call becomes a dead letter through timeouts, expiry
or crashes."
docs/guides/tasks.md: "An old worker leaves a call with the new argument for a new worker, and
counts no attempt"
docs/guides/tasks.md: "A delayed call joins its key's order when it is due"
docs/reference/unique-and-sensitive.md: "Unless you set a `key`, all calls of one value get the same
key, so their runs never overlap."
docs/reference/unique-and-sensitive.md: "A consumer's stored message | once it is handled, whatever
`keep_handled` says"
docs/guides/sensitive.md: "An exception's class and traceback, without its text"
docs/reference/tasks.md: "A tick that has failed is retried however late it is"
docs/reference/tasks.md: "To give a task a second schedule, pass `name=` to `periodic`."

Expected output:

    consumer-retry dead/2
    consumer-rule dead/1
    own-retry dead/3
    own-wider-rule dead/2
    a replay after the hook: DuplicateRisk
    two runs of the hook: (False, False) True 2
    a hook that fails: ['ship dead/2', 'ship dead/2', 'ship:failed dead/2']
    after a timeout
    after expiry, with a session: True
    transaction=True: True
    namesakes: [['postroom:tasks:mail.tasks.cleanup'], ['postroom:tasks:billing.tasks.cleanup'], []]
    declared twice: SettingsError
    billing.tasks.cleanup
    mail.tasks.cleanup
    new.tasks.moved
    new.tasks.new_name
    old 4
    with_default 1 default
    added-required dead/1
    cleanup waiting/0
    old-worker waiting/0
    removed waiting/0
    retyped dead/1
    keys and hours to live: 7 8 [1, 3]
    {'page': 1} 2030-01-01T12:00:00 7 None
    {} 2030-01-01T12:00:00 8 None
    None, a bool, text: InvalidMessage InvalidMessage InvalidMessage
    the context of another database: PutRefused
    a plain def on an async engine
    one that takes a context: SettingsError
    keys of debounced calls: True False own
    after a cancel: [1, 0]
    a put while the call runs: ['first', 1, 'again']
    by route: nothing PutRefused PutRefused
    unique=None: [1, 1]
    rows left:
      default/ordinary/sent
      inbox:mail/reset/dead
      inbox:tasks/postroom:tasks:send_code/dead
      inbox:watching/reset/dead
    reasons name the class: True
    the secret shows: [False, False, False, False] 2
    an observer and the hook get it: True [(2, True, True)]
    a schedule for a task with a key: SettingsError
    12:30 ['at once 1']
    12:55 ['delayed 1', 'after its time 1']
    13:00 ['report 13:00 #1']
    13:05 ['copy 13:05 #1']
    13:45 ['copy 13:05 #2', 'hook 13:00', 'hook 13:05', 'report 13:00 #2']
    14:00 ['report 14:00 #1']
"""

import asyncio
import logging
import sys
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

from shell import DEADLINE, drain, eventually, logged, raised
from sqlalchemy.orm import Session

from postroom import (
    Backoff,
    Context,
    Postroom,
    Query,
    RetryPolicy,
    Route,
    Settings,
    State,
    events,
    message,
)
from postroom.connections import sqlite3_transactions
from postroom.errors import PostroomError, SettingsError
from postroom.operations import Operations, Selection
from postroom.stores.sqlite import SqliteStore
from postroom.testing.clock import ManualClock
from postroom.testing.harness import Harness

HOUR = timedelta(hours=1)
SECRET = "-".join(["top", "secret"])  # noqa: FLY002 - a traceback quotes source lines
seen = []


def attempts(count):
    return RetryPolicy(max_attempts=count, backoff=Backoff(initial="1ms", maximum="1ms"))


def taken():
    values = seen.copy()
    seen.clear()
    return values


@asynccontextmanager
async def application(name, **options):
    app = Postroom.from_url(f"sqlite:///{name}.db", broker="memory:", observers=[])
    tasks = app.consumer("tasks", broker=None, poll="20ms", **options)
    async with app:
        await app.store.migrate()
        yield app, tasks


def defer(app, task, *arguments, **options):
    with app.begin() as session:
        return task.using(**options).defer(session, *arguments)


async def rows(app):
    entries = await app.store.find(Query(), limit=99)
    return sorted(
        f"{entry.message.type.removeprefix('postroom:tasks:')} {entry.state}/{entry.attempts}"
        for entry in entries
    )


async def run(app, tasks, *unfinished):
    """Run a worker until no call is in these states, by default until all are done or dead."""
    query = Query(states=unfinished or [State.READY, State.WAITING, State.HELD])

    async def is_done():
        return not await app.store.find(query, limit=1)

    async with app.running_consumer(tasks):
        await eventually(is_done)


async def failures():
    consumer_rules = {KeyError: "dead", IndexError: "dead", ConnectionError: "pause"}
    async with application("failures", retry=attempts(2), errors=consumer_rules) as (app, tasks):

        def declare(name, errors_to_raise, **options):
            @app.task(name=name, **options)
            def task():
                if errors_to_raise:
                    raise errors_to_raise.pop()

            defer(app, task)

        declare("consumer-retry", [OSError] * 9)
        declare("own-retry", [OSError] * 9, retry=attempts(3))
        declare("consumer-rule", [KeyError] * 9, errors={OSError: "ignore"})
        declare("own-wider-rule", [KeyError] * 9, errors={LookupError: "retry"})
        declare("ignored", [IndexError] * 9, errors={IndexError: "ignore", Exception: "dead"})
        declare("paused", [ConnectionError], errors={Exception: "dead"})
        await run(app, tasks)
        print(*await rows(app), sep="\n")


async def hooks():
    async with application("hooks", retry=attempts(1)) as (app, tasks):

        @app.task(transaction=False, errors={KeyError: "ignore"}, retry=attempts(2))
        def ship(order_id: int):
            raise ValueError(order_id)

        @ship.on_failure
        def give_up(context, error: str, order_id: int):
            cause = context.message.headers["causation-id"]
            seen.append((hasattr(context, "connection"), cause, context.idempotency_key("undo")))
            if order_id == 2:
                raise KeyError(error)

        (call,) = defer(app, ship, 1)
        await run(app, tasks)
        operations, calls = Operations(app), Selection(ids=[call.id])
        try:
            await operations.replay_dead(calls).apply(actor="ada")
        except PostroomError as error:
            print("a replay after the hook:", type(error).__name__)
        await operations.replay_dead(calls, allow_duplicates=True).apply(actor="ada")
        await run(app, tasks)
        connections, causes, keys = zip(*taken(), strict=True)
        print("two runs of the hook:", connections, set(causes) == {call.id}, len(set(keys)))
        defer(app, ship, 2)
        await run(app, tasks)
        print("a hook that fails:", await rows(app))
        taken()


async def endings():
    async with application("endings", retry=attempts(1)) as (app, tasks):

        @app.task(transaction=False, timeout="50ms")
        async def hang():
            await asyncio.Event().wait()

        @hang.on_failure
        async def after_timeout(_error: str):
            seen.append("after a timeout")

        @app.task(transaction=False)
        def send_code():
            seen.append("an expired call has run")

        @send_code.on_failure
        def after_expiry(context: Context[Session], _error: str):
            seen.append(f"after expiry, with a session: {isinstance(context.connection, Session)}")

        @app.task(transaction=False)
        def export():
            raise OSError

        @export.on_failure(transaction=True)
        def after_error(context, _error: str):
            seen.append(f"transaction=True: {hasattr(context, 'connection')}")

        defer(app, hang)
        defer(app, export)
        defer(app, send_code, expires_in="1ms")
        await asyncio.sleep(0.01)
        async with app.running_consumer(tasks):
            await eventually(lambda: len(seen) >= 3)
        print(*sorted(taken()), sep="\n")


def in_module(module, name, /, **options):
    """Write a module with a function, and return what declares that as an application's task."""
    path = Path(f"{module}.{name}.py")
    path.write_text(f"def {name}():\n    seen.append('{module}.{name}')\n")
    specification = spec_from_file_location(module, path)
    sys.modules[module] = loaded = module_from_spec(specification)
    specification.loader.exec_module(loaded)
    loaded.seen = seen
    return lambda app: app.task(getattr(loaded, name), **options)


async def names():
    async with application("names") as (worker, tasks), application("names") as (web, _):
        mail, billing = (
            in_module(one, "cleanup")(worker) for one in ["mail.tasks", "billing.tasks"]
        )
        calls = [defer(worker, task, unique="daily") for task in [mail, billing, mail]]
        print("namesakes:", [[call.type for call in one] for one in calls])
        print("declared twice:", raised(in_module("mail.tasks", "cleanup"), worker))
        defer(web, in_module("web.jobs", "cleanup")(web))
        in_module("new.tasks", "moved")(worker)
        defer(web, in_module("old.tasks", "moved")(web))
        in_module("new.tasks", "new_name", name="old_name")(worker)
        defer(web, in_module("new.tasks", "old_name")(web))
        defer(web, in_module("old.tasks", "removed")(web))

        def old(number: int):
            seen.append(f"old {number}")

        def with_default(number: int, note: str = "default"):
            seen.append(f"with_default {number} {note}")

        def required(number: int, note: str):
            seen.append(f"required {number} {note}")

        def retyped(number: str):
            seen.append(f"retyped {number}")

        for name, deferring, running, arguments in [
            ("added-default", old, with_default, [1]),
            ("added-required", old, required, [2]),
            ("old-worker", with_default, old, [3, "new"]),
            ("old-worker-without-it", with_default, old, [4]),
            ("retyped", retyped, old, ["five"]),
        ]:
            worker.task(running, name=name)
            defer(web, web.task(deferring, name=name), *arguments)
        await run(worker, tasks, State.READY)
        print(*sorted(taken()), sep="\n")
        print(*await rows(worker), sep="\n")


async def arguments():
    async with application("arguments") as (app, tasks), application("other") as (other, _):

        @app.task(expires_in="1h", key="number")
        def render(context: dict, at: datetime, number: int = 7, note: str = None):  # noqa: RUF013
            seen.append(f"{context} {at.isoformat()} {number} {note!r}")

        @app.task
        def forward(context):
            seen.append(raised(elsewhere.defer, context))

        noon = datetime(2030, 1, 1, 12)  # noqa: DTZ001 - an annotated argument may be naive
        with Harness(app) as outbox:
            (call,) = defer(app, render, {"page": 1}, noon)
            (own,) = defer(app, render, {}, noon, 8, None, expires_in="3h")
            hours = [round((one.expires_at - datetime.now(UTC)) / HOUR) for one in (call, own)]
            await outbox.drain_async()
        print("keys and hours to live:", call.key, own.key, hours)
        print(*taken(), sep="\n")
        with app.begin() as session:
            print(
                "None, a bool, text:",
                *(raised(render.defer, session, {}, noon, one) for one in [None, True, "8"]),
            )
            session.rollback()

        @other.task(consumer=other.consumer("mail", broker=None))
        def elsewhere():
            pass

        defer(app, forward)
        await run(app, tasks)
        print("the context of another database:", *taken())

    async with Postroom.from_url("sqlite+aiosqlite:///arguments.db", broker="memory:") as app:
        plain = app.task(name="plain")(lambda: seen.append("a plain def on an async engine"))
        async with app.begin() as session:
            await plain.defer(session)
        (tasks,) = app.consumers
        await run(app, tasks)
        print(*taken())
        try:
            app.task(name="with-context")(lambda context: context)
            await asyncio.wait_for(app.run_consumer(tasks, asyncio.Event()), DEADLINE)
        except SettingsError:
            print("one that takes a context: SettingsError")


async def debounces():
    async with application("debounces") as (app, tasks):

        @app.task
        def index(context, text: str):
            seen.append(text)
            if text == "first":
                again = index.using(unique="page", unique_for="until_start").defer(context, "again")
                seen.append(len(again))

        def debounced(value, text, **options):
            return defer(app, index, text, unique=value, unique_for="until_start", **options)

        (waiting,) = debounced("a", "waiting", delay="1h")
        (sooner,) = debounced("a", "sooner", delay="30m")
        (other,) = debounced("b", "other", delay="1h")
        (keyed,) = debounced("c", "keyed", delay="1h", key="own")
        print(
            "keys of debounced calls:",
            waiting.key == sooner.key,
            waiting.key == other.key,
            keyed.key,
        )
        with app.begin() as session:
            app.cancel(session, other.id)
        print("after a cancel:", [len(debounced("b", "next", delay="1h")) for _ in range(2)])
        debounced("page", "first")
        async with app.running_consumer(tasks):
            await eventually(lambda: "again" in seen)
        print("a put while the call runs:", taken())

    routes = [
        Route(name="one", types=["one"], consumers=["a"]),
        Route(name="two", types=["two"], consumers=["a", "b"]),
        Route(name="published", types=["published"], consumers=["a"], publish=True),
    ]
    app = Postroom.from_url("sqlite:///debounces.db", broker="memory:", routes=routes)
    with app.begin() as session:
        options = {"unique": "u", "unique_for": "until_start"}
        print(
            "by route:", *(raised(app.put, session, {}, type=one.name, **options) for one in routes)
        )
        print(
            "unique=None:", [len(app.put(session, {}, type="one", unique=None)) for _ in range(2)]
        )


@message("reset", sensitive=True)
@dataclass
class Reset:
    token: str


async def secrets():
    observed = []
    app = Postroom.from_url("sqlite:///secrets.db", broker="memory:")
    options = {"keep_handled": True, "errors": {KeyError: "dead"}}
    mail = app.consumer("mail", mode="store-first", **options)
    app.consumer("tasks", broker=None, **options)
    watching = app.consumer("watching", observers=[observed.append], **options)

    @mail.on(Reset)
    @watching.on(Reset)
    def send_link(reset):
        if reset.token == SECRET:
            raise KeyError(reset.token)

    @app.task(sensitive=True, key="user")
    def send_code(user: int, code: str):
        if code == SECRET:
            raise KeyError(user, code)

    @send_code.on_failure
    def apologize(context, _error: str, user: int, code: str):
        seen.append((user, code == SECRET, "postroom-sensitive" in context.message.headers))

    async with app:
        await app.store.migrate()
        with app.begin() as session:
            app.put(session, Reset("fine"), Reset(SECRET))
            send_code.defer(session, 1, "fine")
            (call,) = send_code.defer(session, 2, SECRET)
            marked = app.put(
                session, {"t": SECRET}, type="other", headers={"postroom-sensitive": "no"}
            )
            app.put(session, {}, type="ordinary")
        with logged() as records:
            await drain(app)
        entries = await app.store.find(Query(), limit=99)
    print(
        "rows left:",
        *sorted(f"{one.route}/{one.message.type}/{one.state}" for one in entries),
        sep="\n  ",
    )
    texts = [logging.Formatter().format(one) + repr(vars(one)) for one in records]
    reasons = [entry.error for entry in entries if entry.state is State.DEAD]
    print("reasons name the class:", all("KeyError" in reason for reason in reasons))
    print(
        "the secret shows:",
        [SECRET in str(one) for one in (reasons, texts, call, marked)],
        call.key,
    )
    (dead,) = (event for event in observed if isinstance(event, events.DeadLettered))
    print("an observer and the hook get it:", SECRET in str(dead.exception), taken())


async def with_a_clock():
    clock = ManualClock(datetime(2030, 1, 7, 12, 30, tzinfo=UTC))
    store, begin = SqliteStore("clock.db", clock=clock), sqlite3_transactions("clock.db")
    app = Postroom(Settings(broker="memory:"), store=store, observers=[])
    retry = RetryPolicy(max_attempts=2, backoff=Backoff(initial="10m", maximum="10m"))
    tasks = app.consumer("tasks", begin=begin, broker=None, poll="20ms", clock=clock, retry=retry)

    @app.task(key="order_id")
    def remind(order_id: int, name: str):
        seen.append(f"{name} {order_id}")

    @app.periodic("1h", missed="skip")
    def report(context, at: datetime):
        seen.append(f"{context.message.type.rpartition(':')[2]} {at:%H:%M} #{context.attempt}")
        if at.hour == 13:
            raise OSError

    @report.on_failure
    def alert(_error: str, at: datetime):
        seen.append(f"hook {at:%H:%M}")

    app.periodic("5 13 * * *", name="copy")(report)
    print("a schedule for a task with a key:", raised(app.periodic("1h"), remind))

    async def run_after(minutes):
        clock.advance(timedelta(minutes=minutes))

        async def is_idle():
            ticks = [one.next_tick for one in await store.schedules()]
            is_put = len(ticks) == 2 and all(tick and tick > clock.now() for tick in ticks)
            unfinished = [
                one for one in await store.find(Query(), limit=99) if one.state is not State.DEAD
            ]
            return is_put and all(one.due_at and one.due_at > clock.now() for one in unfinished)

        async with app.running_consumer(tasks):
            await eventually(is_idle)

    async with app:
        await store.migrate()
        with begin() as connection:
            remind.using(deliver_at=clock.now() + timedelta(minutes=20)).defer(
                connection, 1, "delayed"
            )
            remind.defer(connection, 1, "at once")
        await run_after(0)
        print("12:30", taken())
        clock.advance(timedelta(minutes=25))
        with begin() as connection:
            remind.defer(connection, 1, "after its time")
        for minutes in [0, 5, 5, 40, 15]:
            await run_after(minutes)
            print(f"{clock.now():%H:%M}", taken() if minutes == 0 else sorted(taken()))


for part in [failures, hooks, endings, names, arguments, debounces, secrets, with_a_clock]:
    asyncio.run(part())
