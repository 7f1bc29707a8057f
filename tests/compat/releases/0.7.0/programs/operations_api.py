"""Searches, timelines, warnings, gauges and erasures, as scripts and admin pages see them.

docs/reference/operations.md: "`Selection()` matches everything, but empty `ids` or `causes` are
rejected"
docs/reference/operations.md: "After a preview, `apply` changes at most as many messages as were
counted"
docs/reference/operations.md: "A result's `warnings` are `Notice` objects, whose `message` explains
the case and whose `code` is stable"
docs/reference/cli.md: "A running `Postroom` records the last 20 failures per message and route in
the background, with 1,000 characters of each error."
docs/reference/cli.md: "An inbox drops later duplicates of a discarded message"
docs/reference/cli.md: "Each key's messages are replayed in order of version, or else of age."
docs/guides/tasks.md: "So `postroom dead replay --type ship` leaves out a call whose hook has run or
will run."
docs/guides/erase.md: "The SHA-256 hashes of the key and the ids stay, so duplicates, stale versions
and gaps are still detected."
docs/reference/metrics.md: "All are stale, or duplicates | 20 in a row are, and none has taken
effect for 15 minutes, or they are ten times as many as ever did"
docs/reference/settings.md: "`automatic` | `false` | relays prune once an hour"

Expected output:

    a chain, newest first: ['caused', 'first']
    pages: 2 1 None
    timeline: caused handled put sent handled
    an unknown id: MessageNotFound
    empty ids: InvalidOperation
    a discard that names no consumer: InvalidOperation
    a copy of a discarded message: duplicate
    previewed 2, replayed 2: ['v1', 'v2'] ['out_of_order']
    an unknown id: MessageNotFound
    an unknown consumer: ConsumerNotFound
    postroom_broker_up{broker="default"} 1.0
    postroom_database_up 1.0
    postroom_dead_letters{consumer="billing"} 1.0
    postroom_operator_paused{consumer="billing"} 1.0
    postroom_outbox_messages{route="default",state="ready"} 1.0
    postroom_outbox_messages{route="default",state="scheduled"} 1.0
    failures kept: 20 of 1000 characters
    a call whose hook has run: DuplicateRisk, with allow_duplicates: 1
    left after an erasure: ['kept'] ; the audit log names the key: False
    still detected: duplicate stale
    19 duplicates in a row: []
    20 duplicates in a row: ['skip_advice']
    a relay prunes nothing by itself: 3, a prune takes 1 and leaves ['dead=dead', 'new=sent']
"""

import asyncio
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from functools import partial

from prometheus_client import CollectorRegistry
from shell import DEADLINE, drain, eventually, raised

from postroom import Backoff, IgnoreStale, Message, Postroom, Query, RetryPolicy, Settings, events
from postroom.errors import OperationError
from postroom.operations import Monitor, Operations, Search, Selection
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from postroom.testing.delivering import deliver

HANG = timedelta(seconds=DEADLINE)
handled, failing = [], set()


@asynccontextmanager
async def shop(**options):
    handled.clear()
    failing.clear()
    app = Postroom(Settings(store="memory:", broker="memory:"), observers=[])
    options = {"errors": {LookupError: "dead"}, "poll": "20ms"} | options
    billing = app.consumer("billing", begin=app.store.begin, **options)

    @billing.on("order")
    def bill(order, context):
        if order.id in failing:
            raise LookupError(f"{order.key} " + "x" * 2000)
        handled.append(order.id)
        if order.id == "first":
            context.put({}, type="order", id="caused")

    async with app:
        yield app, billing, Operations(app)


def order(message_id, **fields):
    return Message(**{"id": message_id, "type": "order", "key": "42", "payload": b"{}"} | fields)


def put(app, *messages):
    with app.store.begin() as transaction:
        app.put(transaction, *messages)


def codes(result, *wanted):
    return sorted({notice.code for notice in result.warnings} & set(wanted))


async def refusal(operation):
    try:
        await operation
    except OperationError as error:
        return type(error).__name__
    return "nothing"


async def searches():
    async with shop() as (app, _, operations):
        await drain(app)
        put(app, order("first"), order("unrelated", key="43"))
        await drain(app)
        chain = await operations.find(Search(correlation_id="first"))
        print("a chain, newest first:", [entry.message.id for entry in chain.entries])
        page = await operations.find(limit=2)
        rest = await operations.find(limit=2, cursor=page.next_cursor)
        print("pages:", len(page.entries), len(rest.entries), rest.next_cursor)
        timeline = await operations.timeline("first")
        print(
            "timeline:",
            *sorted({step.kind for step in timeline.steps}),
            timeline.consumers[0].state,
        )
        print("an unknown id:", await refusal(operations.timeline("unknown")))
        print("empty ids:", raised(Selection, ids=[]))


async def dead_letters():
    async with shop() as (app, billing, operations):
        failing.update(["v2", "v1", "gone", "extra"])
        await deliver(
            billing, order("v2", version=2), order("v1", version=1), order("gone", key="43")
        )
        print(
            "a discard that names no consumer:",
            raised(operations.discard_dead, Selection(key="43")),
        )
        await operations.discard_dead(Selection(consumer="billing", key="43")).apply(actor="ada")
        print("a copy of a discarded message:", *await deliver(billing, order("gone", key="43")))
        change = operations.replay_dead(Selection(consumer="billing"))
        preview = await change.preview()
        await deliver(billing, order("extra", key="44"))
        failing.clear()
        result = await change.apply(actor="ada")
        await drain(app)
        print(
            f"previewed {preview.count}, replayed {result.count}:",
            handled,
            codes(preview, "out_of_order"),
        )
        print(
            "an unknown id:", await refusal(operations.replay_dead(Selection(ids=["x"])).preview())
        )
        print(
            "an unknown consumer:", await refusal(operations.dead_letters(Selection(consumer="x")))
        )

        monitor = Monitor(app, registry=CollectorRegistry())
        put(app, order("waits"), order("later", deliver_at=datetime.now(UTC) + timedelta(days=1)))
        await operations.pause("billing", actor="ada")
        async with monitor.running():
            text = await monitor.metrics()
        names = (
            "postroom_outbox_messages",
            "postroom_dead_letters{",
            "postroom_operator_paused",
            "postroom_database_up",
            "postroom_broker_up",
        )
        lines = (text.decode() if isinstance(text, bytes) else text).splitlines()
        print(
            *sorted(line for line in lines if line.startswith(names) and not line.endswith(" 0.0")),
            sep="\n",
        )


async def failure_history():
    retry = RetryPolicy(max_attempts=23, backoff=Backoff(initial="1ms", maximum="1ms"))
    async with shop(retry=retry, errors={}, poll="5ms") as (app, billing, _):
        failing.add("m1")
        put(app, order("m1"))

        async def failures():
            recorded = await app.store.failures("m1")
            return any(failure.outcome == "dead" for failure in recorded) and recorded

        async with app.running_consumer(billing), app.running_relay():
            recorded = await eventually(failures)
        print(
            "failures kept:",
            len(recorded),
            "of",
            max(len(one.error) for one in recorded),
            "characters",
        )


async def hooks():
    app = Postroom(Settings(store="memory:"), observers=[])
    tasks = app.consumer(
        "tasks", begin=app.store.begin, broker=None, errors={LookupError: "dead"}, poll="20ms"
    )
    ran = []

    @app.task
    def ship(order_id: int):
        raise LookupError(order_id)

    @ship.on_failure
    def give_up(error: str, order_id: int):
        ran.append((error, order_id))

    async def only_dead():
        return ran and len(await app.store.find(Query(), limit=9)) == 1

    async with app:
        with app.store.begin() as transaction:
            ship.defer(transaction, 7)
        async with app.running_consumer(tasks):
            await eventually(only_dead)
        operations, selection = Operations(app), Selection(type="ship")
        print(
            "a call whose hook has run:",
            await refusal(operations.replay_dead(selection).preview()),
            end=", ",
        )
        allowed = await operations.replay_dead(selection, allow_duplicates=True).preview()
        print("with allow_duplicates:", allowed.count)


async def erasure():
    async with shop(versions=IgnoreStale()) as (app, billing, operations):
        await drain(app)
        failing.add("dead")
        key = "customer-42"
        put(
            app, order("sent", key=key, version=2), order("dead", key=key, version=3), order("kept")
        )
        await drain(app)
        await operations.erase(key).apply(actor="ada")
        left = [entry.message.id for entry in await app.store.find(Query(), limit=9)]
        print(
            "left after an erasure:",
            left,
            "; the audit log names the key:",
            key in str(await operations.audit()),
        )
        copies = order("sent", key=key, version=2), order("old", key=key, version=1)
        print("still detected:", *await deliver(billing, *copies))


async def duplicate_notes():
    for copies in [19, 20]:
        observed = []
        async with shop(observers=[observed.append]) as (app, billing, operations):
            async with app.running_consumer(billing):
                for count in range(1, copies + 2):
                    await app.broker.publish([order("m1", topic="order")], timeout=HANG)
                    await eventually(partial(has_acknowledged, observed, count))
            print(f"{copies} duplicates in a row:", codes(await operations.status(), "skip_advice"))


def has_acknowledged(observed, count):
    return sum(isinstance(event, events.Acknowledged) for event in observed) == count


async def pruning():
    clock = ManualClock()
    settings = Settings.from_mapping({"broker": "sqlite:///broker.db", "retention": {"sent": "1d"}})
    async with Postroom(settings, store=MemoryStore(clock=clock), observers=[]) as app:
        put(app, order("old"), order("dead", expires_at=clock.now() + timedelta(seconds=1)))
        clock.advance(2)
        await drain(app)
        clock.advance(timedelta(hours=25))
        put(app, order("new"))
        await drain(app)
        print(
            "a relay prunes nothing by itself:",
            len(await app.store.find(Query(), limit=9)),
            end=", ",
        )
        result = await Operations(app).prune().apply(actor="ada")
        print(
            "a prune takes",
            result.sent,
            "and leaves",
            [f"{one.message.id}={one.state}" for one in await app.store.find(Query(), limit=9)],
        )


for part in [searches, dead_letters, failure_history, hooks, erasure, duplicate_notes, pruning]:
    asyncio.run(part())
