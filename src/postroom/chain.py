"""Propagate causation, correlation and trace headers to the messages that a handler puts."""

import re
import sys
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from functools import wraps
from typing import ParamSpec, TypeVar

from postroom._derived_ids import MOVED_FROM, REPROCESS, DerivedIds, current_ids
from postroom.errors import printable
from postroom.message import REPLAY, Message, is_sensitive

_P = ParamSpec("_P")
_R = TypeVar("_R")
CAUSATION, CORRELATION = "causation-id", "correlation-id"
TRACEPARENT, TRACESTATE = "traceparent", "tracestate"

OUTBOX = "postroom-outbox"
"""The name of the outbox that a message comes from; relays of named outboxes add it."""

POSITION = "postroom-broker-position"
"""Where a message was in its broker; a consumer adds it when it stores the message."""

DESTINATION = "postroom-destination"
"""The existing queue or SNS topic that a message came by, if that is not its topic."""

TraceHeaders = tuple[str, str]
"""A well-formed `traceparent`, and its `tracestate` or an empty string."""

_TASK_LABELS = frozenset({"task-tick", "task-error", "task-key"})
_LABELS = _TASK_LABELS.union(
    {"postroom-seq", "postroom-epoch", "postroom-cloudevent", OUTBOX, REPLAY, REPROCESS},
    {POSITION, DESTINATION, MOVED_FROM},
)
"""Headers that Postroom adds to one message; they must not be copied to another."""
_EVENT_ID = "ce-id"
_TRACEPARENT = re.compile(
    r"(?!ff|00.{54})[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}"
    r"(?:-[ -~]{0,456})?"
)
"""W3C Trace Context, section 3.2; versions after 00 may append fields."""
_TRACEPARENT_BYTES = len(TRACEPARENT) + 55

_cause: ContextVar[Message | None] = ContextVar("postroom_cause", default=None)
in_sensitive_batch = ContextVar("postroom_in_sensitive_batch", default=False)
"""Whether the current transaction handles a batch that has a sensitive message."""


def caused_by(message: Message, ids: DerivedIds | None = None) -> "_Cause":
    """Record this message as the cause of every message that is put inside the block."""
    return _Cause(message, ids)


class _Cause:
    """A class, because a generator costs three times as much, for each message."""

    def __init__(self, message: Message, ids: DerivedIds | None) -> None:
        self._message = message
        self._ids = ids

    def __call__(self, function: Callable[_P, _R]) -> Callable[_P, _R]:
        """Decorate a function; each call has its own block, because calls may overlap."""

        @wraps(function)
        def with_cause(*args: _P.args, **kwargs: _P.kwargs) -> _R:
            with _Cause(self._message, self._ids):
                return function(*args, **kwargs)

        return with_cause

    def __enter__(self) -> None:
        self._token = _cause.set(self._message)
        self._ids_token = current_ids.set(self._ids)

    def __exit__(self, *_: object) -> None:
        current_ids.reset(self._ids_token)
        _cause.reset(self._token)


def chained(
    message: Message, *, trace: bool = True, max_header_bytes: int = sys.maxsize
) -> Message:
    """Return the message with headers that link it to the message being handled, if any.

    The message's own headers take precedence. A causation id, relay headers and CloudEvents
    attributes that were copied from the cause do not count as its own. The cause's trace context
    is added only with `trace`, and only if it fits.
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
    message = message.with_headers({**_inherited_headers(cause.id, cause_headers), **own})
    return with_trace(message, trace_of(cause_headers), max_header_bytes) if trace else message


def without_reserved_labels(headers: Mapping[str, str]) -> dict[str, str]:
    """In a handler, leave out those headers of the handled message that `put` would refuse."""
    labels = () if _cause.get() is None else _LABELS - _TASK_LABELS
    return {name: text for name, text in headers.items() if name not in labels}


def has_cause_with_empty_key() -> bool:
    """Return whether the handled message has an empty key, which `put` otherwise refuses."""
    cause = _cause.get()
    return cause is not None and cause.key == ""


def _inherited_headers(identity: str, cause_headers: Mapping[str, str]) -> dict[str, str]:
    """Return the headers derived from the cause: its id and correlation id."""
    headers = {}
    if identity:
        headers[CAUSATION] = printable(identity)
    if correlation := cause_headers.get(CORRELATION) or identity:
        headers[CORRELATION] = printable(correlation)
    return headers


def header_of(headers: Mapping[str, str], name: str) -> str | None:
    """Return the header with this lower-case name, in any letter case."""
    for each in headers:
        if each.lower() == name:
            return headers[each]
    return None


def trace_of(headers: Mapping[str, str]) -> TraceHeaders | None:
    """Return the trace context in these headers; None if it is missing or malformed."""
    parent = headers.get(TRACEPARENT) or header_of(headers, TRACEPARENT)
    if parent is None or not _TRACEPARENT.fullmatch(parent):
        return None
    return parent, header_of(headers, TRACESTATE) or ""


def type_of_cause() -> str | None:
    """Return the type of the message being handled, if any."""
    cause = _cause.get()
    return None if cause is None else cause.type


def handles_sensitive() -> bool:
    """Return whether the message being handled, or one of its batch, is sensitive."""
    cause = _cause.get()
    return in_sensitive_batch.get() or (cause is not None and is_sensitive(cause))


def trace_of_cause() -> TraceHeaders | None:
    """Return the trace context of the message being handled, if any."""
    cause = _cause.get()
    return None if cause is None else trace_of(cause.headers)


def accepts_trace(message: Message, max_header_bytes: int) -> bool:
    """Return whether the message has no `traceparent` of its own, and has room for one."""
    headers = message.headers
    return (
        header_of(headers, TRACEPARENT) is None
        and headers_size(headers) + _TRACEPARENT_BYTES <= max_header_bytes
    )


def with_trace(message: Message, trace: TraceHeaders | None, max_header_bytes: int) -> Message:
    """Return the message with those of the trace headers that fit, unless it has its own.

    A `tracestate` is valid only with its own `traceparent`, so it is never added alone.
    """
    own = message.headers
    if trace is None or header_of(own, TRACEPARENT) is not None:
        return message
    parent, state = trace
    headers = {**own, TRACEPARENT: parent}
    if state and header_of(own, TRACESTATE) is None:
        both = {**headers, TRACESTATE: printable(state)}
        if headers_size(both) <= max_header_bytes:
            return message.with_headers(both)
    return message.with_headers(headers) if headers_size(headers) <= max_header_bytes else message


def headers_size(headers: Mapping[str, str]) -> int:
    """Return the size as `Limits` counts it; the values may not have been validated yet."""
    text = "".join([f"{name}{value}" for name, value in headers.items()])
    return len(text.encode(errors="replace"))
