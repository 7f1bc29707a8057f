"""Propagate causation, correlation and trace headers to the messages that a handler puts."""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar

from postroom.errors import printable
from postroom.message import Message

CAUSATION, CORRELATION = "causation-id", "correlation-id"
TRACEPARENT, TRACESTATE = "traceparent", "tracestate"

_LABELS = frozenset({"postroom-seq", "postroom-epoch", "postroom-cloudevent"})
"""Headers that a relay adds to one message; they must not be copied to another."""
_EVENT_ID = "ce-id"
_TRACEPARENT = re.compile(
    r"(?!ff|00.{54})[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}(?:-.*)?"
)
"""W3C Trace Context, section 3.2; versions after 00 may append fields."""

_cause: ContextVar[Message | None] = ContextVar("postroom_cause", default=None)


@contextmanager
def caused_by(message: Message) -> Iterator[None]:
    """Record this message as the cause of every message that is put inside the block."""
    token = _cause.set(message)
    try:
        yield
    finally:
        _cause.reset(token)


def chained(message: Message) -> Message:
    """Return the message with headers that link it to the message being handled, if any.

    The message's own headers take precedence. A causation id, relay headers and CloudEvents
    attributes that were copied from the cause do not count as its own.
    """
    cause = _cause.get()
    if cause is None or not isinstance(message.headers, Mapping):
        return message
    own = {name: text for name, text in message.headers.items() if name not in _LABELS}
    cause_headers = {name.lower(): text for name, text in cause.headers.items()}
    if own.get(CAUSATION) == cause_headers.get(CAUSATION):
        own.pop(CAUSATION, None)
    if _EVENT_ID in own and own[_EVENT_ID] == cause_headers.get(_EVENT_ID):
        # Drop the cause's CloudEvents attributes: this is a different event.
        own = {name: text for name, text in own.items() if not name.startswith("ce-")}
    return message.with_headers({**_inherited_headers(cause.id, cause_headers, own), **own})


def _inherited_headers(
    identity: str, cause_headers: Mapping[str, str], own: Mapping[str, str]
) -> dict[str, str]:
    """Return the headers derived from the cause: its id, correlation id and trace context."""
    headers = {}
    if identity:
        headers[CAUSATION] = printable(identity)
    if correlation := cause_headers.get(CORRELATION) or identity:
        headers[CORRELATION] = printable(correlation)
    # `tracestate` is valid only with its own `traceparent`, not a different or malformed one.
    parent = cause_headers.get(TRACEPARENT, "")
    if _TRACEPARENT.fullmatch(parent) and not any(name.lower() == TRACEPARENT for name in own):
        headers[TRACEPARENT] = parent
        if TRACESTATE in cause_headers:
            headers[TRACESTATE] = printable(cause_headers[TRACESTATE])
    return headers
