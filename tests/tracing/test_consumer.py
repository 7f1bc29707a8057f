"""The process span: its parent, its outcomes, batches, and what handlers do inside it."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import timedelta
from enum import Enum

import pytest
import sqlalchemy as sa
from opentelemetry import trace
from opentelemetry.trace import SpanKind, StatusCode

from postroom import (
    Consumer,
    Message,
    ParkGaps,
    Query,
    Route,
    Routes,
    State,
    SyncOutbox,
    events,
)
from postroom.codecs import decode, encode
from postroom.codecs.envelope import ENVELOPE, received
from postroom.connections import sqlite3_transactions
from postroom.desk.desk import Desk
from tests.consumer.conftest import Invoiced, OrderPlaced, billing_on, simple
from tests.tracing.traces import (
    SAMPLED,
    TRACE_ID,
    UNSAMPLED,
    break_tracing,
    is_child,
    linked,
    traceparent,
    traces,
)

__all__ = ["simple", "traces"]


@pytest.fixture(params=["sqlite3", "async session"])
async def billing(request, tmp_path):
    async for one in billing_on(request.param, tmp_path / "billing.db"):
        yield one


def order(number=1, parent=SAMPLED, **headers):
    if parent is not None:
        headers["traceparent"] = parent
    made = encode(OrderPlaced(f"customer-{number}", number), topic="shop.order-placed")
    return made.with_headers(headers)


def parent_of(number, flags="01"):
    return f"00-{number:032x}-{number:016x}-{flags}"


async def invoices(billing):
    """Return the headers of what the handlers put, by order number."""
    rows = await billing.store.find(Query(type="shop.invoiced"), limit=100)
    return {decode(row.message, Invoiced).number: row.message.headers for row in rows}


def fails(error, times):
    left = [error] * times

    def invoke(_order, _context):
        if left:
            raise left.pop()

    return invoke


async def test_the_handler_and_its_puts_are_inside_the_process_span(billing, traces):
    def invoke(_order, _context):
        with traces.span("charge"):
            pass

    billing.invoke = invoke
    (message,) = await billing.publish(order(tracestate="vendor=1"))

    await billing.consume(billing.consumer(), until=billing.done(1))

    span = traces.one("process")
    assert (span.name, span.kind) == ("process shop.order-placed", SpanKind.CONSUMER)
    assert f"00-{span.context.trace_id:032x}-{span.parent.span_id:016x}-01" == SAMPLED
    assert linked(span) == [span.parent.span_id]
    assert span.status.status_code is StatusCode.UNSET
    assert span.attributes == {
        "messaging.system": "memory",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": "shop.order-placed",
        "messaging.consumer.group.name": "billing",
        "messaging.message.id": message.id,
        "postroom.message.type": "shop.order-placed",
        "postroom.attempt": 1,
        "postroom.outcome": "done",
    }
    assert is_child(traces.one("charge"), span)
    assert is_child(traces.one("put"), span)
    headers = (await invoices(billing))[1]
    assert headers["traceparent"] == traceparent(traces.one("put"))
    assert headers["tracestate"] == "vendor=1"


async def test_an_unsampled_context_reaches_the_handler_and_its_puts(billing, traces):
    seen = []

    def invoke(_order, _context):
        seen.append(traceparent(trace.get_current_span()))
        with traces.span("charge") as span:
            seen.append(span.get_span_context().trace_state["vendor"])

    billing.invoke = invoke
    await billing.publish(order(parent=UNSAMPLED, tracestate="vendor=1"))

    await billing.consume(billing.consumer(), until=billing.done(1))

    headers = (await invoices(billing))[1]
    assert seen == [UNSAMPLED, "1"]
    assert (headers["traceparent"], headers["tracestate"]) == (UNSAMPLED, "vendor=1")
    assert not traces.named()


async def test_a_put_follows_the_handlers_own_span_and_works_in_a_plain_thread(simple, traces):
    def invoke(_order, context):
        with traces.span("charge"):
            context.put(Invoiced("ann", 2), topic="nested")
        with ThreadPoolExecutor(1) as pool:
            pool.submit(context.put, Invoiced("ann", 3), topic="thread").result()

    simple.invoke = invoke
    await simple.publish(order())

    await simple.consume(simple.consumer(), until=simple.done(1))

    assert is_child(traces.one("put nested"), traces.one("charge"))
    assert is_child(traces.one("put thread"), traces.one("process"))


async def test_the_span_covers_the_commit(simple, traces):
    consumer, current = simple.consumer(), []

    @contextmanager
    def begin():
        with consumer.begin() as connection:
            yield connection
            if (span := trace.get_current_span()).is_recording():
                current.append(span)
                if len(current) == 1:
                    raise ValueError("a deferred constraint")

    await simple.publish(order())

    await simple.consume(replace(consumer, begin=begin), until=simple.done(1))

    assert traces.outcomes() == ["failed", "done"]
    assert [traceparent(one) for one in current] == [
        traceparent(s) for s in traces.named("process")
    ]


@pytest.mark.parametrize("mode", ["direct", "store-first", "broker"])
async def test_retries_and_replays_stay_in_the_trace(simple, traces, mode):
    simple.invoke = fails(ValueError("no stock"), 3)
    consumer = simple.consumer(mode=mode, poll=timedelta(milliseconds=10))
    await simple.publish(order())

    await simple.consume(consumer, until=lambda: simple.count(events.DeadLettered) == 1)
    if mode == "broker":
        await simple.broker.replay_dead("billing")
    else:
        await Desk(simple.store).replay(Query(states=(State.DEAD,)))
    await simple.consume(consumer, until=lambda: simple.count(events.Committed) == 1)

    spans = traces.named("process")
    assert traces.outcomes() == ["failed", "failed", "failed", "done"]
    assert [one.attributes["postroom.attempt"] for one in spans] == [1, 2, 3, 1]
    assert {(f"{one.context.trace_id:032x}", one.parent.span_id) for one in spans} == {
        (TRACE_ID, 0x00F067AA0BA902B7)
    }
    assert spans[0].attributes["error.type"] == "ValueError"
    assert (spans[0].status.status_code, spans[0].status.description) == (
        StatusCode.ERROR,
        "no stock",
    )
    (event,) = spans[0].events
    assert "in invoke" in event.attributes["exception.stacktrace"]
    assert not traces.named("send")


async def test_a_duplicate_is_shown_and_the_context_is_no_part_of_its_id(simple, traces):
    first = order()
    await simple.publish(first, first.with_headers({"traceparent": parent_of(7)}))

    await simple.consume(simple.consumer(), until=simple.done(2))

    assert traces.outcomes() == ["done", "duplicate"]
    assert len(simple.effects()) == 1


@pytest.mark.parametrize(
    ("action", "outcomes"), [("ignore", ["done"]), ("pause", ["unavailable", "done"])]
)
async def test_an_error_with_a_rule_is_recorded_too(simple, traces, action, outcomes):
    simple.invoke = fails(KeyError(), 1)
    await simple.publish(order())

    await simple.consume(simple.consumer(errors={KeyError: action}), until=simple.done(1))

    assert traces.outcomes() == outcomes
    assert traces.named("process")[0].attributes["error.type"] == "KeyError"


async def test_waiting_for_a_version_is_no_error(simple, traces):
    await simple.publish(replace(order(), version=2))

    await simple.consume(simple.consumer(mode="direct", versions=ParkGaps()), until=simple.done(1))

    assert traces.outcomes()[0] == "waiting"
    assert "error.type" not in traces.named("process")[0].attributes


@pytest.mark.parametrize("billing", ["async session"], indirect=True)
async def test_a_cancelled_handler_ends_its_span(billing, traces):
    started = asyncio.Event()

    async def invoke(_order, _context):
        started.set()
        await asyncio.Event().wait()

    billing.invoke = invoke
    await billing.publish(order())
    running = asyncio.create_task(billing.consumer().run(billing.broker, asyncio.Event()))
    await started.wait()

    running.cancel()
    await asyncio.wait([running])

    assert traces.outcomes() == ["interrupted"]


class Card(Enum):
    VISA = "visa"


async def test_spans_have_no_payloads_row_values_or_passwords(simple, traces):
    secret = "hunter" + "2"
    errors = [
        sa.exc.IntegrityError("insert into card", {"number": secret}, ValueError("not unique")),
        ValueError(f"https://shop:{secret}@payments.example refused \ud800"),
    ]
    consumer = simple.consumer(errors={Exception: "ignore"})
    consumer.on("shop.card", into=Card, topic="shop.order-placed")(lambda _card, _context: None)
    simple.invoke = lambda placed, context: fails(errors[placed.number], 1)(placed, context)
    card = replace(order(), type="shop.card", payload=json.dumps(secret).encode(), key=secret)
    await simple.publish(order(0), order(1), card)

    await simple.consume(consumer, until=lambda: len(traces.named("process")) == 3)

    spans = traces.named("process")
    assert {one.attributes["error.type"] for one in spans} == {
        "sqlalchemy.exc.IntegrityError",
        "ValueError",
        "postroom.errors.Undecodable",
    }
    assert not any(secret in one.to_json() for one in spans)
    assert all((one.status.description or "").isascii() for one in spans)


async def test_messages_without_a_usable_context_start_their_own_traces(billing, traces):
    """They do not join the span that was active when the consumer started."""
    parents = [None, "", "é\0", "1" * 100_000, SAMPLED.upper(), f"00-{'0' * 32}-{'1' * 16}-00"]
    await billing.publish(*(order(n, one, tracestate="a=1") for n, one in enumerate(parents)))

    with traces.span("startup"):
        await billing.consume(billing.consumer(), until=billing.done(len(parents)))

    spans = traces.named("process")
    assert [one.parent for one in spans] == [None] * len(parents)
    assert len({one.context.trace_id for one in spans}) == len(billing.effects()) == len(parents)
    assert not any("tracestate" in one for one in (await invoices(billing)).values())


@pytest.mark.parametrize("parent", [SAMPLED, UNSAMPLED])
async def test_a_malformed_tracestate_leaves_the_trace_intact(simple, traces, caplog, parent):
    states = ["é\0\ud800\x1b", "=", "a=" + "b" * 100_000]
    await simple.publish(*(order(n, parent, tracestate=one) for n, one in enumerate(states)))

    await simple.consume(simple.consumer(), until=simple.done(3))

    assert [one["traceparent"][3:35] for one in (await invoices(simple)).values()] == [TRACE_ID] * 3
    assert len(traces.named("process")) == (3 if parent == SAMPLED else 0)
    assert all(one.isprintable() for one in caplog.messages)


@pytest.mark.parametrize("batch", [1, 10])
@pytest.mark.parametrize("method", ["Tracer.start_span", "Span.end"])
@pytest.mark.usefixtures("traces")
async def test_a_broken_tracer_fails_no_message(simple, monkeypatch, method, batch):
    monkeypatch.setattr(f"opentelemetry.sdk.trace.{method}", break_tracing)
    await simple.publish(order(1), order(2), order(3, None))

    await simple.consume(simple.consumer(batch=batch, concurrency=1), until=simple.done(3))

    assert simple.count(events.Committed) == 3
    assert not simple.count(events.HandlerFailed) + simple.count(events.BatchDivided)
    assert (await invoices(simple))[1]["traceparent"][3:35] == TRACE_ID


async def test_a_route_straight_to_consumers(simple, traces):
    routes = Routes([Route(name="local", types=("shop.order-*",), consumers=("billing", "mail"))])
    consumers = [simple.consumer(name, mode="direct", broker=None) for name in ("billing", "mail")]
    with closing(sqlite3_transactions(simple.path)) as begin, begin() as connection:
        SyncOutbox(simple.store, routes=routes).put(connection, OrderPlaced("ann", 1))

    await simple.consume(*consumers, until=lambda: simple.count(events.Committed) == 2)

    created = traces.one("put shop.order-placed")
    assert [is_child(one, created) for one in traces.named("process")] == [True, True]
    assert not traces.named("send")


async def test_a_foreign_cloudevent_continues_its_trace(simple, traces):
    event = {"specversion": "1.0", "id": "1", "source": "/erp", "type": "shop.order-placed"}
    event |= {"traceparent": SAMPLED, "data": {"customer": "ann", "number": 1}}
    foreign = Message(
        type="",
        topic="shop.order-placed",
        content_type=ENVELOPE,
        payload=json.dumps(event).encode(),
    )
    await simple.publish(received(foreign, typed=False))

    await simple.consume(simple.consumer(), until=simple.done(1))

    assert f"{traces.one('process').context.trace_id:032x}" == TRACE_ID


# Batches


def mixed_batch():
    parents = [parent_of(1), parent_of(2), parent_of(3, "00"), None]
    return [order(number, parent) for number, parent in enumerate(parents, 1)]


def batch_spans(traces):
    """Return the spans of batches, and those of single messages."""
    spans = traces.named("process")
    batches = [one for one in spans if "messaging.batch.message_count" in one.attributes]
    return batches, [one for one in spans if one not in batches]


async def assert_puts_continue_their_own_traces(billing, traces, batch):
    found = {n: int(one["traceparent"][3:35], 16) for n, one in (await invoices(billing)).items()}
    assert found == {1: 1, 2: 2, 3: 3, 4: batch.context.trace_id}
    for span in batch_spans(traces)[1]:
        assert sum(is_child(one, span) for one in traces.named("put")) == 1


async def test_a_batched_transaction_links_the_traces_of_its_messages(billing, traces):
    current = {}
    billing.invoke = lambda placed, _: current.update({placed.number: trace.get_current_span()})
    await billing.publish(*mixed_batch())

    await billing.consume(billing.consumer(batch=10, concurrency=1), until=billing.done(4))

    (batch,), each = batch_spans(traces)
    assert (batch.parent, batch.attributes["messaging.batch.message_count"]) == (None, 4)
    assert linked(batch) == [1, 2]
    assert [linked(one) for one in each] == [[n, batch.context.span_id] for n in (1, 2)]
    assert [traceparent(one) for one in current.values()] == [
        *map(traceparent, each),
        parent_of(3, "00"),
        traceparent(batch),
    ]
    assert traces.outcomes() == ["done"] * 3
    await assert_puts_continue_their_own_traces(billing, traces, batch)


async def test_a_batch_handler_runs_in_the_batchs_span(simple, traces):
    with closing(sqlite3_transactions(simple.path)) as begin:
        consumer = Consumer(
            "billing",
            begin=begin,
            store=simple.store,
            batch=10,
            concurrency=1,
            observers=[simple.events.append],
        )

        @consumer.on_batch(OrderPlaced)
        def invoice(orders, context):
            with traces.span("insert"):
                for placed, one in zip(orders, context.each, strict=True):
                    one.put(Invoiced(placed.customer, placed.number))

        await simple.publish(*mixed_batch())

        await simple.consume(consumer, until=simple.done(4))

    (batch,), _ = batch_spans(traces)
    assert is_child(traces.one("insert"), batch)
    await assert_puts_continue_their_own_traces(simple, traces, batch)


async def test_a_failed_batch_has_the_error_and_its_messages_are_tried_again(simple, traces):
    simple.invoke = fails(ValueError("no stock"), 1)
    await simple.publish(order(1, parent_of(1)), order(2, parent_of(2)))

    await simple.consume(simple.consumer(batch=10, concurrency=1), until=simple.done(2))

    (batch,), each = batch_spans(traces)
    assert batch.attributes["error.type"] == "ValueError"
    assert sorted((one.context.trace_id, one.attributes["postroom.outcome"]) for one in each) == [
        (1, "divided"),
        (1, "done"),
        (2, "divided"),
        (2, "done"),
    ]
    assert not any("error.type" in one.attributes for one in each)
