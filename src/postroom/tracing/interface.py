"""What the outbox, relay and consumer call. These classes do nothing; `otel.py` overrides them.

No method raises because of the tracing library; its errors go to `report`.
"""

from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext

from postroom._internal.logs import get_logger
from postroom.message import Entry, Message

Block = AbstractContextManager[object]
NO_BLOCK: Block = nullcontext()
_log = get_logger("postroom.tracing")
_reported: set[type[Exception]] = set()


class ProcessSpan:
    """The span of one attempt at a message, or at a batch."""

    __slots__ = ()

    def current(self) -> Block:
        """Make it the current span during the block, in the calling thread or task."""
        return NO_BLOCK

    def for_put(self) -> Block:
        """Like `current`, but only in place of no span or of a span in its batch's trace."""
        return NO_BLOCK

    def fail(self, error: BaseException) -> None:
        """Record the error, unless one was recorded before."""

    def end(self, outcome: str) -> None:
        """End it, and in a batch the spans of its messages too."""


NO_SPAN = ProcessSpan()


class Tracer:
    """Creates the spans of messages."""

    enabled = False

    def put(
        self, messages: tuple[Message, ...], max_header_bytes: int
    ) -> tuple[tuple[Message, ...], Block]:
        """Start a span for each message that has no `traceparent`.

        Returns the messages with their trace headers, and a block whose exit ends the spans.
        """
        return messages, NO_BLOCK

    def sent(self, results: Iterable[tuple[Entry, object]], system: str, began_ns: int) -> None:
        """Record a publish call that has just ended; a result is None for a confirmed entry."""

    def process(self, message: Message, attempt: int, consumer: str, system: str) -> ProcessSpan:
        """Start the span of an attempt."""
        return NO_SPAN

    def process_batch(
        self, messages: Sequence[Message], consumer: str, system: str
    ) -> tuple[ProcessSpan, Sequence[ProcessSpan]]:
        """Start the spans of a first attempt in one transaction: the batch's and each message's."""
        return NO_SPAN, [NO_SPAN] * len(messages)

    def duplicate(self, message_id: str, consumer: str) -> None:
        """Note on the application's current span that the inbox skipped a message."""

    def detached(self) -> Block:
        """Have no current span during the block."""
        return NO_BLOCK


def report(error: Exception) -> None:
    """Log the first error of each class only, because it may recur for every message."""
    from postroom._internal.sensitive_errors import without_frames  # noqa: PLC0415
    from postroom.connections.failures.redaction import error_text  # noqa: PLC0415 - only for errors

    if type(error) not in _reported:
        _reported.add(type(error))
        # Its frames, and the errors behind it, may be those of a sensitive message.
        shown = without_frames(error, lambda link: error_text(link) if link is error else "")
        _log.warning(
            "tracing failed: messages are not affected, but spans are missing; check the tracer "
            "provider and its sampler",
            exc_info=shown,
        )
