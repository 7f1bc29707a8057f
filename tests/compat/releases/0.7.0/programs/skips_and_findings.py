"""What `status` counts as skipped, which findings it has, and what is only a note.

docs/guides/monitoring.md: "Each delivery that ends without an effect is counted by reason and type,
in every mode and for tasks."
docs/reference/metrics.md: "They outlast a stop or a restart"
docs/reference/metrics.md: "Each worker keeps 50 types for each reason, with names of up to 120
characters, and counts the rest as `_other`."
docs/reference/metrics.md: "A note changes neither the health nor an exit code, because the
behaviour may be intended."
docs/reference/metrics.md: "`handler_failing` | a message, call or tick has failed twice, or has no
handler"
docs/reference/metrics.md: "`postroom_handled_total` | `postroom.handled` | `consumer` | messages
that took effect, or were recorded as handled by `"ignore"`"
docs/reference/settings.md: "`max_queue_age` | `"15m"` | the limit in a broker's queue or an inbox"
docs/reference/operations.md: "`replay_dead` | a message is older than `retention.inbox`; a
consumer's stored messages are exempt"

Expected output:

    store-first:
      duplicate/order=1 expired/reminder=1 ignored/order=1 ignored/viewed=1 stale/order=1
      the events agree: True
    broker:
      duplicate/order=1 expired/reminder=1 ignored/order=1 ignored/viewed=1 stale/order=1
      the events agree: True
    direct:
      duplicate/order=1 expired/reminder=1 ignored/order=1 ignored/viewed=1 stale/order=1
      the events agree: True
    postroom_dead_lettered_total{consumer="billing"} 1.0
    postroom_duplicates_total{consumer="billing"} 2.0
    postroom_handled_total{consumer="billing"} 3.0
    postroom_skipped_total{consumer="billing",reason="duplicate",type="order"} 1.0
    postroom_skipped_total{consumer="billing",reason="expired",type="reminder"} 1.0
    postroom_skipped_total{consumer="billing",reason="ignored",type="order"} 1.0
    postroom_skipped_total{consumer="billing",reason="ignored",type="viewed"} 1.0
    postroom_skipped_total{consumer="billing",reason="stale",type="order"} 1.0
    all are ignored: [], problems: False note
    after an effect: [], problems: False
    labels: 51 other: 3 longest: 120
    ids.body('eventId'): [], problems: False
    ids.body('eventID'): [], problems: False note
    idle: [], problems: False
    paused: ['operator_paused'], problems: True
    failed once: [], problems: False
    failed twice: ['handler_failing'], problems: True
    no worker, 14 minutes later: ['handler_failing', 'no_worker'], problems: True
    no worker, 2 minutes later: ['consumer_behind', 'handler_failing', 'no_worker'], problems: True
    no handler: True
    no relay for 6 minutes: ['message_too_old', 'no_relay'], problems: True
    6 days later: prune takes 0 sent, 0 ids; replays: 1 1 1
    2 days later: prune takes 1 sent, 0 ids; replays: 1 1 1
    21 days later: prune takes 1 sent, 0 ids; replays: 1 1 1
    2 days later: prune takes 1 sent, 0 ids; replays: refused refused 1
"""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta

from prometheus_client import CollectorRegistry
from shell import DEADLINE, drain, eventually

from postroom import (
    Backoff,
    IgnoreStale,
    Message,
    Postroom,
    RetryPolicy,
    Route,
    Settings,
    events,
    ids,
)
from postroom.brokers.memory import MemoryBroker
from postroom.errors import DuplicateRisk, UnknownType
from postroom.operations import Monitor, Operations, Selection
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from postroom.testing.delivering import deliver

HANG = timedelta(seconds=DEADLINE)
# A later release may add codes.
CODES = {
    "consumer_behind",
    "dead_letters",
    "handler_failing",
    "message_too_old",
    "no_relay",
    "no_worker",
    "operator_paused",
}


@asynccontextmanager
async def shop(clock=None, observers=(), **options):
    timed = {"clock": clock} if clock else {}
    store, broker = MemoryStore(**timed), MemoryBroker(**timed)
    local = Route(name="local", types=["reminder"], consumers=["billing"])
    app = Postroom(Settings(routes=(local,)), store=store, broker=broker, observers=list(observers))
    billing = app.consumer("billing", begin=store.begin, **timed, **options)

    @billing.on("reminder")
    @billing.on("order", topic="orders")
    def bill(received):
        if received.key == "ignored":
            raise KeyError
        if received.key == "fails":
            raise OSError

    async with app:
        yield app, billing


def order(message_id, **fields):
    fields = {"type": "order", "payload": b"{}", "key": message_id} | fields
    return Message(id=message_id, topic="orders", **fields)


async def consume(app, *messages):
    await app.broker.publish(messages, timeout=HANG)
    await drain(app)


async def report(title, app):
    status = await Operations(app).status()
    codes = sorted(CODES & {str(finding.code) for finding in status.findings})
    notes = [notice.level for notice in status.warnings if notice.code == "skip_advice"]
    print(f"{title}: {codes}, problems: {bool(status.problems)}", *notes[:1])
    return status


def counts(status):
    (billing,) = status.consumers
    return {(skipped.reason, skipped.type): skipped.count for skipped in billing.skipped}


async def skips(mode):
    observed = []
    errors = {KeyError: "ignore", UnknownType: "ignore"}
    options = {"mode": mode, "errors": errors, "versions": IgnoreStale()}
    async with shop(observers=[observed.append], **options) as (app, _):
        monitor = Monitor(app, registry=CollectorRegistry())
        async with monitor.running():
            await consume(app, order("a", key="k", version=2), order("b", key="k", version=1))
            await consume(app, order("a", key="k", version=2), order("ignored"))
            with app.store.begin() as transaction:
                app.put(transaction, {}, type="reminder", expires_at=datetime.now(UTC))
            await consume(app, order("c", type="viewed"))
            metrics = await monitor.metrics()
        status = await Operations(app).status()
    print(
        f"{mode}:\n ",
        *(f"{reason}/{kind}={count}" for (reason, kind), count in sorted(counts(status).items())),
    )
    reported = Counter(
        (one.reason, one.type) for one in observed if isinstance(one, events.Skipped)
    )
    print("  the events agree:", reported == counts(status))
    return metrics


async def notes():
    async with shop(errors={UnknownType: "ignore"}) as (app, _):
        await consume(app, order("long", type="x" * 200))
        await consume(app, *(order(f"m{number}", type=f"type{number}") for number in range(4)))
        await report("all are ignored", app)
        await consume(app, order("handled"))
        await report("after an effect", app)
    async with shop(errors={UnknownType: "ignore"}) as (app, _):
        kinds = ["x" * 200, *(f"type{number}" for number in range(52))]
        await consume(app, *(order(f"m{kind[-6:]}", type=kind, key="k") for kind in kinds))
        counted = counts(await Operations(app).status())
        print(
            "labels:",
            len(counted),
            "other:",
            counted["ignored", "_other"],
            "longest:",
            max(len(kind) for _, kind in counted),
        )
    for field in ["eventId", "eventID"]:
        async with shop(ids=ids.body(field)) as (app, _):
            await consume(app, order("m1", payload=b'{"eventId": "e1"}'))
            await report(f"ids.body({field!r})", app)


async def findings():
    clock = ManualClock()
    retry = RetryPolicy(backoff=Backoff(initial="1s", maximum="1s"))
    async with shop(clock, retry=retry, poll="20ms", broker=None) as (app, billing):
        operations = Operations(app)
        await report("idle", app)
        await operations.pause("billing", actor="ada")
        await report("paused", app)
        await operations.resume("billing", actor="ada")
        await deliver(billing, order("fails"))
        async with app.running_consumer(billing):
            await eventually(app.store.workers)
            await report("failed once", app)
            clock.advance(2)

            async def has_failed_twice():
                (entry,) = await operations.message("fails")
                return entry.attempts == 2

            await eventually(has_failed_twice)
            await report("failed twice", app)
        for minutes in [14, 2]:
            clock.advance(timedelta(minutes=minutes))
            await report(f"no worker, {minutes} minutes later", app)
        await operations.discard_waiting(Selection(consumer="billing")).apply(actor="ada")
        await deliver(billing, order("m2", type="refund"))
        status = await operations.status()
        print("no handler:", "handler_failing" in {finding.code for finding in status.findings})


async def guards():
    clock = ManualClock()
    async with shop(clock, errors={OSError: "dead"}) as (app, billing):
        operations = Operations(app)
        async with app.broker.subscribe(["orders"], group="billing", prefetch=1):
            with app.store.begin() as transaction:
                app.put(
                    transaction,
                    order("sent"),
                    order("expired", expires_at=clock.now() + timedelta(seconds=1)),
                )
            clock.advance(timedelta(minutes=6))
            await report("no relay for 6 minutes", app)
            await app.relay().step()
        await deliver(billing, order("fails"), order("handled"))
        changes = {
            "sent": operations.replay_sent(Selection(ids=["sent"])),
            "dead in the outbox": operations.replay_dead(Selection(route="default")),
            "dead in an inbox": operations.replay_dead(Selection(consumer="billing")),
        }
        for days in [6, 2, 21, 2]:
            clock.advance(timedelta(days=days))
            pruned = await operations.prune().preview()
            print(
                f"{days} days later: prune takes {pruned.sent} sent, {pruned.inbox} ids; replays:",
                *[await replayed(change) for change in changes.values()],
            )


async def replayed(change):
    try:
        return (await change.preview()).count
    except DuplicateRisk:
        return "refused"


async def main():
    for mode in ["store-first", "broker", "direct"]:
        metrics = await skips(mode)
    text = metrics.decode() if isinstance(metrics, bytes) else str(metrics)
    names = ("skipped", "handled", "duplicates", "dead_lettered")
    prefixes = tuple(f"postroom_{name}_total" for name in names)
    print(*sorted(line for line in text.splitlines() if line.startswith(prefixes)), sep="\n")
    await notes()
    await findings()
    await guards()


asyncio.run(main())
