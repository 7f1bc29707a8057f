"""Fill a store and an embedded broker with rows in every state, and read them back.

The tests of old recordings rely on these ids and states: add rows, but keep the existing ones.
"""

import asyncio
import hashlib
import json
from contextlib import asynccontextmanager, closing, contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from operator import itemgetter
from pathlib import Path
from uuid import UUID

import psycopg
import pymysql

import postroom
from postroom import (
    Consumer,
    Context,
    Message,
    ParkGaps,
    Postroom,
    Query,
    Settings,
    State,
    SyncOutbox,
)
from postroom.codecs import encode
from postroom.connections import run, sqlite3_transactions
from postroom.store import Failure, Kept
from postroom.store.outcome import Dead, Retry, Sent, Settled
from postroom.stores.memory import MemoryStore
from postroom.stores.sqlite import SqliteStore
from postroom.testing.clock import ManualClock
from postroom.testing.delivering import deliver
from tests.compat.recordings import plain
from tests.support.mysql import connect_arguments

START = datetime(2025, 1, 1, 12, 0, 0, 123456, tzinfo=UTC)
HOUR = timedelta(hours=1)
HANG = 60
TYPE, TOPIC = "shop.order-placed", "orders"
SCHEMA = "compat_schema"
MSSQL_URL = "mssql://me@localhost/shop"  # nothing connects to it
# Each message's name and key, in the order of writing.
ROWS = {
    "sent": "Köln",
    "ready-1": "注文-📦",
    "ready-2": "注文-📦",
    "ready-3": "注文-📦",
    "keyless": None,
    "waiting": "it's",
    "held-by-waiting": "it's",
    "parked": "ключ",
    "held-by-parked": "ключ",
    "dead": "Köln",
    "discarded": None,
    "replayed": None,
}
OUTCOMES = {
    "sent": Sent(),
    "waiting": Retry(HOUR, "später"),
    "parked": Dead("zu groß", blocks=True),
    "dead": Dead("ungültig", blocks=False),
    "discarded": Dead("obsolete", blocks=False),
    "replayed": Sent(),
}


def message(name, **changes):
    """Return a message with a fixed id, a binary payload and its name in a header."""
    made = Message(
        id="019421bc-aa7b-7000-8000-" + hashlib.sha256(name.encode()).hexdigest()[:12],
        type=TYPE,
        topic=TOPIC,
        key=ROWS.get(name),
        payload=b"\x00\xff\x80" + name.encode(),
        content_type="application/x-order",
        headers={"name": name, "note": 'grüß "dich"'},
    )
    return replace(made, **changes)


def described(message):
    """Return JSON values. Headers that hold JSON are parsed, so that a release can add members."""
    headers = {
        name: json.loads(text) if name in {"postroom-fields", "postroom-unidentified"} else text
        for name, text in message.headers.items()
    }
    return plain(message) | {"headers": headers}


def name_of(message):
    return message.headers["name"]


def versioned(version):
    return message(f"version-{version}", key="Zürich", version=version)


def consumer(name, store, begin, handled, **options):
    """Return a consumer that appends what it handles to `handled`."""
    made = Consumer(name, begin=begin, store=store, **options)
    made.on(TYPE, topic=TOPIC)(lambda message, _context: handled.append(message))
    return made


@asynccontextmanager
async def opened(driver):
    await driver.open()
    try:
        yield driver
    finally:
        await driver.close()


@asynccontextmanager
async def application(path, *, now=START):
    """Yield an open application on a migrated SQLite file, and a `begin` for that file."""
    store = SqliteStore(path, clock=ManualClock(now))
    with closing(sqlite3_transactions(path)) as begin:
        async with Postroom(Settings(broker="memory:"), store=store, observers=[]) as app:
            await store.migrate()
            yield app, begin


@asynccontextmanager
async def running(consumer):
    """Run a consumer of stored messages during the block, and yield its task."""
    stop = asyncio.Event()
    task = asyncio.create_task(consumer.run(None, stop))
    try:
        yield task
    finally:
        stop.set()
        await task


async def consume_until(consumer, *left):
    """Work off the consumer's stored messages until only these are left."""
    query = Query(route=f"inbox:{consumer.name}")
    async with running(consumer) as task, asyncio.timeout(HANG):
        while not task.done() and any(
            entry.state != State.SENT and entry.message.headers.get("name") not in left
            for entry in await find(consumer.store, query)
        ):
            await asyncio.sleep(0.02)


@asynccontextmanager
async def running_relay(app):
    async with opened(app.broker), app.running_relay():
        yield


async def send(store, begin, message):
    """Put the message, and mark it as sent."""
    with begin() as connection:
        SyncOutbox(store).put(connection, message)
    await mark_sent(store)


async def mark_sent(store):
    """Mark the only ready message as sent."""
    lanes = (
        await store.lease("sender", routes={"default": True}, lease=HOUR, renewal=HOUR / 10)
    ).lanes
    (entry,) = await store.read(lanes, limit=100, per_lane=100, max_bytes=10_000)
    await store.settle(lanes, [Settled(entry, Sent())], keep=True)
    await store.leave("sender")


def keep(store, begin, consumer_name, message):
    """Store the message in a consumer's inbox."""
    with begin() as connection:
        run(connection, store.keep([Kept(consumer_name, message)]))


async def find(store, query):
    return await store.find(query, limit=100)


async def change(method, query):
    """Call a store's `replay`, `release` or `discard`, and return the number of changed rows."""
    return await method(query, limit=1000, actor="Zoë", dry_run=False)


async def entries(store):
    return await find(store, Query())


async def portable_entries(store):
    """Return the rows, whose payloads are text, in a form that is the same in each run.

    They are sorted by content, and each random id is replaced with the number of its first row.
    """
    rows = [
        plain(entry.message)
        | {"payload": entry.message.payload.decode()}
        | {name: plain(getattr(entry, name)) for name in ("route", "state", "attempts", "due_at")}
        for entry in await entries(store)
    ]
    rows.sort(key=itemgetter("route", "type", "payload"))
    text = json.dumps(rows)
    for number, row in enumerate(rows):
        # A hook's id derives from the random one of its call.
        if UUID(row["id"]).version == 7 or row["type"].endswith(":failed"):
            text = text.replace(row["id"], f"id of row {number}")
    return json.loads(text)


async def stored_messages(store):
    """Return each row's message with its route, for payloads that are text."""
    return [
        plain(entry.message) | {"route": entry.route, "payload": entry.message.payload.decode()}
        for entry in await entries(store)
    ]


@contextmanager
def postgresql_transaction(url):
    with psycopg.connect(url) as connection, connection.transaction():
        yield connection


@contextmanager
def mysql_transaction(url):
    with pymysql.connect(**connect_arguments(url)) as connection:
        connection.begin()
        yield connection
        connection.commit()


async def fill_store(store, begin, clock):
    await store.migrate()
    messages = [message(name) for name in ROWS]
    times = {"deliver_at": clock.now() + HOUR, "expires_at": clock.now() + 1000 * HOUR}
    with begin() as connection:
        SyncOutbox(store).put(connection, *messages, message("scheduled", version=2**40, **times))
        run(connection, store.keep([Kept("billing", one) for one in messages]))
        run(connection, store.mark("billing", message("sent").id))
        run(connection, store.start("billing", "crashing", 1, most=1))
    clock.advance(1)
    # The outbox relay never leaves, as if killed: it still owns its lanes in the recording.
    for route, relay in [("default", "killed"), ("inbox:billing", "stopped")]:
        lanes = (
            await store.lease(relay, routes={route: True}, lease=HOUR / 60, renewal=HOUR / 600)
        ).lanes
        read = await store.read(lanes, limit=100, per_lane=100, max_bytes=10_000)
        by_name = {name_of(entry.message): entry for entry in read}
        await store.settle(lanes, [Settled(by_name[n], o) for n, o in OUTCOMES.items()], keep=True)
        await store.hold(lanes, [by_name["held-by-waiting"], by_name["held-by-parked"]])
    await store.leave("stopped")
    await change(store.discard, Query(ids=[message("discarded").id]))
    sent = Query(ids=[message("replayed").id], route="default", states=[State.SENT])
    assert await change(store.replay, sent) == 1
    failed = partial(Failure, message_id=message("dead").id, at=clock.now())
    await store.record_failures(
        [
            failed(route="default", outcome="retry", error="später", attempt=1),
            failed(route="inbox:billing", outcome="dead", error="ungültig"),
        ]
    )
    await deliver(consumer("billing", store, begin, []), message("handled", id="fremd-ü"))
    ledger = consumer("ledger", store, begin, [], versions=ParkGaps(), clock=clock)
    await deliver(ledger, versioned(1), versioned(3))


async def read_store(store):
    stats = plain(await store.stats())
    del stats["schema_version"]
    return {
        "failures": plain(await store.failures(message("dead").id)),
        "entries": plain(await entries(store)),
        "audit": plain(await store.audit(limit=100)),
        "inboxes": plain(await store.inboxes(window=HOUR)),
        "stats": stats,
    }


def broker_messages():
    times = {"deliver_at": START, "expires_at": datetime(2200, 1, 1, tzinfo=UTC)}
    names = ["sent", "dead", "waiting", "held-by-waiting", "ready-1", "ready-2", "keyless"]
    return [message(name, version=2**40, **times) for name in names]


@asynccontextmanager
async def filled_broker(broker):
    """Within the block, deliveries are done, dead, delayed, out, behind, ready and unclaimed."""
    messages = [*broker_messages(), message("unclaimed", topic="unclaimed")]
    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as deliveries:
        assert not any(await broker.publish(messages, timeout=HOUR))
        await (await anext(deliveries)).ack()
        await (await anext(deliveries)).reject("ungültig")
        await (await anext(deliveries)).retry(HOUR, "später")
        await anext(deliveries)
        yield


async def read_broker(broker):
    return plain({"queues": await broker.queues(), "dead_letters": await broker.dead_letters()})


@postroom.message(TYPE, key="city", version="version", revision=2)
@dataclass
class Order:
    city: str
    version: int
    customer: UUID
    total: Decimal
    placed_at: datetime
    signature: bytes


ORDER = Order("Köln", 7, UUID(int=1), Decimal("9.90"), START, b"\x00\xff")


def encoding():
    """Return an encoded event, and an idempotency key, which outside services store."""
    encoded = replace(encode(ORDER), id=message("order").id)
    outbox = SyncOutbox(MemoryStore())
    context = Context(
        consumer="billing", message=encoded, attempt=1, connection=None, outbox=outbox
    )
    return {
        "message": plain(encoded) | {"payload": encoded.payload.decode()},
        "idempotency_key": context.idempotency_key("charge"),
    }


def migration_checksums():
    return {
        f"{path.parts[-3]}/{path.name}": hashlib.sha256(
            path.read_text("utf-8").encode()
        ).hexdigest()
        for path in sorted(Path(postroom.__file__).parent.glob("**/migrations/*.sql"))
    }
