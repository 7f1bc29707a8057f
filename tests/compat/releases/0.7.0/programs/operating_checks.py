"""What `status`, `doctor`, `reconcile` and `rehearse` conclude, and the limits of what they keep.

docs/reference/cli.md: "It reports a consumer that seems renamed, because a rename repeats effects."
docs/guides/deploy.md: "`doctor` reports a database that is not pruned, once a sent row is twice as
old as its retention."
docs/guides/reconcile.md: "The column "overtaken by" names a later message with the same key, if the
consumer has already handled or stored one."
docs/guides/reconcile.md: "Unknown messages are never repaired, because they could take effect
twice."
docs/reference/matching.md: "`reconcile` cannot check a consumer whose `ids` is other than `ids.own`
(the default) or `ids.native`."
docs/reference/metrics.md: "So do the first 100 other routes, 100 other consumers and 100 periodic
tasks that an outbox's database or a broker knows; the rest are combined as `_other`."
docs/reference/metrics.md: "The routes in a consumer's own database have the label
`route="CONSUMER/ROUTE"`."
docs/reference/metrics.md: "A note changes neither the health nor an exit code"
docs/guides/fastapi.md: "Running handlers finish next, within `grace`. The relay then has five
seconds to send what the process has put."

Expected output:

    max_age=1h: [True, True]
    max_age=3h: [False, False]
    doctor reports a sent row of 15 days, but not of 13: True
      a prune ends that: True
    a rename: True
    lost: {'handled': 1, 'missing': 2, 'expired': 1, 'not_subscribed': 1} []
      [('alone', None), ('first', 'second')]
      of the last hour: 0 0
    ids.native: {'missing': 1} []
      repaired: 1
    ids.body: {'unknown': 1} ['billing']
      repaired: 0
    rehearse no handler: ['no_handler'] 1
    rehearse a dead letter: ['ok'] 0
    rehearse an unidentified one: ['unidentified'] 1
    19 stale in a row: note False, problems False
    20 stale in a row: note True, problems False
    one of two types is renamed: note False, problems False
    configured routes: 103
    other routes: 101 [3.0]
    a consumer's own database: ['mail/default'] ['mail', None]
    put in the last hour: ['late']
    sent in the last hour: 3 dead: 1
    a limit takes the oldest: ['dead-early']
    after the shutdown: ['last=sent', 'invoice=sent']
"""

import asyncio
from contextlib import asynccontextmanager
from datetime import timedelta

from prometheus_client import CollectorRegistry
from prometheus_client.parser import text_string_to_metric_families
from shell import drain, eventually

from postroom import IgnoreStale, Message, Postroom, Query, Route, Settings, State, ids
from postroom.brokers.memory import MemoryBroker
from postroom.errors import OperationError, UnknownType
from postroom.integrations.asgi import Lifespan
from postroom.operations import Monitor, Operations, Search, Selection
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from postroom.testing.delivering import deliver

OUTCOMES = "handled missing in_flight stored dead expired discarded not_subscribed unknown"


@asynccontextmanager
async def shop(clock=None, routes=(), **options):
    timed = {"clock": clock} if clock else {}
    store, broker = MemoryStore(**timed), MemoryBroker(**timed)
    app = Postroom(Settings(routes=routes), store=store, broker=broker, observers=[])
    options = {"errors": {LookupError: "dead"}, "poll": "20ms"} | timed | options
    billing = app.consumer("billing", begin=store.begin, **options)

    @billing.on("order")
    def bill(received):
        if received.id.startswith("dead"):
            raise LookupError

    async with app:
        await drain(app)
        yield app, billing, Operations(app)


def order(message_id, **fields):
    fields = {"type": "order", "key": "42", "payload": b"{}"} | fields
    return Message(id=message_id, **fields)


def put(app, *messages):
    with app.store.begin() as transaction:
        app.put(transaction, *messages)


async def lose(app, *messages):
    """Send the messages, and let another program take them from billing's queue."""
    put(app, *messages)
    await drain_relay(app)
    async with app.broker.subscribe(["order"], group="billing", prefetch=99) as deliveries:
        for _ in range(sum(one.type == "order" for one in messages)):
            await (await anext(deliveries)).ack()


async def drain_relay(app):
    async def are_sent():
        await app.relay().step()
        return not await app.store.find(Query(route="default", states=[State.READY]), limit=1)

    await eventually(are_sent)


async def has_code(operations, code, **options):
    return code in {one.code for one in (await operations.status(**options)).findings}


async def ages():
    clock = ManualClock()
    async with shop(clock) as (app, _, operations):
        put(app, order("queued"))
        await drain_relay(app)
        put(app, order("unsent"))
        clock.advance(timedelta(hours=2))
        for hours in [1, 3]:
            limit = timedelta(hours=hours)
            names = ["message_too_old", "consumer_behind"]
            print(
                f"max_age={hours}h:",
                [await has_code(operations, name, max_age=limit) for name in names],
            )


async def doctor():
    clock = ManualClock()
    async with shop(clock) as (app, _, operations):

        async def count():
            report = await operations.checks()
            return len(report.findings) + len(report.warnings)

        put(app, order("old"))
        await drain(app)
        clock.advance(timedelta(days=13))
        before = await count()
        clock.advance(timedelta(days=2))
        print("doctor reports a sent row of 15 days, but not of 13:", await count() > before)
        await operations.prune().apply(actor="ada")
        print("  a prune ends that:", await count() == before)

        put(app, order("new"))
        await drain(app)
        renamed = Postroom(Settings(), store=app.store, broker=app.broker, observers=[])
        renamed.consumer("invoicing", begin=app.store.begin).on("order")(lambda _order: None)
        async with renamed:
            report = await Operations(renamed).checks()
        texts = [f"{one.about} {one.problem}" for one in (*report.findings, *report.warnings)]
        print("a rename:", any("billing" in text and "invoicing" in text for text in texts))


async def balances():
    async def report(title, operations):
        found = await operations.reconcile()
        counts = [
            (name, getattr(one, name)) for one in found.consumers for name in OUTCOMES.split()
        ]
        print(f"{title}:", {name: count for name, count in counts if count}, list(found.unchecked))
        return found

    clock = ManualClock()
    async with shop(clock) as (app, billing, operations):
        brief = order("brief", key="43", expires_at=clock.now() + timedelta(hours=1))
        secret = order("secret", key="44", headers={"postroom-sensitive": "true"})
        others = [order("alone", key="45"), order("viewed", type="viewed")]
        await lose(app, order("first"), order("second"), brief, secret, *others)
        await deliver(billing, order("second"))
        clock.advance(timedelta(hours=2))
        found = await report("lost", operations)
        print(" ", sorted((one.id, one.overtaken_by) for one in found.messages()))
        recent = await operations.reconcile(Selection(since=clock.now() - timedelta(hours=1)))
        print("  of the last hour:", recent.sent, recent.missing)
    for title, rule in {"ids.native": ids.native, "ids.body": ids.body("id")}.items():
        async with shop(ids=rule) as (app, _, operations):
            await lose(app, order("first"))
            found = await report(title, operations)
            try:
                print("  repaired:", (await operations.repair(found).apply(actor="ada")).count)
            except OperationError:
                print("  repaired: 0")


async def rehearsals():
    cases = {
        "no handler": ({}, [order("a", type="refund")]),
        "a dead letter": ({}, [order("dead")]),
        "an unidentified one": ({"ids": lambda _delivery: None}, [order("a")]),
    }
    for title, (options, messages) in cases.items():
        async with shop(**options) as (_, billing, operations):
            await deliver(billing, *messages)
            found = await operations.rehearse()
            print(f"rehearse {title}:", [one.result for one in found.types], found.failures)


async def notes():
    async def report(title, operations):
        status = await operations.status()
        has_note = "skip_advice" in {notice.code for notice in status.warnings}
        print(f"{title}: note {has_note}, problems {bool(status.problems)}")

    for count in [19, 20]:
        async with shop(versions=IgnoreStale()) as (app, _, operations):
            put(app, order("newest", version=99))
            put(app, *(order(f"old{number}", version=number + 1) for number in range(count)))
            await drain(app)
            await report(f"{count} stale in a row", operations)
    async with shop(errors={UnknownType: "ignore"}) as (app, _, operations):
        put(app, order("a"), order("b", type="renamed", topic="order"), order("c"))
        await drain(app)
        await report("one of two types is renamed", operations)


async def gauges(app, name):
    monitor = Monitor(app, registry=CollectorRegistry())
    async with monitor.running():
        text = await monitor.metrics()
    families = text_string_to_metric_families(text.decode() if isinstance(text, bytes) else text)
    return [one for family in families for one in family.samples if one.name == name and one.value]


async def labels():
    routes = tuple(Route(name=f"r{number}", types=[f"t{number}"]) for number in range(103))
    async with shop(routes=routes) as (app, _, _):
        put(app, *(order(f"m{number}", type=f"t{number}") for number in range(103)))
        print("configured routes:", len(await gauges(app, "postroom_outbox_messages")))
        async with Postroom(Settings(), store=app.store, broker=app.broker) as other:
            found = await gauges(other, "postroom_outbox_messages")
        rest = [one.value for one in found if one.labels["route"] == "_other"]
        print("other routes:", len(found), rest)

    async with shop() as (app, _, _), Postroom(Settings(store="memory:")) as ledger:
        mail = app.consumer("mail", begin=ledger.store.begin, store=ledger.store)
        mail.on("order")(lambda _order: None)
        put(ledger, order("follow-up"))
        found = await gauges(app, "postroom_outbox_messages")
        print("a consumer's own database:", [one.labels["route"] for one in found], end=" ")
        print([one.labels.get("consumer") for one in await gauges(app, "postroom_database_up")])


async def searches():
    clock = ManualClock()
    async with shop(clock) as (app, _, operations):
        put(app, order("dead-early"), order("early"))
        clock.advance(timedelta(hours=2))
        put(app, order("late"))
        await drain(app)
        hour_ago = clock.now() - timedelta(hours=1)
        found = await operations.find(Search(route="default", since=hour_ago))
        print("put in the last hour:", [one.message.id for one in found.entries])
        sent = await operations.replay_sent(Selection(since=hour_ago)).preview()
        dead = await operations.dead_letters(Selection(since=hour_ago))
        print("sent in the last hour:", sent.count, "dead:", dead.total)
        await operations.replay_sent(Selection(since=hour_ago), limit=1).apply(actor="ada")
        ready = await operations.find(Search(states=[State.READY]))
        print("a limit takes the oldest:", [one.message.id for one in ready.entries])


async def shutdown():
    app = Postroom(Settings(store="memory:", broker="memory:"), observers=[])
    billing = app.consumer("billing", begin=app.store.begin)
    started, stopping = asyncio.Event(), asyncio.Event()

    @billing.on("order", transaction=False)
    async def bill(_order):
        started.set()
        await stopping.wait()
        await asyncio.sleep(0.3)
        put(app, order("invoice", type="invoice"))

    async with Lifespan(app, monitor=Monitor(app, registry=CollectorRegistry()))(None):
        await eventually(lambda: app.health.report().ready)
        put(app, order("last"))
        await started.wait()
        stopping.set()
    await app.store.open()
    rows = await app.store.find(Query(), limit=9)
    print("after the shutdown:", [f"{one.message.id}={one.state}" for one in rows])


for part in [ages, doctor, balances, rehearsals, notes, labels, searches, shutdown]:
    asyncio.run(part())
