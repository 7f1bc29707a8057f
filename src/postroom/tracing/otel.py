"""The tracer that creates OpenTelemetry spans.

A span whose parent is unsampled is never started. Asking the sampler would cost more than the
relay spends on a message, and the usual samplers follow the parent anyway.
"""

from collections.abc import Iterable, Sequence
from importlib.metadata import version

from opentelemetry import trace
from opentelemetry.trace import Link, Span, SpanKind, get_current_span, set_span_in_context

from postroom._internal.printable import printable
from postroom.errors import NotAttempted
from postroom.message import Entry, Message
from postroom.message.chain import (
    TRACEPARENT,
    TraceHeaders,
    accepts_trace,
    header_of,
    trace_of,
    trace_of_cause,
    with_trace,
)
from postroom.tracing import attributes, spans
from postroom.tracing.attributes import Attributes
from postroom.tracing.interface import NO_BLOCK, NO_SPAN, Block, ProcessSpan, Tracer, report
from postroom.tracing.spans import Current, Ending, Propagated, Recorded, RemoteSpan

_FLAGS = slice(54, 55)
_SAMPLED = frozenset("13579bdf")
"""The last digit of a `traceparent`'s flags, if the sampled bit is set."""


def tracer_of(provider: trace.TracerProvider) -> Tracer | None:
    """Return the provider's tracer; None if it is a placeholder, or disabled."""
    if isinstance(provider, trace.ProxyTracerProvider):
        return None
    found = provider.get_tracer("postroom", version("postroom"))
    return None if isinstance(found, trace.NoOpTracer) else _OpenTelemetry(found)


class _OpenTelemetry(Tracer):
    enabled = True

    def __init__(self, tracer: trace.Tracer) -> None:
        self._tracer = tracer

    def put(
        self, messages: tuple[Message, ...], max_header_bytes: int
    ) -> tuple[tuple[Message, ...], Block]:
        parent, inherited = _parent_of_put()
        traced: list[Message] = []
        started: list[Span] = []
        for message in messages:
            if not accepts_trace(message, max_header_bytes):
                traced.append(message)
                continue
            headers = inherited
            if inherited is None or _is_sampled(inherited):
                try:
                    found = attributes.of_message("put", "", message)
                    started.append(self._start(found, SpanKind.PRODUCER, parent))
                    headers = spans.headers_of(started[-1]) or inherited
                except Exception as error:
                    report(error)
            traced.append(with_trace(message, headers, max_header_bytes))
        return tuple(traced), Ending(started) if started else NO_BLOCK

    def sent(self, results: Iterable[tuple[Entry, object]], system: str, began_ns: int) -> None:
        for entry, result in results:
            headers = entry.message.headers
            parent = headers.get(TRACEPARENT) or header_of(headers, TRACEPARENT) or ""
            if parent[_FLAGS] in _SAMPLED and not isinstance(result, NotAttempted):
                try:
                    self._sent(entry, result, system, began_ns)
                except Exception as error:
                    report(error)

    def _sent(self, entry: Entry, result: object, system: str, began_ns: int) -> None:
        if (headers := trace_of(entry.message.headers)) is None:
            return
        found = attributes.of_message("send", system, entry.message)
        found |= {"postroom.route": entry.route, "postroom.attempt": entry.attempts + 1}
        parent = RemoteSpan(headers)
        span = self._start(found, SpanKind.CLIENT, parent, [parent], began_ns)
        if isinstance(result, BaseException):
            spans.record_error(span, result)
        spans.end(span, "sent" if result is None else "failed")

    def process(self, message: Message, attempt: int, consumer: str, system: str) -> ProcessSpan:
        headers = trace_of(message.headers)
        if headers is not None and not _is_sampled(headers):
            return Propagated(RemoteSpan(headers))
        return self._process(message, headers, attempt, consumer, system)

    def process_batch(
        self, messages: Sequence[Message], consumer: str, system: str
    ) -> tuple[ProcessSpan, Sequence[ProcessSpan]]:
        if len(messages) == 1:
            only = self.process(messages[0], 1, consumer, system)
            return only, [only]
        traces = [trace_of(message.headers) for message in messages]
        sampled = {i: one for i, one in enumerate(traces) if one is not None and _is_sampled(one)}
        try:
            found = attributes.of_batch("process", system, messages)
            found[attributes.CONSUMER] = printable(consumer)
            links = [RemoteSpan(one) for one in sampled.values()]
            span = self._start(found, SpanKind.CONSUMER, None, links)
        except Exception as error:
            report(error)
            span = trace.INVALID_SPAN
        batch = Recorded(span)
        each: list[ProcessSpan] = [
            batch if one is None else Propagated(RemoteSpan(one), span) for one in traces
        ]
        for index, headers in sampled.items():
            each[index] = own = self._process(messages[index], headers, 1, consumer, system, span)
            if isinstance(own, Recorded):
                batch.members.append(own)
        return batch, each

    def _process(
        self,
        message: Message,
        headers: TraceHeaders | None,
        attempt: int,
        consumer: str,
        system: str,
        batch: Span | None = None,
    ) -> ProcessSpan:
        parent = None if headers is None else RemoteSpan(headers)
        try:
            found = attributes.of_message("process", system, message)
            found |= {attributes.CONSUMER: printable(consumer), "postroom.attempt": attempt}
            links: list[Span] = [] if parent is None else [parent]
            if batch is not None and batch.is_recording():
                links.append(batch)
            return Recorded(self._start(found, SpanKind.CONSUMER, parent, links), batch)
        except Exception as error:
            report(error)
            return NO_SPAN if parent is None else Propagated(parent, batch)

    def duplicate(self, message_id: str, consumer: str) -> None:
        found = {
            attributes.MESSAGE_ID: printable(message_id),
            attributes.CONSUMER: printable(consumer),
        }
        try:
            get_current_span().add_event("postroom.duplicate", found)
        except Exception as error:
            report(error)

    def detached(self) -> Block:
        return Current(None)

    def _start(
        self,
        found: Attributes,
        kind: SpanKind,
        parent: Span | None,
        links: Sequence[Span] = (),
        start_ns: int | None = None,
    ) -> Span:
        return self._tracer.start_span(
            attributes.span_name(found),
            spans.EMPTY if parent is None else set_span_in_context(parent, spans.EMPTY),
            kind,
            found,
            [Link(one.get_span_context()) for one in links],
            start_ns,
        )


def _parent_of_put() -> tuple[Span | None, TraceHeaders | None]:
    """Return the current span and its headers; without one, those of the message being handled."""
    try:
        current = get_current_span()
        if (headers := spans.headers_of(current)) is not None:
            return current, headers
    except Exception as error:
        report(error)
    headers = trace_of_cause()
    return None if headers is None else RemoteSpan(headers), headers


def _is_sampled(headers: TraceHeaders) -> bool:
    return headers[0][_FLAGS] in _SAMPLED
