"""Convert between trace headers and OpenTelemetry's spans; make spans current and end them.

A message's context is its `traceparent` and `tracestate` headers, which name its `put` span. They
are stored with the row and never rewritten. A malformed `tracestate` is ignored. To fit
`limits.max_headers_bytes`, `tracestate` is left out first, and then `traceparent`.

A put on a session uses the context that is current at the call, and collected events usually use
the context of the commit. A batch handler runs in the batch's span, which also gets the error that
rolls the batch back. `postroom.attempt` starts at 1 again after a replay. SIGKILL or a second stop
signal loses the spans that are not exported yet.
"""

from collections.abc import Sequence
from functools import lru_cache
from types import TracebackType

from opentelemetry import context
from opentelemetry.context import Context
from opentelemetry.trace import (
    NonRecordingSpan,
    Span,
    SpanContext,
    StatusCode,
    TraceFlags,
    TraceState,
    get_current_span,
    set_span_in_context,
)

from postroom.message.chain import TraceHeaders
from postroom.tracing.attributes import of_exception
from postroom.tracing.interface import NO_BLOCK, Block, ProcessSpan, report

EMPTY = Context()
_MAX_TRACESTATE = 8192


class RemoteSpan(NonRecordingSpan):
    """The span that a message's headers name. Most are unsampled, so parsing waits for a use."""

    def __init__(self, headers: TraceHeaders) -> None:
        self.headers = headers
        self._parsed: SpanContext | None = None

    def get_span_context(self) -> SpanContext:
        """Return the ids, flags and state."""
        if self._parsed is None:
            parent, state = self.headers
            self._parsed = SpanContext(
                int(parent[3:35], 16),
                int(parent[36:52], 16),
                is_remote=True,
                trace_flags=TraceFlags(int(parent[53:55], 16)),
                trace_state=_trace_state(state if len(state) <= _MAX_TRACESTATE else ""),
            )
        return self._parsed

    def __repr__(self) -> str:
        """Show the `traceparent`."""
        return f"RemoteSpan({self.headers[0]!r})"


@lru_cache(maxsize=256)
def _trace_state(text: str) -> TraceState:
    """Return the parsed `tracestate`; an empty one if it is malformed."""
    # The parser logs what it rejects verbatim, control characters included.
    plain = text.isascii() and text.replace("\t", "").isprintable()
    return TraceState.from_header([text] if plain else [])


def headers_of(span: Span) -> TraceHeaders | None:
    """Return the headers that name the span; None if it has no valid context."""
    if type(span) is RemoteSpan:
        return span.headers
    found = span.get_span_context()
    if not found.is_valid:
        return None
    parent = f"00-{found.trace_id:032x}-{found.span_id:016x}-{found.trace_flags:02x}"
    return parent, found.trace_state.to_header()


def record_error(span: Span, error: BaseException) -> None:
    """Mark the span as failed; `Span.record_exception` would include row values."""
    try:
        if span.is_recording():
            found = of_exception(error)
            span.set_attribute("error.type", found["exception.type"])
            span.set_status(StatusCode.ERROR, found.get("exception.message"))
            span.add_event("exception", found)
    except Exception as failure:
        report(failure)


def end(span: Span, outcome: str | None = None) -> None:
    """End the span."""
    try:
        if outcome is not None:
            span.set_attribute("postroom.outcome", outcome)
        span.end()
    except Exception as error:
        report(error)


class Current:
    """A block in which the OpenTelemetry context holds only this span, or nothing."""

    __slots__ = ("_span", "_token")

    def __init__(self, span: Span | None) -> None:
        self._span = span

    def __enter__(self) -> None:
        """Replace the context."""
        span = self._span
        try:
            self._token = context.attach(
                EMPTY if span is None else set_span_in_context(span, EMPTY)
            )
        except Exception as error:
            report(error)

    def __exit__(self, *_: object) -> None:
        """Restore the context; `detach` logs its own errors."""
        if (token := getattr(self, "_token", None)) is not None:
            context.detach(token)


class Ending:
    """A block whose exit ends these spans, with the block's error if it raises."""

    def __init__(self, spans: Sequence[Span]) -> None:
        self._spans = spans

    def __enter__(self) -> None:
        """Do nothing: the spans have started."""

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """End the spans."""
        for span in self._spans:
            if error is not None:
                record_error(span, error)
            end(span)


class Propagated(ProcessSpan):
    """An attempt that has no span of its own, and passes on its message's context."""

    __slots__ = ("_batch", "span")

    def __init__(self, span: Span, batch: Span | None = None) -> None:
        self.span = span
        self._batch = batch

    def current(self) -> Block:
        """See `ProcessSpan.current`."""
        return Current(self.span)

    def for_put(self) -> Block:
        """See `ProcessSpan.for_put`."""
        try:
            if (current := get_current_span()) is self.span:
                return NO_BLOCK
            found, batch = current.get_span_context(), self._batch
            in_batch = batch is not None and found.trace_id == batch.get_span_context().trace_id
        except Exception as error:
            report(error)
            return NO_BLOCK
        return Current(self.span) if in_batch or not found.is_valid else NO_BLOCK


class Recorded(Propagated):
    """An attempt that has started a span."""

    __slots__ = ("_failed", "members")

    def __init__(self, span: Span, batch: Span | None = None) -> None:
        super().__init__(span, batch)
        self.members: list[Recorded] = []
        """For a batch: those of its messages that have a span."""
        self._failed = False

    def fail(self, error: BaseException) -> None:
        """See `ProcessSpan.fail`."""
        if not self._failed:
            self._failed = True
            record_error(self.span, error)

    def end(self, outcome: str) -> None:
        """See `ProcessSpan.end`."""
        for one in (*self.members, self):
            end(one.span, outcome)
