"""Spans and trace headers of the outboxes, the relay and the inbox, and trace ids in logs."""

import asyncio
import subprocess
import sys
from contextlib import closing
from datetime import timedelta

import pytest
import sqlalchemy as sa
from opentelemetry import trace
from opentelemetry.trace import SpanKind, StatusCode
from sqlalchemy.orm import sessionmaker

from postroom import (
    Inbox,
    Limits,
    Message,
    Outbox,
    Query,
    Relay,
    Route,
    State,
    SyncOutbox,
    events,
)
from postroom.connections import aiosqlite_transactions, sqlite3_transactions
from postroom.connections.sqlalchemy import begin_immediately
from postroom.desk.desk import Desk
from postroom.integrations.sqlalchemy import SessionOutbox
from postroom.message.chain import caused_by
from postroom.observe.logs import fields_of
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from tests.consumer.conftest import OrderPlaced, simple
from tests.relay.conftest import Stage, note
from tests.tracing.traces import (
    SAMPLED,
    TRACE_ID,
    UNSAMPLED,
    break_tracing,
    is_child,
    linked,
    remote,
    traceparent,
    traces,
)

__all__ = ["simple", "traces"]

ORDER = OrderPlaced("ann", 42)


@pytest.fixture
async def stage():
    clock = ManualClock()
    store = MemoryStore(clock=clock)
    await store.open()
    await store.migrate()
    made = Stage(store, clock, store.begin)
    await made.broker.open()
    yield made
    await made.broker.close()
    await store.close()


def put(stage, *messages, limits=None, **options):
    with stage.begin() as connection:
        return SyncOutbox(stage.store, limits=limits).put(connection, *messages, **options)


async def test_a_put_stores_its_span_which_is_a_child_of_the_active_one(stage, traces):
    with remote(SAMPLED, "vendor=1"), traces.span("request") as request:
        (message,) = put(stage, ORDER, headers={"correlation-id": "request-7"})

    span = traces.one("put")
    assert (span.name, span.kind) == ("put shop.order-placed", SpanKind.PRODUCER)
    assert is_child(span, request)
    assert span.attributes == {
        "messaging.system": "postroom",
        "messaging.operation.name": "put",
        "messaging.operation.type": "create",
        "messaging.destination.name": "shop.order-placed",
        "messaging.message.id": message.id,
        "messaging.message.conversation_id": "request-7",
        "postroom.message.type": "shop.order-placed",
    }
    assert (await stage.row(message)).message.headers == {
        "correlation-id": "request-7",
        "traceparent": traceparent(span),
        "tracestate": "vendor=1",
    }


async def test_each_message_of_an_async_put_has_its_own_span(simple, traces):
    async with aiosqlite_transactions(simple.path)() as connection:
        messages = await Outbox(simple.store).put(connection, ORDER, note("prebuilt"))

    spans = traces.named("put")
    assert [one.headers["traceparent"] for one in messages] == [traceparent(one) for one in spans]
    assert [one.parent for one in spans] == [None, None]


async def test_a_failed_insert_fails_the_span(simple, traces, tmp_path):
    with (
        closing(sqlite3_transactions(tmp_path / "other.db")) as begin,
        pytest.raises(Exception, match="postroom_outbox"),
        begin() as connection,
    ):
        SyncOutbox(simple.store).put(connection, ORDER)

    assert traces.one("put").status.status_code is StatusCode.ERROR


async def test_a_session_keeps_the_context_of_the_put_not_of_the_commit(simple, traces):
    engine = begin_immediately(sa.create_engine(f"sqlite:///{simple.path}"))
    outbox = SessionOutbox(simple.store)

    with outbox.bind(sessionmaker(engine))() as session:
        session.begin()
        with traces.span("service") as service:
            outbox.put(session, ORDER)
        with traces.span("commit"):
            session.commit()
    engine.dispose()

    (row,) = await simple.store.find(Query(), limit=2)
    assert is_child(traces.one("put"), service)
    assert row.message.headers == {"traceparent": traceparent(traces.one("put"))}


@pytest.mark.parametrize("own", [{"traceparent": SAMPLED}, {"TraceParent": "né"}])
async def test_the_callers_traceparent_wins_and_gets_no_other_state(stage, traces, own):
    with remote(SAMPLED, "vendor=1"):
        (message,) = put(stage, ORDER, headers=own)

    assert message.headers == own
    assert not traces.named()


async def test_the_callers_tracestate_wins(stage, traces):
    with remote(SAMPLED, "vendor=1"):
        (message,) = put(stage, ORDER, headers={"TraceState": "mine=1"})

    assert message.headers == {
        "TraceState": "mine=1",
        "traceparent": traceparent(traces.one("put")),
    }


@pytest.mark.parametrize("provider", [True, False])
@pytest.mark.parametrize(
    ("room", "added"),
    [(65, []), (66, ["traceparent"]), (83, ["traceparent"]), (84, ["traceparent", "tracestate"])],
)
async def test_trace_headers_are_added_only_if_they_fit(stage, request, provider, room, added):
    if provider:
        request.getfixturevalue("traces")
    headers = {"traceparent": SAMPLED, "tracestate": "vendor=1"}

    with caused_by(Message(type="cause", payload=b"", id="", headers=headers)):
        (message,) = put(
            stage, ORDER, headers={"a": "é"}, limits=Limits(max_headers_bytes=room + 3)
        )

    assert list(message.headers) == ["a", *added]


@pytest.mark.parametrize("suffix", ["\0", "\ud800", "x" * 40_000], ids=["nul", "surrogate", "huge"])
async def test_a_malformed_future_traceparent_of_the_cause_is_not_copied(stage, suffix):
    headers = {"traceparent": f"cc{SAMPLED[2:]}-{suffix}"}

    with caused_by(Message(type="cause", payload=b"", id="", headers=headers)):
        (message,) = put(stage, note("prebuilt"))

    assert message.headers == {}


async def test_an_unsampled_context_is_stored_and_sent_without_spans(stage, traces):
    with remote(UNSAMPLED, "vendor=1"):
        put(stage, ORDER)
    await stage.settle_down(stage.relay())

    headers = stage.broker.arrived[0].headers
    assert (headers["traceparent"], headers["tracestate"]) == (UNSAMPLED, "vendor=1")
    assert not traces.named()


async def test_every_send_of_a_message_is_a_child_of_its_put(stage, traces):
    """A refusal, a dead letter and its replay; the relay leaves the headers alone."""
    (message,) = put(stage, ORDER)
    stage.broker.refuse(message.id, times=1)
    stage.broker.refuse_for_good(message.id, times=1)
    relay = stage.relay()

    with traces.span("unrelated"):
        await stage.settle_down(relay)
        stage.clock.advance(timedelta(seconds=2))
        await stage.settle_down(relay)
        assert await Desk(stage.store).replay(Query(states=(State.DEAD,))) == 1
        await stage.settle_down(relay)

    created, sends = traces.one("put"), traces.named("send shop.order-placed")
    assert [one.attributes.get("error.type") for one in sends] == [
        "postroom.errors.RefusedForNow",
        "postroom.errors.RefusedForGood",
        None,
    ]
    assert traces.outcomes("send") == ["failed", "failed", "sent"]
    assert [one.attributes["postroom.attempt"] for one in sends] == [1, 2, 1]
    for one in sends:
        assert is_child(one, created)
        assert linked(one) == [created.context.span_id]
        assert (one.kind, one.attributes["messaging.system"]) == (SpanKind.CLIENT, "scripted")
        assert created.end_time <= one.start_time <= one.end_time
    assert stage.broker.arrived[0].headers["traceparent"] == traceparent(created)


async def test_a_cloudevent_carries_the_context_as_an_attribute(stage, traces):
    stage.route = Route(cloudevents="/shop")

    stage.commit(note("one"))
    await stage.settle_down(stage.relay())

    assert stage.broker.arrived[0].headers["ce-traceparent"] == traceparent(traces.one("put"))
    assert is_child(traces.one("send"), traces.one("put"))


async def test_the_relay_traces_only_well_formed_contexts(stage, traces):
    for parent in ("", "1" * 55, SAMPLED.upper(), f"{SAMPLED}1", "é" * 9000):
        put(stage, ORDER, headers={"traceparent": parent})
    put(stage, ORDER, headers={"TraceParent": SAMPLED, "tracestate": "é=="})

    await stage.settle_down(stage.relay())

    assert len(stage.broker.arrived) == 6
    assert f"{traces.one('send').context.trace_id:032x}" == TRACE_ID


async def test_a_running_relay_is_outside_the_span_that_started_it(stage, traces):
    stop, current = asyncio.Event(), []

    def observe(event):
        if isinstance(event, events.Sent):
            current.append(trace.get_current_span())
            stop.set()

    stage.commit(note("one"))
    relay = Relay(stage.store, stage.broker, observers=[observe], clock=stage.clock)

    with traces.span("startup") as startup:
        await relay.run(stop)
        assert trace.get_current_span() is startup

    assert current == [trace.INVALID_SPAN]


@pytest.mark.parametrize("method", ["Tracer.start_span", "Span.end"])
@pytest.mark.usefixtures("traces")
async def test_a_broken_tracer_is_logged_once(stage, caplog, monkeypatch, method):
    monkeypatch.setattr(f"opentelemetry.sdk.trace.{method}", break_tracing)

    with remote(SAMPLED):
        put(stage, ORDER, ORDER)
    await stage.settle_down(stage.relay())

    assert [one.headers["traceparent"][3:35] for one in stage.broker.arrived] == [TRACE_ID] * 2
    assert [one.name for one in caplog.records] == ["postroom.tracing"]


async def test_the_inbox_notes_duplicates_on_the_current_span(simple, traces):
    inbox = Inbox(simple.store, "billing")

    with closing(sqlite3_transactions(simple.path)) as begin, traces.span("loop"):
        for _ in range(2):
            inbox.apply(begin, "a", lambda _: None)
            with begin() as connection, inbox.once(connection, "b"):
                pass

    noted = [
        (one.name, one.attributes["messaging.message.id"]) for one in traces.one("loop").events
    ]
    assert noted == [("postroom.duplicate", "a"), ("postroom.duplicate", "b")]


@pytest.mark.parametrize(("parent", "logged"), [(UNSAMPLED, TRACE_ID), ("00-secret", None)])
def test_log_lines_have_the_trace_id(parent, logged):
    message = note("one").with_headers({"traceparent": parent})

    assert fields_of(events.Stored(consumer="billing", message=message)).get("trace_id") == logged


LATE = """
import sys
from postroom import Message, SyncOutbox
from postroom.stores.memory import MemoryStore

outbox = SyncOutbox(MemoryStore())
def traced():
    return "traceparent" in outbox.prepare(Message(type="a", payload=b""))[0].headers

print(traced(), "opentelemetry" in sys.modules)
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
print(traced())
trace.set_tracer_provider(TracerProvider())
print(traced())
"""


def test_tracing_starts_when_a_provider_is_set_and_imports_nothing_before():
    done = subprocess.run([sys.executable, "-c", LATE], check=True, capture_output=True, text=True)

    assert done.stdout.split() == ["False", "False", "False", "True"]


async def test_a_disabled_sdk_changes_nothing(stage, monkeypatch, request):
    monkeypatch.setenv("OTEL_SDK_DISABLED", "true")
    request.getfixturevalue("traces")

    with remote(SAMPLED):
        (message,) = put(stage, ORDER)

    assert message.headers == {}
