"""A global tracer provider for one test, and the spans that it recorded."""

from collections.abc import Iterator

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from postroom.tracing import interface

TRACE_ID = "4bf92f3577b34da6a3ce929d0e0e4736"
SAMPLED = f"00-{TRACE_ID}-00f067aa0ba902b7-01"
UNSAMPLED = f"00-{TRACE_ID}-00f067aa0ba902b7-00"


class Traces:
    def __init__(self) -> None:
        self._exporter = InMemorySpanExporter()
        self.provider = TracerProvider(shutdown_on_exit=False)
        self.provider.add_span_processor(SimpleSpanProcessor(self._exporter))
        self.span = self.provider.get_tracer("shop").start_as_current_span

    def named(self, prefix: str = "") -> list[ReadableSpan]:
        """Return the ended spans whose names start so, in the order of their ends."""
        return [one for one in self._exporter.get_finished_spans() if one.name.startswith(prefix)]

    def one(self, prefix: str) -> ReadableSpan:
        (found,) = self.named(prefix)
        return found

    def outcomes(self, prefix: str = "process") -> list[object]:
        return [one.attributes["postroom.outcome"] for one in self.named(prefix)]


@pytest.fixture
def traces(monkeypatch: pytest.MonkeyPatch) -> Iterator[Traces]:
    """Also fails the test if Postroom suppressed an error of the tracing code."""
    made, reported = Traces(), set()
    # `set_tracer_provider` works only once in a process.
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", made.provider)
    monkeypatch.setattr(interface, "_reported", reported)
    yield made
    assert reported <= {BrokenTracingError}


class BrokenTracingError(Exception):
    """Raised by the part of the SDK that a test breaks."""


def break_tracing(*_, **__):
    """Replace a method of the SDK, which itself catches only the errors of span processors."""
    raise BrokenTracingError("the tracer is closed")


def remote(parent, state=""):
    """Make this context current, as the middleware of a web app does."""
    found = TraceContextTextMapPropagator().extract({"traceparent": parent, "tracestate": state})
    return trace.use_span(trace.get_current_span(found))


def traceparent(span) -> str:
    found = span.get_span_context()
    return f"00-{found.trace_id:032x}-{found.span_id:016x}-{found.trace_flags:02x}"


def is_child(span: ReadableSpan, parent) -> bool:
    found = parent.get_span_context()
    own = span.parent
    return own is not None and (own.trace_id, own.span_id) == (found.trace_id, found.span_id)


def linked(span: ReadableSpan) -> list[int]:
    return [link.context.span_id for link in span.links]
