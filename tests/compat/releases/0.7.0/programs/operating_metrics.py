"""Every counter, histogram and gauge after a known workload, and a web process's probes.

docs/reference/metrics.md: "histogram: each run of a handler, also a failed one, without the commit"
docs/reference/metrics.md: "The buckets end at 5, 10, 25, 50, 100, 250 and 500 ms, at 1, 2.5, 5, 10
and 30 seconds, and at 1, 5 and 30 minutes."
docs/reference/metrics.md: "A message is due from its put, or from its `deliver_at` if that is
later. A replay does not reset that time."
docs/reference/metrics.md: "publishes that the broker refused and that will be retried; an outage is
not counted"
docs/reference/metrics.md: "If an outbox cannot be read, its only gauge is `postroom_database_up`."
docs/reference/metrics.md: "A service that only puts messages is never ready."
docs/guides/monitoring.md: "`degraded` | 200"
docs/guides/monitoring.md: "`unhealthy` | 503"
docs/guides/fastapi.md: "Do not route web traffic by `/ready`: it fails while the broker is down,
although requests can still put messages."
docs/guides/incident.md: "A paused process stays live and ready, while `status` is `degraded`"
docs/guides/reconcile.md: "While this gauge is above 0, the monitor's `/health` is degraded"

Expected output:

    postroom_commit_to_sent_seconds_count route=orders 6
    postroom_dead_lettered_total consumer=billing 1
    postroom_dead_total route=orders 1
    postroom_dropped_total route=lossy 1
    postroom_duplicates_total consumer=billing 1
    postroom_handled_total consumer=billing 3
    postroom_handler_duration_seconds_count consumer=billing handler=bill 5
    postroom_handler_retried_total consumer=billing 1
    postroom_retried_total route=unheard 1
    postroom_sent_total route=orders 6
    postroom_skipped_total consumer=billing reason=duplicate type=order 1
    postroom_skipped_total consumer=billing reason=ignored type=order 1
    postroom_inbox_messages consumer=billing state=held 1
    postroom_inbox_messages consumer=billing state=waiting 1
    commit_to_sent 0.005 0.01 0.025 0.05 0.1 0.25 0.5 1 2.5 5 10 30 60 300 1800 inf
    handler_duration 0.005 0.01 0.025 0.05 0.1 0.25 0.5 1 2.5 5 10 30 60 300 1800 inf
    postroom.sent 6.0
    postroom.retried 1.0
    postroom.dead 1.0
    postroom.dropped 1.0
    postroom.handled 3.0
    postroom.duplicates 1.0
    postroom.skipped 2.0
    postroom.handler.retried 1.0
    postroom.dead_lettered 1.0
    postroom.commit_to_sent 6
    postroom.handler.duration 5
    in batches: postroom_handled_total consumer=stock 5
    postroom_broker_up broker=default 1
    postroom_consumer_lag_messages broker=default consumer=billing 2
    postroom_consumer_lag_seconds broker=default consumer=billing 7 h
    postroom_database_up 1
    postroom_dead_letters consumer=billing 1
    postroom_dead_letters route=orders 1
    postroom_dead_letters_oldest_age_seconds consumer=billing 3 h
    postroom_dead_letters_oldest_age_seconds route=orders 7 h
    postroom_held_keys consumer=billing 2
    postroom_held_keys route=unheard 1
    postroom_inbox_messages consumer=billing state=waiting 1
    postroom_inbox_oldest_age_seconds consumer=billing 3 h
    postroom_operator_paused route=lossy 1
    postroom_outbox_messages route=orders state=ready 1
    postroom_outbox_messages route=orders state=scheduled 1
    postroom_outbox_messages route=unheard state=waiting 1
    postroom_outbox_oldest_age_seconds route=orders 1 h
    postroom_outbox_oldest_age_seconds route=unheard 7 h
    postroom_problems code=consumer_behind consumer=billing
    postroom_problems code=dead_letters
    postroom_problems code=dead_letters consumer=billing
    postroom_problems code=dead_letters route=orders
    postroom_problems code=message_too_old route=orders
    postroom_problems code=message_too_old route=unheard
    postroom_problems code=no_relay
    after a replay: postroom_outbox_oldest_age_seconds route=orders 7 h
    scheduled: postroom_outbox_oldest_age_seconds route=orders 3 h
    without tables: {'postroom_database_up': 0.0}
    a service that only puts is ready: False
    postroom_missing_messages consumer=billing 2 degraded
    idle: /health 200 healthy, reasons False, /ready 200 /live 200
      postroom_relays route=default 1
      /metrics 200 text/plain
      /other 404
      True True []
    a dead letter: /health 200 degraded, reasons True, /ready 200 /live 200
      postroom_consumer_paused consumer=billing 1
      not ready, /live 200
    an operator's pause: /health 200 degraded, reasons True, /ready 200 /live 200
    the broker is down: /health 503 unhealthy, reasons True, /ready 503 /live 200
      postroom_route_paused route=orders 1
      retries: []
"""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from datetime import timedelta

import httpx
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from prometheus_client import CollectorRegistry
from prometheus_client.parser import text_string_to_metric_families
from shell import DEADLINE, drain, eventually

from postroom import Backoff, Message, Postroom, RetryPolicy, Route, Settings, events
from postroom.brokers.memory import MemoryBroker
from postroom.errors import BrokerUnavailable, RefusedForNow
from postroom.integrations.asgi import Lifespan
from postroom.operations import Monitor, Operations, Selection
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from postroom.testing.delivering import deliver

HANG = timedelta(seconds=DEADLINE)
DAILY = RetryPolicy(backoff=Backoff(initial="1d", maximum="1d"))
COUNTERS = """sent_total retried_total dead_total dropped_total handled_total duplicates_total
    skipped_total handler_retried_total dead_lettered_total commit_to_sent_seconds_count
    handler_duration_seconds_count"""
GAUGES = """outbox_messages outbox_oldest_age_seconds inbox_messages inbox_oldest_age_seconds
    dead_letters dead_letters_oldest_age_seconds held_keys relays route_paused consumer_paused
    operator_paused consumer_lag_messages consumer_lag_seconds database_up broker_up"""
INSTRUMENTS = """sent retried dead dropped handled duplicates skipped handler.retried dead_lettered
    commit_to_sent handler.duration"""
CODES = {"broker_down", "consumer_behind", "dead_letters", "message_too_old", "no_relay"}


class Broker(MemoryBroker):
    is_down = False

    def require_server(self):
        if self.is_down:
            raise BrokerUnavailable("the broker is down")

    async def ping(self):
        self.require_server()
        return await super().ping()

    async def queues(self):
        self.require_server()
        return await super().queues()

    async def publish(self, messages, *, timeout):
        if self.is_down:
            return [BrokerUnavailable("the broker is down") for _ in messages]
        if messages[0].type in {"unheard", "lossy"}:
            return [RefusedForNow("no queue takes it") for _ in messages]
        return await super().publish(messages, timeout=timeout)


def shop(clock=None, observers=(), **options):
    timed = {"clock": clock} if clock else {}
    routes = (
        Route(name="orders", types=["order"]),
        Route(name="unheard", types=["unheard"], retry=DAILY),
        Route(name="lossy", types=["lossy"], at_most_once=True),
    )
    store, broker = MemoryStore(**timed), Broker(max_message_bytes=2000, **timed)
    app = Postroom(Settings(routes=routes), store=store, broker=broker, observers=list(observers))
    errors = {KeyError: "ignore", ValueError: "dead", ConnectionError: "pause"}
    options = {"errors": errors, "retry": DAILY, "poll": "20ms"} | timed | options
    billing = app.consumer("billing", begin=store.begin, **options)

    @billing.on("order")
    def bill(received):
        faults = {"ignored": KeyError, "dead": ValueError, "fails": OSError}
        if fault := (faults | {"outage": ConnectionError}).get(received.id):
            raise fault

    return app, billing


def order(message_id, **fields):
    fields = {"type": "order", "payload": b"{}", "key": message_id} | fields
    return Message(id=message_id, topic=fields["type"], **fields)


def put(app, *messages):
    with app.store.begin() as transaction:
        app.put(transaction, *messages)


def samples(text):
    families = text_string_to_metric_families(text.decode() if isinstance(text, bytes) else text)
    return [sample for family in families for sample in family.samples]


def value_of(sample):
    is_age = sample.name.endswith("_seconds")
    return f"{sample.value / 3600:.0f} h" if is_age else f"{sample.value:g}"


def series(text, names):
    """Return the series of these names that are not zero."""
    return sorted(
        " ".join([one.name, *map("=".join, sorted(one.labels.items())), value_of(one)])
        for one in samples(text)
        if one.value and one.name.removeprefix("postroom_") in names.split()
    )


async def scrape(app, **options):
    """A new monitor has no earlier result to reuse."""
    monitor = Monitor(app, registry=CollectorRegistry(), **options)
    async with monitor.running():
        return await monitor.metrics()


async def workload(app):
    await drain(app)
    put(app, *map(order, ["ok1", "ok2", "ignored", "dead", "fails"]), order("held", key="fails"))
    put(app, order("large", payload=b"0" * 3000), order("unheard", type="unheard"))
    put(app, order("lossy", type="lossy"))
    await drain(app)
    await app.broker.publish([order("ok1")], timeout=HANG)
    await drain(app)


async def counters():
    app, _ = shop()
    monitor = Monitor(app, registry=CollectorRegistry())
    async with app, monitor.running():
        await workload(app)
        text = await monitor.metrics()
        print(*series(text, COUNTERS), sep="\n")
        print(*series(await scrape(app), "inbox_messages"), sep="\n")
    for histogram in ["commit_to_sent", "handler_duration"]:
        name = f"postroom_{histogram}_seconds_bucket"
        ends = {float(one.labels["le"]) for one in samples(text) if one.name == name}
        print(histogram, *(f"{end:g}" for end in sorted(ends)))


async def opentelemetry():
    app, _ = shop()
    reader = InMemoryMetricReader()
    async with app, Monitor(app, meter_provider=MeterProvider([reader])).running():
        await workload(app)
        (resource,) = reader.get_metrics_data().resource_metrics
    totals = Counter()
    for metric in [metric for scope in resource.scope_metrics for metric in scope.metrics]:
        for point in metric.data.data_points:
            totals[metric.name] += point.count if hasattr(point, "count") else point.value
    for name in INSTRUMENTS.split():
        print(f"postroom.{name}", totals[f"postroom.{name}"])


async def batches():
    app = Postroom(Settings(store="memory:", broker="memory:"), observers=[])
    stock = app.consumer("stock", begin=app.store.begin, batch=10)

    @stock.on_batch("order")
    def count(_orders):
        pass

    monitor = Monitor(app, registry=CollectorRegistry())
    async with app, monitor.running():
        await drain(app)
        put(app, *map(order, "abcde"))
        await drain(app)
        print("in batches:", *series(await monitor.metrics(), "handled_total"))


async def gauges():
    clock = ManualClock()
    app, billing = shop(clock, on_dead="park")
    async with app:
        async with app.broker.subscribe(["order"], group="billing", prefetch=1):
            pass
        put(app, order("queued1"), order("queued2"), order("large", payload=b"0" * 3000))
        put(app, order("unheard", type="unheard"))
        await app.relay().step()
        clock.advance(timedelta(hours=4))
        await deliver(billing, order("dead"), order("fails"))
        clock.advance(timedelta(hours=2))
        tomorrow = clock.now() + timedelta(days=1)
        put(app, order("ready"), order("tomorrow", deliver_at=tomorrow))
        clock.advance(timedelta(hours=1))
        await Operations(app).pause(route="lossy", actor="ada")
        print(*series(await scrape(app), GAUGES), sep="\n")
        for line in series(await scrape(app), "problems"):
            if any(f"code={code} " in line for code in CODES):
                print(line.rpartition(" ")[0])
        await Operations(app).replay_sent(Selection(ids=["queued1"])).apply(actor="ada")
        print("after a replay:", *series(await scrape(app), "outbox_oldest_age_seconds")[:1])

    app, _ = shop(clock)
    async with app:
        put(app, order("soon", deliver_at=clock.now() + timedelta(hours=5)))
        clock.advance(timedelta(hours=8))
        print("scheduled:", *series(await scrape(app), "outbox_oldest_age_seconds"))

    async with Postroom(Settings(store="sqlite:///empty.db", broker="memory:")) as app:
        found = {one.name: one.value for one in samples(await scrape(app))}
        names = [f"postroom_{name}" for name in GAUGES.split()]
        print("without tables:", {name: found[name] for name in names if name in found})
        print("a service that only puts is ready:", app.health.report().ready)


async def missing_messages():
    app, _ = shop()
    async with app:
        await drain(app)
        put(app, order("handled"))
        await drain(app)
        put(app, order("lost1"), order("lost2"))
        await app.relay().step()
        # Another program reads the group's queue.
        async with app.broker.subscribe(["order"], group="billing", prefetch=2) as deliveries:
            for _ in range(2):
                await (await anext(deliveries)).ack()
        monitor = Monitor(app, registry=CollectorRegistry(), reconcile="15m")

        async def missing():
            return series(await monitor.metrics(), "missing_messages")

        async with monitor.running():
            print(*await eventually(missing), (await monitor.health()).status)


@asynccontextmanager
async def served(app):
    lifespan = Lifespan(app, monitor=Monitor(app, registry=CollectorRegistry()))
    transport = httpx.ASGITransport(lifespan.routes)
    async with (
        lifespan(None),
        httpx.AsyncClient(transport=transport, base_url="http://shop") as web,
    ):
        yield web


async def report_probes(title, web, status):
    async def health():
        response = await web.get("/health")
        return response.json()["status"] == status and response

    response = await eventually(health)
    codes = [f"{path} {(await web.get(path)).status_code}" for path in ["/ready", "/live"]]
    reasons = bool(response.json()["reasons"])
    print(f"{title}: /health {response.status_code} {status}, reasons {reasons},", *codes)


async def report_gauge(web, name):
    async def lines():
        return series((await web.get("/metrics")).text, name)

    print(" ", (await eventually(lines))[0])


async def probes():
    observed = []

    def has_seen(kind):
        return lambda: any(isinstance(event, kind) for event in observed)

    app, _ = shop(observers=[observed.append])
    async with served(app) as web:
        await report_probes("idle", web, "healthy")
        await report_gauge(web, "relays")
        response = await web.get("/metrics")
        print("  /metrics", response.status_code, response.headers["content-type"].split(";")[0])
        print("  /other", (await web.get("/other")).status_code)
        document = (await web.get("/ready")).json()
        print(" ", *(document[name] for name in ["ready", "live", "reasons"]))
        put(app, order("dead"))
        await report_probes("a dead letter", web, "degraded")
        put(app, order("outage"))
        await eventually(has_seen(events.ConsumerPaused))
        await report_gauge(web, "consumer_paused")

        async def is_not_ready():
            return (await web.get("/ready")).status_code == 503

        await eventually(is_not_ready)
        print("  not ready, /live", (await web.get("/live")).status_code)

    app, _ = shop(observers=[observed.append])
    async with served(app) as web:
        await eventually(lambda: app.health.report().ready)
        await Operations(app).pause("billing", actor="ada")
        await eventually(has_seen(events.OperatorPaused))
        await report_probes("an operator's pause", web, "degraded")
        app.broker.is_down = True
        put(app, order("waits"))
        await eventually(has_seen(events.Paused))
        await report_probes("the broker is down", web, "unhealthy")
        await report_gauge(web, "route_paused")
        print("  retries:", series((await web.get("/metrics")).text, "retried_total"))
        app.broker.is_down = False


for part in [counters, opentelemetry, batches, gauges, missing_messages, probes]:
    asyncio.run(part())
