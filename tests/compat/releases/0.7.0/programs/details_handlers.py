"""What becomes of a message whose handler breaks a rule, and what later messages of its key do.

docs/guides/consumers.md: "A `put`, `cancel` or `move` that is not awaited fails the attempt."
docs/guides/consumers.md: "maps exception classes to actions, and the nearest base class wins."
docs/guides/consumers.md: "A deadlock or serialization failure occurs | The handler is retried at
once, with a newly decoded event."
docs/explain/consumer.md: "If the handler then fails, or the final commit does, the message becomes
a dead letter at once"
docs/explain/consumer.md: "While that dead letter is in the inbox, a copy of the message is a
duplicate."
docs/explain/consumer.md: "Reads, row locks, writes that match no row, and writes that were rolled
back to a savepoint do not fail it."
docs/reference/api.md: "every message put during a handler, through any outbox, gets these headers"
docs/guides/evolving-messages.md: "An older worker handles any revision that fits its class."
docs/guides/domain-events.md: "The put writes one row for the relay and one for each local consumer,
with the same message id."
docs/guides/domain-events.md: "change all rows of a scheduled message, and count them as one
message."
docs/explain/ordering.md: "for an expired message, which becomes dead and never blocks its key."
docs/explain/ordering.md: "A dead letter counts as missing"
docs/reference/handlers.md: "An error after the `yield` is only logged."

Expected output:

    a B c: done [] bills ac, puts aBc
    a ( b C ( d E ) ! F: done [] bills a, puts aF
    a B other-adds: stored ['waiting/1'] bills -, puts -
    a other-puts: stored ['waiting/1'] bills -, puts -
    a commit raise: dead ['dead/1'] bills a, puts a
    a commit raise +errors: stored ['waiting/1'] bills a, puts a
    a B raise +errors: done [] bills -, puts -
    a raise-index +errors: stored ['waiting/1'] bills -, puts -
    a raise-os +errors: dead ['dead/1'] bills -, puts -
    a locked: returned [] bills -, puts -
    a later: stored ['waiting/1'] bills -, puts -
    a later +retry: dead ['dead/1'] bills -, puts -
    a later-uncounted +retry: stored ['waiting/0'] bills -, puts -
    a commit b C remove d +savepoint_commits: done [] bills ad, puts ad
    A commit B rollback ( c ) commit d +savepoint_commits: done [] bills cd, puts Acd
    a commit raise +savepoint_commits +errors: done [] bills -, puts -
    A other-inserts +transaction: stored ['waiting/1'] bills -, puts -
    A other-reads +transaction: done [] bills -, puts A
    A other-misses +transaction: done [] bills -, puts A
    A other-undoes +transaction: done [] bills -, puts A
    A b +transaction: stored ['waiting/1'] bills -, puts -
    A b commit raise +transaction: stored ['waiting/1'] bills b, puts b
    A raise +transaction +errors: done [] bills -, puts -
    a copy of an ignored message: done duplicate [] bills -, puts -
    a copy of a dead letter that has committed: dead duplicate ['dead/1'] bills a, puts a
    a copy of a call: done duplicate [] bills -, puts A
    a conflict: done [] bills -, puts -
    its attempts and events: [(1, 1), (1, 1)]
    behind a failure: stored stored done ['waiting/1', 'queued/0'] bills b, puts b
    without keys: stored done ['waiting/1'] bills a, puts a
    continue, dead: dead done done ['dead/1'] bills bc, puts bc
    continue, expired: ['dead/0'] bills bc, puts cb
    park, dead: dead stored done ['dead/1', 'queued/0'] bills c, puts c
    park, expired: ['dead/0'] bills bc, puts cb
    an unknown type: stored stored ['waiting/0', 'queued/0'] bills -, puts -
    ignored: done done [] bills a, puts a
    a later revision that fits: done [] bills -, puts -
    one that does not: stored ['waiting/0'] bills -, puts -
    the known revision: dead ['dead/1'] bills -, puts -
    no version or no key: done done done done
    each key has its own: done done stale stale done
    a failure records none: dead done
    a first version of 0: done done stale stored
    first=5: done stored
    a dead letter is missing: done dead stored
    versions without an inbox row: [1, 2]
    a note causation-id=cause correlation-id=request
    b note causation-id=own correlation-id=request
    c next causation-id=cause correlation-id=request
    outside note
    idempotency key: 8dd9fb075658e5073261a9f7cb762f7b
    not awaited: stored stored stored done ['waiting/1', 'waiting/1', 'waiting/1'] bills -, puts a
    run_sync and unique puts: done [] bills b, puts bU
    one session, and the puts' results: [True, 1, 1]
    rollbacks in a batch: bills ace, puts ace
    middleware counts toward the timeout: stored ['waiting/1'] bills -, puts -
    after patience: [1, 3, 4] stale
    a rate limit in a test: done done [] bills ab, puts ab
    one start an hour, besides an expired message and a copy: [1, 2] ['dead/0', 'queued/0']
    retries, direct: ['1#1', '1#2', '1#3', '2#1', '3#1'] []
    retries, store-first: ['1#1', '1#2', '1#3', '2#1', '3#1'] []
    a batch with a copy and a failure: [] ['dead/1']
    it commits: bills abde, puts abde
    a begin that does not commit: SettingsError
    a begin on another database: SettingsError
    a call in broker mode: SettingsError
    a rate limit in broker mode: SettingsError
    savepoint_commits for calls: SettingsError
    sync and async handlers: SettingsError
    async middleware, sync handler: SettingsError
    a shared type in broker mode: SettingsError
    a shared type with an ids rule: SettingsError
    ['both later scheduled', 'inbox:audit later scheduled', 'inbox:mail later scheduled']
    moved and cancelled: 1 1 once it is due: 0
    an id that the outbox has: True
    audit:due audit:fails mail:due mail:fails
    ['both due sent', 'both fails sent', 'inbox:mail fails waiting']
"""

import asyncio
import json
import sqlite3
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from psycopg.errors import SerializationFailure
from shell import DEADLINE, drain, eventually, raised, sql
from sqlalchemy import create_engine, text
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, scoped_session, sessionmaker

from postroom import (
    Backoff,
    IgnoreStale,
    Message,
    ParkGaps,
    Postroom,
    Query,
    RetryAfter,
    RetryPolicy,
    Route,
    State,
    ids,
    message,
    worker_lifespan,
)
from postroom.connections.sqlalchemy import begin_immediately
from postroom.errors import NoTransaction, SettingsError, UnknownType
from postroom.testing.delivering import deliver

HOUR = timedelta(hours=1)
NEVER_SOON = RetryPolicy(backoff=Backoff(initial="1h", maximum="1h"))
engine = create_engine("sqlite:///shop.db", connect_args={"timeout": DEADLINE})
begin_immediately(engine)
Sessions = sessionmaker(engine)
current = scoped_session(Sessions)
routes = [
    Route(name="both", types=["shared"], consumers=["mail", "audit"], publish=True),
    Route(name="batched", types=["batched"], consumers=["batched"]),
]
app = Postroom.from_engine(current, broker="memory:", routes=routes, observers=[])
seen, left_open = [], []


class Model(DeclarativeBase):
    pass


class Bill(Model):
    __tablename__ = "bills"
    name: Mapped[str] = mapped_column(primary_key=True)


@message("stock", key="product", version="version")
@dataclass
class Stock:
    product: str | None
    version: int | None = None


def taken():
    values = seen.copy()
    seen.clear()
    return values


def committed():
    """Return the bills and the keys of the puts, and delete them."""
    bills = sql("shop.db", "delete from bills returning name")
    keys = sql("shop.db", "select key from postroom_outbox where route = 'default' order by seq")
    sql("shop.db", "delete from postroom_outbox where route = 'default'")
    return f"bills {''.join(sorted(bills)) or '-'}, puts {''.join(keys) or '-'}"


async def stored(consumer):
    """Return the state and the counted attempts of each of the consumer's rows."""
    entries = await app.store.find(Query(route=f"inbox:{consumer.name}"), limit=99)
    names = {State.READY: "queued", State.HELD: "queued"}
    return [f"{names.get(entry.state, entry.state)}/{entry.attempts}" for entry in entries]


def other_session():
    left_open.append(Sessions())
    return left_open[-1]


def fail(error):
    raise error


def lock_error():
    with closing(sqlite3.connect("lock.db")) as one, closing(sqlite3.connect("lock.db", 0)) as two:
        one.execute("begin immediate")
        two.execute("begin immediate")


def write_in_savepoint(session):
    with suppress(LookupError), session.begin_nested():
        session.execute(text("insert into bills values ('x')"))
        raise LookupError


STEPS = {
    "commit": current.commit,
    "rollback": current.rollback,
    "remove": current.remove,
    "raise": lambda: fail(KeyError()),
    "raise-index": lambda: fail(IndexError()),
    "raise-os": lambda: fail(OSError()),
    "later": lambda: fail(RetryAfter("1h")),
    "later-uncounted": lambda: fail(RetryAfter("1h", count_attempt=False)),
    "locked": lock_error,
    "other-adds": lambda: other_session().add(Bill(name="x")),
    "other-puts": lambda: app.put(other_session(), {}, type="note", key="x"),
    "other-inserts": lambda: other_session().execute(text("insert into bills values ('x')")),
    "other-reads": lambda: other_session().execute(text("select * from bills")),
    "other-misses": lambda: other_session().execute(text("delete from bills where name = '?'")),
    "other-undoes": lambda: write_in_savepoint(other_session()),
}


def run_script(steps, context):
    """A small letter is a bill and `app.put`; a capital is `context.put`. `!` ends a savepoint."""
    savepoints = []
    for step in steps:
        if step in STEPS:
            STEPS[step]()
        elif step == "(":
            savepoints.append(current.begin_nested())
        elif step == ")":
            savepoints.pop().commit()
        elif step == "!":
            savepoints.pop().rollback()
        elif step.isupper():
            context.put({}, type="note", key=step)
        else:
            current.add(Bill(name=step))
            app.put(current, {}, type="note", key=step)


def script(steps, **fields):
    return Message(type="script", payload=json.dumps(steps.split()).encode(), **fields)


def scripted(name=None, *, transaction=True, **options):
    name = name or f"consumer-{len(list(app.consumers))}"
    consumer = app.consumer(name, **{"retry": NEVER_SOON} | options)
    consumer.on("script", into=list, transaction=transaction)(run_script)
    return consumer


async def report(title, consumer, *messages):
    results = await deliver(consumer, *messages)
    print(f"{title}:", *results, await stored(consumer), committed())


async def outcomes():
    rules = {"errors": {Exception: "dead", LookupError: "retry", KeyError: "ignore"}}
    last_attempt = {"retry": RetryPolicy(max_attempts=1)}
    cases = [
        ("a B c", {}),
        ("a ( b C ( d E ) ! F", {}),
        ("a B other-adds", {}),
        ("a other-puts", {}),
        ("a commit raise", {}),
        ("a commit raise", {"errors": {NoTransaction: "retry"}}),
        ("a B raise", rules),
        ("a raise-index", rules),
        ("a raise-os", rules),
        ("a locked", {}),
        ("a later", {}),
        ("a later", last_attempt),
        ("a later-uncounted", last_attempt),
        ("a commit b C remove d", {"savepoint_commits": True}),
        ("A commit B rollback ( c ) commit d", {"savepoint_commits": True}),
        ("a commit raise", {"savepoint_commits": True} | rules),
        ("A other-inserts", {"transaction": False}),
        ("A other-reads", {"transaction": False}),
        ("A other-misses", {"transaction": False}),
        ("A other-undoes", {"transaction": False}),
        ("A b", {"transaction": False}),
        ("A b commit raise", {"transaction": False}),
        ("A raise", {"transaction": False} | rules),
    ]
    for steps, options in cases:
        await report(
            " ".join([steps, *(f"+{name}" for name in options)]), scripted(**options), script(steps)
        )
    for title, steps, options in [
        ("an ignored message", "raise", rules),
        ("a dead letter that has committed", "a commit raise", {}),
        ("a call", "A", {"transaction": False}),
    ]:
        await report(f"a copy of {title}", scripted(**options), *[script(steps)] * 2)

    consumer = app.consumer("conflicts")

    @consumer.on("script", into=list)
    def retry_at_once(steps, context):
        steps.append("changed")
        seen.append((context.attempt, len(steps)))
        if len(seen) < 2:
            raise SerializationFailure

    await report("a conflict", consumer, script(""))
    print("its attempts and events:", taken())


async def keys():
    await report(
        "behind a failure",
        scripted(),
        script("raise", key="1"),
        script("a", key="1"),
        script("b", key="2"),
    )
    await report("without keys", scripted(), script("raise"), script("a"))
    expired = script("a", key="1", expires_at=datetime.now(UTC) - HOUR)
    for on_dead in ["continue", "park"]:
        options = {"on_dead": on_dead, "errors": {KeyError: "dead"}}
        later = script("b", key="1"), script("c", key="2")
        await report(f"{on_dead}, dead", scripted(**options), script("raise", key="1"), *later)
        consumer = scripted(broker=None, **options)
        await deliver(consumer, expired, *later)
        async with app.running_consumer(consumer):
            await eventually(lambda: sql("shop.db", "select 1 from bills where name = 'b'"))
        await report(f"{on_dead}, expired", consumer)
    unknown = Message(type="refunded", key="1", payload=b"{}")
    await report("an unknown type", scripted(), unknown, script("a", key="1"))
    await report("ignored", scripted(errors={UnknownType: "ignore"}), unknown, script("a", key="1"))
    for title, payload, revision in [
        ("a later revision that fits", b'{"product": "tea"}', "2"),
        ("one that does not", b'{"name": "tea"}', "2"),
        ("the known revision", b'{"name": "tea"}', "1"),
    ]:
        consumer = scripted()
        consumer.on(Stock)(lambda _stock: None)
        headers = {"postroom-revision": revision}
        await report(title, consumer, Message(type="stock", payload=payload, headers=headers))


async def versions():
    cases = {
        "no version or no key": (IgnoreStale(), [("t", 5), ("t", None), (None, 1), (None, 1)]),
        "each key has its own": (IgnoreStale(), [("t", 5), ("r", 1), ("t", 5), ("t", 4), ("t", 6)]),
        "a failure records none": (IgnoreStale(), [("t", 13), ("t", 12)]),
        "a first version of 0": (ParkGaps(), [("t", 0), ("t", 1), ("t", 1), ("t", 3)]),
        "first=5": (ParkGaps(first=5), [("t", 5), ("r", 6)]),
        "a dead letter is missing": (ParkGaps(first=None), [("t", 12), ("t", 13), ("t", 14)]),
    }
    for title, (policy, stocks) in cases.items():
        consumer = scripted(versions=policy, errors={KeyError: "dead"})
        consumer.on(Stock)(lambda stock: fail(KeyError()) if stock.version == 13 else None)
        print(f"{title}:", *await deliver(consumer, *(Stock(*stock) for stock in stocks)))
    consumer = scripted(versions=IgnoreStale())
    consumer.on(Stock, inbox=False, transaction=False)(lambda stock: seen.append(stock.version))
    await deliver(consumer, Stock("t", 1), Stock("t", 2), Stock("t", 1))
    print("versions without an inbox row:", taken())


async def causes():
    consumer = app.consumer("causes")

    @consumer.on("script", into=list)
    def forward(_steps, context):
        app.put(current, {}, type="note", key="a")
        context.put({}, type="note", key="b", headers={"causation-id": "own"})
        context.put(replace(context.message, id="next", key="c", topic="next"))
        seen.append(context.idempotency_key("charge"))

    headers = {"correlation-id": "request"}
    await deliver(consumer, script("", id="cause", headers=headers))
    with app.begin() as session:
        app.put(session, {}, type="note", key="outside")
    for entry in await app.store.find(Query(route="default"), limit=9):
        sent = entry.message
        print(
            sent.key, sent.topic, *(f"{name}={sent.headers[name]}" for name in sorted(sent.headers))
        )
    print("idempotency key:", *taken())
    committed()


async def async_handlers():
    async with Postroom.from_url("sqlite+aiosqlite:///shop.db", broker="memory:") as shop:
        consumer = shop.consumer("async", retry=NEVER_SOON)

        @consumer.on("script", into=list)
        async def forget_await(steps, context):
            await context.put({}, type="note", key="a")
            if steps == ["put"]:
                context.put({}, type="note", key="b")
            if steps == ["cancel"]:
                context.cancel("unknown")
            if steps == ["move"]:
                context.move("unknown", deliver_at=datetime.now(UTC) + HOUR)

        await report("not awaited", consumer, *map(script, ["put", "cancel", "move", ""]))

    consumer = app.consumer("calls", retry=NEVER_SOON)

    @consumer.on("script", transaction=False)
    async def call(_received, context):
        context.raise_if_cancelled()
        first = await context.run_sync(current)
        with suppress(KeyError):
            await context.run_sync(run_script, ["a", "raise"], context)
        await context.run_sync(run_script, ["b", "commit"], context)
        seen.append(first is await context.run_sync(current))
        puts = [await context.put({}, type="note", key="U", unique="once") for _ in range(2)]
        seen.extend(map(len, puts))

    await report("run_sync and unique puts", consumer, script(""))
    print("one session, and the puts' results:", taken())


async def batch_with_commits():
    consumer = app.consumer("batched", broker=None, batch=9, savepoint_commits=True)
    consumer.on("batched", into=list)(run_script)
    with app.begin() as session:
        scripts = [["a"], ["b", "rollback"], ["c", "commit", "d", "remove"], ["e"]]
        app.put(session, *scripts, type="batched", key="1")

    async def is_empty():
        return not await stored(consumer)

    async with app.running_consumer(consumer):
        await eventually(is_empty)
    print("rollbacks in a batch:", committed())


async def timeouts_and_patience():
    consumer = app.consumer("slow", timeout="50ms", retry=NEVER_SOON)

    @consumer.on("script", transaction=False)
    async def handle(_received):
        seen.append("the handler has run")

    @consumer.middleware
    async def hang(context):
        await context.put({}, type="note", key="a")
        await asyncio.Event().wait()
        yield

    await report("middleware counts toward the timeout", consumer, script(""))

    consumer = app.consumer("patient", versions=ParkGaps(patience="200ms"), poll="20ms")
    consumer.on(Stock)(lambda stock: seen.append(stock.version))
    await deliver(consumer, Stock("t", 1), Stock("t", 4), Stock("t", 3))
    async with app.running_consumer(consumer):
        await eventually(lambda: len(seen) >= 3)
    print("after patience:", taken(), *await deliver(consumer, Stock("t", 2)))

    consumer = scripted(rate_limit="1/h", broker=None)
    await report("a rate limit in a test", consumer, script("a"), script("b"))


async def run_worker(title, consumer, messages, is_done):
    addressed = [replace(one, topic=one.type) for one in messages]
    async with app.running_consumer(consumer):
        await app.broker.publish(addressed, timeout=timedelta(seconds=DEADLINE))
        await eventually(is_done)
    print(f"{title}:", taken(), await stored(consumer))


def number(kind, value, **fields):
    return Message(type=kind, payload=str(value).encode(), key="1", **fields)


async def workers():
    limited = app.consumer("limited", rate_limit="1/h", poll="20ms")
    limited.on("limited", into=int)(seen.append)
    first = number("limited", 1)
    expired = number("limited", 0, expires_at=datetime.now(UTC) - HOUR)
    await deliver(limited, first, expired)

    async def has_one_left():
        entries = await app.store.find(Query(route="inbox:limited"), limit=9)
        return len(seen) >= 2 and {entry.message.payload for entry in entries} == {b"0", b"3"}

    later = [first, number("limited", 2), number("limited", 3)]
    await run_worker(
        "one start an hour, besides an expired message and a copy", limited, later, has_one_left
    )

    retry = RetryPolicy(max_attempts=3, backoff=Backoff(initial="1ms"))
    for mode in ["direct", "store-first"]:
        consumer = app.consumer(mode, mode=mode, retry=retry, poll="20ms")

        @consumer.on(mode, into=int)
        def fail_twice(value, context):
            seen.append(f"{value}#{context.attempt}")
            if value == 1 and context.attempt < 3:
                raise OSError

        async def is_done(consumer=consumer):
            return "3#1" in seen and not await stored(consumer)

        await run_worker(
            f"retries, {mode}", consumer, [number(mode, one) for one in (1, 2, 3)], is_done
        )

    bulk = app.consumer("bulk", batch=9, errors={KeyError: "dead"})

    @bulk.on_batch("bulk", into=str)
    def bill_all(names, context):
        context.connection.add_all(Bill(name=name) for name in names)
        for name, own in zip(names, context.each, strict=True):
            own.put({}, type="note", key=name)
        if "c" in names:
            raise KeyError

    async def has_last_bill():
        return sql("shop.db", "select 1 from bills where name = 'e'")

    names = [number("bulk", json.dumps(name), id=name) for name in "abacde"]
    await run_worker("a batch with a copy and a failure", bulk, names, has_last_bill)
    print("it commits:", committed())


async def refusals():
    async def handle(_received):
        pass

    async def around(_context):
        yield

    def with_async_middleware():
        consumer = scripted()
        consumer.middleware(around)
        return consumer

    def mixed():
        consumer = scripted()
        consumer.on("other")(handle)
        return consumer

    elsewhere = create_engine("sqlite:///elsewhere.db")
    async with Postroom.from_engine(elsewhere, broker="memory:") as other:
        await other.store.migrate()
    cases = {
        "a begin that does not commit": lambda: scripted(begin=Sessions),
        "a begin on another database": lambda: scripted(begin=elsewhere.begin),
        "a call in broker mode": lambda: scripted(mode="broker", transaction=False),
        "a rate limit in broker mode": lambda: scripted(mode="broker", rate_limit="1/s"),
        "savepoint_commits for calls": lambda: scripted(savepoint_commits=True, transaction=False),
        "sync and async handlers": mixed,
        "async middleware, sync handler": with_async_middleware,
        "a shared type in broker mode": lambda: shared("mail", mode="broker"),
        "a shared type with an ids rule": lambda: shared("audit", ids=ids.body("id")),
    }

    def shared(name, **options):
        consumer = app.consumer(name, **options)
        consumer.on("shared")(lambda _received: None)
        return consumer

    for title, declare in cases.items():
        try:
            await asyncio.wait_for(app.run_consumer(declare(), asyncio.Event()), DEADLINE)
        except SettingsError:
            print(f"{title}: SettingsError")


async def local_and_published():
    shop = Postroom.from_url("sqlite:///both.db", broker="memory:", routes=routes[:1], observers=[])
    mail = shop.consumer("mail", retry=NEVER_SOON)
    audit = shop.consumer("audit", broker=None)
    for consumer in [mail, audit]:

        @consumer.on("shared", inbox=False)
        def handle(received, context):
            seen.append(f"{context.consumer}:{received.id}")
            if (context.consumer, received.id) == ("mail", "fails"):
                raise KeyError

    @worker_lifespan
    def client():
        yield
        raise OSError

    async def rows():
        entries = await shop.store.find(Query(), limit=9)
        return sorted(f"{entry.route} {entry.message.id} {entry.state}" for entry in entries)

    async with shop:
        await shop.store.migrate()
        with shop.begin() as session:
            shop.put(session, {}, type="shared", id="later", deliver_at=datetime.now(UTC) + HOUR)
        print(await rows())
        with shop.begin() as session:
            moved = shop.move(session, "later", deliver_at=datetime.now(UTC) + 2 * HOUR)
            print("moved and cancelled:", moved, shop.cancel(session, "later"), end=" ")
            shop.put(session, {}, type="shared", id="due", deliver_at=datetime.now(UTC) - HOUR)
            print("once it is due:", shop.cancel(session, "due"))
            shop.put(session, {}, type="shared", id="fails")
            print("an id that the outbox has:", end=" ")
        with shop.begin() as session, suppress(LookupError), session.begin_nested():
            print(raised(shop.put, session.connection(), {}, type="shared", id="due") != "nothing")
            raise LookupError

        async def is_settled():
            await drain(shop)
            return (
                len(await shop.store.find(Query(states=[State.SENT]), limit=9)) == 2
                and len(seen) >= 4
            )

        await eventually(is_settled)
        await drain(shop)
        print(*sorted(taken()))
        print(await rows())


async def main():
    Model.metadata.create_all(engine)
    async with app:
        await app.store.migrate()
        for part in [
            outcomes,
            keys,
            versions,
            causes,
            async_handlers,
            batch_with_commits,
            timeouts_and_patience,
            workers,
            refusals,
        ]:
            await part()
    await local_and_published()


asyncio.run(main())
