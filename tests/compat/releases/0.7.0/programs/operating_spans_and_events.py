"""What tracing and observers see of retries, duplicates, batches and unusual headers.

docs/reference/spans.md: "These headers are stored with the outbox row and never rewritten, so
retries, stored messages and replays add spans to the same trace."
docs/reference/spans.md: "1 for the first attempt, and 1 again after a replay"
docs/reference/spans.md: "A `traceparent` that you set is stored unchanged, and the message gets no
`put` span."
docs/reference/spans.md: "For a decoding error, only the exception's class is recorded."
docs/reference/spans.md: "A transaction with several messages has its own `process` span in a new
trace"
docs/reference/spans.md: "To fit `limits.max_headers_bytes`, `tracestate` is left out first, and
then `traceparent`."
docs/guides/tracing.md: "Postroom starts no span under an unsampled parent, even with the sampler
`always_on`, but passes the parent's context to the handler and its puts."
docs/reference/events.md: "An exception in an observer is logged and ignored."
docs/reference/events.md: "in which the entry's `attempts` includes the attempt being reported."
docs/guides/deploy.md: "Your own observers receive the unredacted exception."

Expected output:

    new, 1 trace: process/1/done process/1/duplicate put send/1/sent (5 spans)
    stale, 1 trace: process/1/stale put send/1/sent (3 spans)
    ignored, 1 trace: process/1/done! put send/1/sent (3 spans)
    fails, 1 trace: process/1/failed! process/2/failed! put send/1/sent (6 spans)
    unheard, 1 trace: put send/1/failed! send/2/failed! (3 spans)
    undecodable, 1 trace: process/1/failed! put send/1/sent (3 spans)
    the timeline names the trace: True
      process order order request-1 order billing -
      put order order request-1 order - -
      send order order request-1 order - default
    a handler's put is below: process order
    secrets in spans: []
    recorded: {'exception'}
    before its version: waiting
    own, 1 trace: process/1/done send/1/sent (2 spans)
    invalid, 1 trace: process/1/done (1 spans)
    cause, 0 trace: (0 spans)
    caused, 0 trace: (0 spans)
    unchanged: True
    unsampled, passed on: True
    baggage: False
    beside 0 bytes: ['traceparent', 'tracestate']
    beside 800 bytes: ['traceparent']
    beside 960 bytes: []
    process order: a batch of 3 below None, linked to a b c
    Committed billing succeeds
    Dead unheard 2
    DeadLettered billing fails OSError('amqp://ada:pa55word@host')
    DeskActed discard 1
    HandlerFailed billing 1 OSError('amqp://ada:pa55word@host')
    Retried unheard 1
    called in order: ['first', 'second'] ; the bug is logged: True
"""

import asyncio
from contextlib import asynccontextmanager

from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.sdk.trace.sampling import ALWAYS_ON
from shell import drain, eventually, logged

from postroom import (
    Backoff,
    IgnoreStale,
    Message,
    ParkGaps,
    Postroom,
    RetryPolicy,
    Settings,
    events,
)
from postroom.brokers.memory import MemoryBroker
from postroom.errors import RefusedForNow
from postroom.operations import Operations, Selection

TRACE_ID = "0af7651916cd43dd8448eb211c80319c"
PARENT = f"00-{TRACE_ID}-b7ad6b7169203331"
TWICE = RetryPolicy(max_attempts=2, backoff=Backoff(initial="1ms", maximum="1ms"))
exporter, provider = InMemorySpanExporter(), TracerProvider(sampler=ALWAYS_ON)
provider.add_span_processor(SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)
tracer = trace.get_tracer("shop")
received = {}


class Broker(MemoryBroker):
    async def publish(self, messages, *, timeout):
        if messages[0].type == "unheard":
            return [RefusedForNow("no queue takes it") for _ in messages]
        return await super().publish(messages, timeout=timeout)


@asynccontextmanager
async def shop(observers=(), settings=None, **options):
    retry = {"max_attempts": 2, "initial": "1ms", "maximum": "1ms"}
    routes = [{"name": "unheard", "types": ["unheard"], "retry": retry}]
    document = {"store": "memory:", "routes": routes} | (settings or {})
    app = Postroom(Settings.from_mapping(document), broker=Broker(), observers=list(observers))
    options = {"errors": {KeyError: "ignore"}, "retry": TWICE, "poll": "10ms"} | options
    billing = app.consumer("billing", begin=app.store.begin, **options)

    @billing.on("order", into=int)
    def bill(_number, context):
        received[context.message.id] = context.message.headers
        match context.message.id:
            case "fails":
                raise OSError("amqp://ada:pa55word@host")
            case "ignored":
                raise KeyError
            case "cause":
                context.put(1, type="order", id="caused")

    async with app:
        await drain(app)
        exporter.clear()
        yield app


def put(app, message_id, **fields):
    message = Message(id=message_id, **{"type": "order", "payload": b"1"} | fields)
    with app.store.begin() as transaction:
        app.put(transaction, message)


def spans_of(message_id):
    spans = exporter.get_finished_spans()
    found = [span for span in spans if span.attributes.get("messaging.message.id") == message_id]
    return sorted(found, key=lambda span: span.start_time)


def report(message_id):
    names = ["messaging.operation.name", "postroom.attempt", "postroom.outcome"]
    spans = spans_of(message_id)
    steps = [
        "/".join(str(span.attributes[name]) for name in names if name in span.attributes)
        + "!" * (not span.status.is_ok)
        for span in spans
    ]
    traces = len({span.context.trace_id for span in spans})
    print(f"{message_id}, {traces} trace:", *sorted(set(steps)), f"({len(steps)} spans)")


async def until_dead(app, count):
    async def are_dead():
        return (await Operations(app).dead_letters()).total == count

    async with app.running_relay(), app.running_consumer(app.consumers[0]):
        await eventually(are_dead)
    await drain(app)


async def outcomes():
    async with shop(versions=IgnoreStale()) as app:
        put(app, "new", key="k", version=2, headers={"correlation-id": "request-1"})
        put(app, "stale", key="k", version=1)
        for message_id in ["ignored", "fails", "cause"]:
            put(app, message_id)
        put(app, "unheard", type="unheard")
        put(app, "undecodable", payload=b'"4242-4242"')
        await until_dead(app, 3)
        operations = Operations(app)
        await operations.replay_dead(Selection(ids=["fails"])).apply(actor="ada")
        await operations.replay_sent(Selection(ids=["new"])).apply(actor="ada")
        await until_dead(app, 3)
        shown = (await operations.timeline("new")).trace_id
    for message_id in ["new", "stale", "ignored", "fails", "unheard", "undecodable"]:
        report(message_id)
    print("the timeline names the trace:", shown == f"{spans_of('new')[0].context.trace_id:032x}")
    names = """messaging.destination.name messaging.message.conversation_id postroom.message.type
        messaging.consumer.group.name postroom.route"""
    for line in sorted(
        {
            " ".join([span.name, *(span.attributes.get(name, "-") for name in names.split())])
            for span in spans_of("new")
        }
    ):
        print(" ", line)
    names_by_id = {span.context.span_id: span.name for span in spans_of("cause")}
    print("a handler's put is below:", names_by_id[spans_of("caused")[0].parent.span_id])
    exported = "".join(span.to_json() for span in exporter.get_finished_spans())
    print("secrets in spans:", [text for text in ["pa55word", "4242-4242"] if text in exported])
    failed = [span for span in spans_of("fails") if span.name == "process order"]
    print("recorded:", {event.name for span in failed for event in span.events})
    async with shop(versions=ParkGaps()) as app:
        put(app, "early", key="k", version=2)
        await drain(app)
    print("before its version:", spans_of("early")[2].attributes["postroom.outcome"])


async def headers():
    async with shop() as app:
        put(app, "own", headers={"traceparent": f"{PARENT}-01", "tracestate": "=,="})
        put(app, "invalid", headers={"traceparent": "nonsense"})
        put(app, "cause", headers={"traceparent": f"{PARENT}-00"})
        token = context.attach(baggage.set_baggage("user", "ada"))
        put(app, "baggage")
        context.detach(token)
        await drain(app)
    for message_id in ["own", "invalid", "cause", "caused"]:
        report(message_id)
    print("unchanged:", received["own"]["traceparent"] == f"{PARENT}-01")
    print("unsampled, passed on:", received["caused"]["traceparent"] == f"{PARENT}-00")
    print("baggage:", "baggage" in received["baggage"])
    state = trace.TraceState([("shop", "x" * 200)])
    parent = trace.SpanContext(1, 1, True, trace.TraceFlags(1), state)  # noqa: FBT003
    for padding in [0, 800, 960]:
        async with shop(settings={"limits": {"max_headers_bytes": 1000}}) as app:
            with trace.use_span(trace.NonRecordingSpan(parent)):
                put(app, "padded", headers={"padding": "x" * padding})
            (entry,) = await Operations(app).message("padded")
        print(f"beside {padding} bytes:", sorted(set(entry.message.headers) - {"padding"}))


async def batches():
    local = {"name": "local", "types": ["order"], "consumers": ["billing"]}
    async with shop(settings={"routes": [local]}, batch=10, concurrency=1) as app:
        for message_id in "abc":
            put(app, message_id)
        await drain(app)
    members = {span.context.span_id: name for name in "abc" for span in spans_of(name)}
    for span in exporter.get_finished_spans():
        if count := span.attributes.get("messaging.batch.message_count"):
            linked = sorted(members[link.context.span_id] for link in span.links)
            print(f"{span.name}: a batch of {count} below {span.parent}, linked to", *linked)


async def observers():
    lines, calls = [], []

    def broken(event):
        calls.append("first")
        if isinstance(event, events.HandlerFailed):
            raise RuntimeError  # noqa: TRY004 - an observer's own bug

    def observe(event):
        calls.append("second")
        name = type(event).__name__
        match event:
            case events.HandlerFailed():
                lines.append(f"{name} {event.consumer} {event.attempt} {event.exception!r}")
            case events.DeadLettered():
                lines.append(f"{name} {event.consumer} {event.message.id} {event.exception!r}")
            case events.Retried() | events.Dead():
                lines.append(f"{name} {event.entry.message.id} {event.entry.attempts}")
            case events.Committed():
                lines.append(f"{name} {event.consumer} {event.message.id}")
            case events.DeskActed():
                lines.append(f"{name} {event.action} {event.count}")

    with logged() as records:
        async with shop([broken, observe]) as app:
            put(app, "fails")
            put(app, "succeeds")
            put(app, "unheard", type="unheard")
            await until_dead(app, 2)
            await Operations(app).discard_dead(Selection(ids=["fails"])).apply(actor="ada")
    print(*sorted(lines), sep="\n")
    print("called in order:", calls[:2], "; the bug is logged:", bool(records))


for part in [outcomes, headers, batches, observers]:
    asyncio.run(part())
