"""How many handlers run at once, what a batch shares, and where each mode keeps a failure.

docs/guides/consumers.md: "Up to `concurrency` handlers (default 8) run at once, and messages with
the same key run sequentially."
docs/guides/consumers.md: "If one message fails, the batch is rolled back and divided, so a handler
can run twice for a message that did not fail."
docs/guides/consumers.md: "`context.connection` is their shared transaction, and `context.each[0]`
is the first event's context."
docs/guides/consumers.md: "`"direct"` (default) | Messages are handled at once, and stored only if
they fail."
docs/guides/external-calls.md: "Without an inbox row, the handler also runs for duplicates"
docs/explain/ordering.md: "`ParkGaps()` | Skipped | Waits as a stored message"
docs/explain/ordering.md: "With `version: int = 0`, three messages that omit the field are all
handled; after a message with version 5, a fourth is skipped."
docs/reference/handlers.md: "A rate limit cannot be combined with `batch`"

Expected output:

    at once, by default: 8
    without keys: 8
    with concurrency=3: 3
    of one key: 1 [0, 1, 2, 3, 4]
    runs before the failure: [1, 2, 3] ; the first ran again: True
    committed: [1, 2, 4, 5, 6]
    divided: True
    on_batch: [[1, 2, 3, 4], [5, 6]] m1 m2 m3 m4 m5 m6
    direct, keep_handled=False: inbox ['m0 dead'], broker []
    store-first, keep_handled=False: inbox ['m0 dead'], broker []
    store-first, keep_handled=True: inbox ['m0 dead', 'm1 sent'], broker []
    broker, keep_handled=False: inbox [], broker ['m0']
    unset: done done done done [2, 1, 2, 3] then [2, 1, 2, 3]
    stale: done stale stale done [2, 3] then [2, 3]
    gaps: stored done done done [1, 2, 3] then [1, 2, 3]
    near: stored [] then [6]
    any: done stale stale done [2, 3] then [2, 3]
    default versions: done done done done stale
    inbox=False: done done
    rate limit and batch: SettingsError
    ParkGaps in broker mode: SettingsError
    no concurrency: SettingsError
    unknown action: SettingsError
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial

from shell import DEADLINE, drain, eventually, raised, sql

from postroom import (
    IgnoreStale,
    Message,
    ParkGaps,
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
from postroom.testing.delivering import deliver

HANG = timedelta(seconds=DEADLINE)


def application(name, *routes):
    settings = Settings(store=f"sqlite:///{name}.db", broker="memory:", routes=routes)
    return Postroom(settings, observers=[]), sqlite3_transactions(f"{name}.db")


def order(number, key=None, **fields):
    fields = {"id": f"m{number}", "payload": str(number).encode()} | fields
    return Message(type="order", topic="order", key=key, **fields)


async def most_at_once(keys, expected, **options):
    app = Postroom(Settings(store="memory:", broker="memory:"), observers=[])
    consumer = app.consumer("billing", begin=app.store.begin, **options)
    running, peaks, done, release = set(), [], [], asyncio.Event()

    @consumer.on("order", into=int, transaction=False)
    async def bill(number):
        running.add(number)
        peaks.append(len(running))
        await release.wait()
        running.remove(number)
        done.append(number)

    async with app:
        await app.broker.publish([order(*pair) for pair in enumerate(keys)], timeout=HANG)
        async with app.running_consumer(consumer):
            with suppress(TimeoutError):
                await asyncio.wait_for(eventually(lambda: len(running) >= expected), 30)
            await asyncio.sleep(0.3)  # time for a handler too many to start
            release.set()
            await eventually(lambda: len(done) == len(keys))
    return max(peaks), done


async def concurrency():
    distinct = [f"key-{number}" for number in range(20)]
    print("at once, by default:", (await most_at_once(distinct, 8))[0])
    print("without keys:", (await most_at_once([None] * 20, 8))[0])
    print("with concurrency=3:", (await most_at_once(distinct, 3, concurrency=3))[0])
    print("of one key:", *await most_at_once(["same"] * 5, 1))


async def batches():
    app, begin = application(
        "batches", Route(name="local", types=["order"], consumers=["billing", "bulk"]), Route()
    )
    observed, runs, sizes = [], [], []
    options = {"begin": begin, "broker": None, "batch": 4, "errors": {LookupError: "dead"}}
    billing = app.consumer("billing", observers=[observed.append], **options)
    bulk = app.consumer("bulk", **options)

    @billing.on("order", into=int)
    def bill(number, context):
        runs.append(number)
        context.connection.execute("insert into bills values (?)", [number])
        if number == 3:
            raise LookupError

    @bulk.on_batch("order", into=int)
    def bill_all(numbers, context):
        sizes.append(numbers)
        for number, own in zip(numbers, context.each, strict=True):
            own.put(number, type="billed", key="42")

    sql("batches.db", "create table bills (number)")
    async with app:
        await app.store.migrate()
        with begin() as connection:
            app.put(connection, *(order(number, "42") for number in range(1, 7)))
        async with app.running_consumer(billing), app.running_consumer(bulk):
            stored = "select 1 from postroom_outbox where route like 'inbox:%' and state != 'dead'"
            await eventually(lambda: not sql("batches.db", stored))
        puts = await app.store.find(Query(route="default"), limit=9)
    print("runs before the failure:", runs[:3], "; the first ran again:", runs.count(1) > 1)
    print("committed:", sql("batches.db", "select number from bills order by rowid"))
    print("divided:", any(isinstance(event, events.BatchDivided) for event in observed))
    print("on_batch:", sizes, *(entry.message.headers["causation-id"] for entry in puts))


async def modes():
    for mode, keep_handled in [
        ("direct", False),
        ("store-first", False),
        ("store-first", True),
        ("broker", False),
    ]:
        app, begin = application(f"{mode}-{keep_handled}")
        observed = []
        billing = app.consumer(
            "billing",
            begin=begin,
            mode=mode,
            keep_handled=keep_handled,
            retry=RetryPolicy(max_attempts=1),
            observers=[observed.append],
        )
        billing.on("order", into=int)(lambda number: 1 / number)
        async with app:
            await app.store.migrate()
            await app.broker.publish([order(1), order(0)], timeout=HANG)
            await drain(app)
            rows = await app.store.find(Query(), limit=9)
            in_broker = [letter.message.id for letter in await app.broker.dead_letters("billing")]
        states = sorted(f"{entry.message.id} {entry.state}" for entry in rows)
        print(f"{mode}, {keep_handled=}: inbox {states}, broker {in_broker}")


@message("stock", key="product", version="version")
@dataclass
class Stock:
    product: str
    version: int = 0


async def versions():
    app, begin = application("versions")
    policies = {
        "unset": None,
        "stale": IgnoreStale(),
        "gaps": ParkGaps(),
        "near": ParkGaps(most=2),
        "any": ParkGaps(first=None),
    }
    handled = []
    async with app:
        await app.store.migrate()
        for name, policy in policies.items():
            consumer = app.consumer(name, begin=begin, versions=policy, broker=None)
            consumer.on(Stock)(lambda stock: handled.append(stock.version))
            sent = [6] if name == "near" else [2, 1, 2, 3]
            results = await deliver(consumer, *(Stock("tea", version) for version in sent))
            print(f"{name}:", *results, handled, end=" ")
            stored = Query(route=f"inbox:{name}", states=[State.READY, State.WAITING, State.HELD])
            async with app.running_consumer(consumer):
                await eventually(partial(has_none, app, stored))
            print("then", handled)
            handled.clear()

        omitted = [Message(type="stock", payload=b'{"product": "rice"}') for _ in range(4)]
        consumer = app.consumer("defaults", begin=begin, versions=IgnoreStale())
        consumer.on(Stock)(lambda _stock: None)
        print(
            "default versions:",
            *await deliver(consumer, *omitted[:3], Stock("rice", 5), omitted[3]),
        )

        search = app.consumer("search", begin=begin)
        search.on("order", inbox=False)(lambda _order: None)
        print("inbox=False:", *await deliver(search, order(1), order(1)))
    refused = {
        "rate limit and batch": {"rate_limit": "5/s", "batch": 2},
        "ParkGaps in broker mode": {"versions": ParkGaps(), "mode": "broker"},
        "no concurrency": {"concurrency": 0},
        "unknown action": {"errors": {KeyError: "skip"}},
    }
    for title, options in refused.items():
        print(f"{title}:", raised(app.consumer, "refused", begin=begin, **options))


async def has_none(app, query):
    return not await app.store.find(query, limit=1)


for part in [concurrency, batches, modes, versions]:
    asyncio.run(part())
