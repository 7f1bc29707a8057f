"""Propagate causation, correlation, trace and chain headers to the messages that follow.

Messages are often put by code without a handler's context, so a context variable has the current
message until its commit ends. Asyncio tasks inherit the variable, but plain threads do not, so
`context.put` also sets it.

Chain headers are named in the header `x-postroom-chain`, so the services that pass them on need no
setting. Where a message could belong to two chains, it gets the value of neither.
"""

import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from functools import wraps

from postroom._internal.logs import SentryEvent, add_sentry_processor, omit_variables, warn_once
from postroom._internal.printable import printable
from postroom.errors import InvalidMessage
from postroom.message import REPLAY, Message, is_sensitive
from postroom.message.derived_ids import MOVED_FROM, REPROCESS, DerivedIds, current_ids

CAUSATION, CORRELATION = "causation-id", "correlation-id"
TRACEPARENT, TRACESTATE = "traceparent", "tracestate"

OUTBOX = "postroom-outbox"
"""The name of the outbox that a message comes from; relays of named outboxes add it."""

POSITION = "postroom-broker-position"
"""Where a message was in its broker; a consumer adds it when it stores the message."""

DESTINATION = "postroom-destination"
"""The existing queue or SNS topic that a message came by, if that is not its topic."""

CHAIN = "x-postroom-chain"
"""Names the message's chain headers, separated by spaces."""

Block = Mapping[str, str | None]
"""What the open `chain_headers` blocks set; None removes a header."""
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
_CHAIN_NAME = re.compile(r"[a-z][a-z0-9_-]{0,63}", re.ASCII | re.IGNORECASE)
"""Names that every broker carries."""
_RESERVED_NAME = re.compile(
    r"((x-)?postroom|task|ce|nats|content)([-_].*)?"
    r"|causation-id|traceparent|tracestate|debounce|event|endpoint",
    re.IGNORECASE,
)
"""Headers that Postroom or a broker acts on; `endpoint`, for example, addresses a webhook."""
_MAX_CHAIN_VALUE = 1024
_UNCHANGED = nullcontext()
_KEEP_HEADERS: Block = {}
"""A marker for `current_block`: add nothing, as the messages have their chain headers already."""

current_block = ContextVar[Block | None]("postroom_chain_headers", default=None)
ended_blocks = ContextVar[Mapping[str, int] | None]("postroom_ended_blocks", default=None)
"""By header: how many blocks that changed it have ended in this context."""
_cause: ContextVar[Message | None] = ContextVar("postroom_cause", default=None)
_in_sensitive_batch = ContextVar("postroom_in_sensitive_batch", default=False)
"""Whether the current transaction handles a batch that has a sensitive message."""


@contextmanager
def chain_headers(headers: Mapping[str, str | None]) -> Iterator[None]:
    """Add these headers to the messages that are put in the block, and to all that they cause.

        with chain_headers({"tenant": "acme"}):
            app.put(session, OrderPlaced("42"))

    A value replaces that of an enclosing block or of the handled message, and None removes it.
    Raises InvalidMessage for a reserved name, or a header that some broker could not carry.

    A put's own `headers` take precedence over the block, and names match in any letter case.

    - A put into a session gets the headers that apply at the `put`, wherever the commit is.
    - A collected event gets those that apply at its collection, so commit in the block in which the
      object changes. If the object entered the session in another block, or a block has ended since
      it entered, that block's headers are left out, with a warning.
    - A handler in a batch inherits the headers of its own message. If a message of the batch has
      any, events are collected after each handler. A batch handler with several messages inherits
      none, except through `context.each[i].put`.
    - A put whose headers were copied from another message continues that message's chain, in place
      of the handled one's.
    - A retry, a replay and a failure hook keep the message's headers.
    - A periodic tick and a received webhook have none. The message of a webhook that you send has
      them, but its HTTP request does not.
    - An asyncio task and `asyncio.to_thread` keep the headers that applied at their start, also
      after the block has ended, so start long-lived tasks outside the block.
    - The generator of a streaming response has none if the block ended with the view, so open
      another block in it. A plain thread or thread pool has none, except with `context.put`.
    - The block does not apply to a consumer, relay or `drain` that starts in it.

    A name is a letter followed by up to 63 letters, digits, `-` or `_`, and a value has 1 to 1,024
    printable characters without surrounding spaces. The names `causation-id`, `traceparent`,
    `tracestate`, `debounce`, `event` and `endpoint` are reserved, as are those whose first word is
    `postroom`, `x-postroom`, `task`, `ce`, `nats` or `content`. A reserved or malformed header of a
    received message is not passed on, with one warning.

    Chain headers count towards `max_headers_bytes` and a broker's own limits, and a put without
    room for them fails. They are added after encoding, so a codec's `encode` does not see them.
    """
    if not isinstance(headers, Mapping):
        raise InvalidMessage(f"chain_headers takes a mapping, not {type(headers).__name__}")
    for name, text in headers.items():
        if flaw := _flaw_of(name, text):
            raise InvalidMessage(flaw)
    enclosing = current_block.get() or {}
    token = current_block.set(_merged(enclosing, headers))
    try:
        yield
    finally:
        try:
            current_block.reset(token)
        except ValueError:
            raise RuntimeError(
                "a chain_headers block ended in another task or thread than it began in, so puts "
                "may have missed its headers; in FastAPI, make the dependency `async def`"
            ) from None
        counts = dict(ended_blocks.get() or {})
        for name, text in headers.items():
            if name not in enclosing or enclosing[name] != text:
                counts[name] = counts.get(name, 0) + 1
        ended_blocks.set(counts)


class _BlockOverride:
    """Replaces the current block for a while; faster than a generator, as commits use it."""

    def __init__(self, block: Block | None) -> None:
        self._block = block

    def __enter__(self) -> None:
        self._token = current_block.set(self._block)

    def __exit__(self, *_: object) -> None:
        current_block.reset(self._token)


def keeping_chain_headers() -> AbstractContextManager[None]:
    """Return a context in which puts add no chain headers, for messages that were built earlier."""
    if current_block.get() is None and _cause.get() is None:
        return _UNCHANGED
    return _BlockOverride(_KEEP_HEADERS)


def only_common_headers(other: Block) -> _BlockOverride:
    """Return a context with only the headers on which the current block and `other` agree."""
    current = current_block.get() or {}
    shared = {name: text for name, text in current.items() if other.get(name) == text}
    return _BlockOverride(dict.fromkeys([*current, *other]) | shared)


def clear_chain_block() -> None:
    """Drop the `chain_headers` that a new task or thread has inherited from its creator."""
    if current_block.get() is not None:
        current_block.set(None)


def outside_chain_block() -> AbstractContextManager[None]:
    """Return a context without the caller's `chain_headers`, which apply again afterwards."""
    return _UNCHANGED if current_block.get() is None else _BlockOverride(None)


def chain_headers_of(headers: Mapping[str, str]) -> dict[str, str]:
    """Return those of a message's headers that follow its chain; any producer may have set them."""
    names = header_of(headers, CHAIN)
    if not names:
        return {}
    by_lower_name = {name.lower(): text for name, text in headers.items()}
    inherited = {}
    for name in names.split():
        text = headers.get(name, by_lower_name.get(name.lower()))
        if _flaw_of(name, text):
            problem = "a received message has a reserved or malformed one, which is not passed on"
            warn_once("chain headers", problem, f"check the {CHAIN} header of its producer")
        elif text is not None:
            inherited[name] = text
    return inherited


def _flaw_of(name: object, text: object) -> str | None:
    """Return why this cannot be a chain header, without its value."""
    if not (isinstance(name, str) and _CHAIN_NAME.fullmatch(name)):
        return f"chain header {name!r:.80}: use a letter, then up to 63 letters, digits, - or _"
    if _RESERVED_NAME.fullmatch(name):
        return f"chain header {name}: the name is reserved; choose another"
    if text is None:
        return None
    if not isinstance(text, str):
        return f"chain header {name} must be a string or None, not {type(text).__name__}; use str"
    if not (0 < len(text) <= _MAX_CHAIN_VALUE and text.isprintable() and text == text.strip()):
        return (
            f"chain header {name} must have 1 to {_MAX_CHAIN_VALUE} printable characters, without "
            "surrounding spaces; to leave it out, pass None"
        )
    return None


def _merged(earlier: Block, later: Block) -> Block:
    """Return both, with each name once in any letter case."""
    pairs = {name.lower(): (name, text) for name, text in [*earlier.items(), *later.items()]}
    return dict(pairs.values())


def _with_chain_headers(
    message: Message, cause_headers: Mapping[str, str], block: Block | None
) -> Message:
    own = message.headers
    if block is _KEEP_HEADERS or not isinstance(own, Mapping):
        return message
    if not all(isinstance(name, str) for name in own):
        return message  # the put refuses it
    inherited = chain_headers_of(cause_headers)
    replaced = {CHAIN}
    if header_of(own, CHAIN) is not None:  # they were copied from a message
        copied = chain_headers_of(own)
        if copied == inherited:
            replaced.update(map(str.lower, copied))  # the cause's values give way to a block
        inherited = copied
    headers = {name: text for name, text in own.items() if name.lower() not in replaced}
    names = []
    for name, text in _merged(inherited, block or {}).items():
        if text is not None:
            names.append(name)
            if header_of(headers, name.lower()) is None:
                headers[name] = text
    if names:
        headers[CHAIN] = " ".join(names)
    return message.with_headers(headers)


def caused_by(message: Message, ids: DerivedIds | None = None) -> _Cause:
    """Record this message as the cause of every message that is put inside the block."""
    return _Cause(message, ids)


class _Cause:
    """A class, because a generator costs three times as much, for each message."""

    def __init__(self, message: Message, ids: DerivedIds | None) -> None:
        self._message = message
        self._ids = ids

    def __call__[**P, R](self, function: Callable[P, R]) -> Callable[P, R]:
        """Decorate a function; each call has its own block, because calls may overlap."""

        @wraps(function)
        def with_cause(*args: P.args, **kwargs: P.kwargs) -> R:
            with _Cause(self._message, self._ids):
                return function(*args, **kwargs)

        return with_cause

    def __enter__(self) -> None:
        add_sentry_processor(_hide_sensitive_variables)
        self._token = _cause.set(self._message)
        self._ids_token = current_ids.set(self._ids)

    def __exit__(self, *_: object) -> None:
        current_ids.reset(self._ids_token)
        _cause.reset(self._token)


def chained(
    message: Message, *, trace: bool = True, max_header_bytes: int = sys.maxsize
) -> Message:
    """Return the message with its chain headers, and links to the message being handled, if any.

    The message's own headers take precedence. A causation id, relay headers and CloudEvents
    attributes that were copied from the cause do not count as its own. The cause's trace context
    is added only with `trace`, and only if it fits.
    """
    cause = _cause.get()
    block = current_block.get()
    if cause is None or not isinstance(message.headers, Mapping):
        return message if block is None else _with_chain_headers(message, {}, block)
    cause_headers = {name.lower(): text for name, text in cause.headers.items()}
    if block is not None or CHAIN in cause_headers:
        message = _with_chain_headers(message, cause.headers, block)
    own = {name: text for name, text in message.headers.items() if name not in _LABELS}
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


def cause_of_puts() -> Message | None:
    """Return the message being handled, if any."""
    return _cause.get()


def type_of_cause() -> str | None:
    """Return the type of the message being handled, if any."""
    cause = _cause.get()
    return None if cause is None else cause.type


def handles_sensitive() -> bool:
    """Return whether the message being handled, or one of its batch, is sensitive."""
    cause = _cause.get()
    return _in_sensitive_batch.get() or (cause is not None and is_sensitive(cause))


def start_batch(messages: Iterable[Message]) -> None:
    """Record the messages of the batch that the current context handles from now on."""
    add_sentry_processor(_hide_sensitive_variables)
    _in_sensitive_batch.set(any(map(is_sensitive, messages)))


def _hide_sensitive_variables(event: SentryEvent, _hint: object) -> SentryEvent:
    if handles_sensitive():
        omit_variables(event)
    return event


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
