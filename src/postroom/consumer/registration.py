"""A registered handler, with its options."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from postroom.codecs.decoding import decode_event
from postroom.codecs.serializers import field_value
from postroom.errors import Undecodable
from postroom.message import FIELDS, Codec, Message, MessageType, _TimedHeaders
from postroom.message.chain import DESTINATION

Handler = Callable[[Any, Any], Any]
DEFAULT_VERSION = "x-postroom-default-version"
"""The header that repeats a version which the producer has omitted, and a class's default gave."""
_RECORD_TIME = re.compile(r'"record_time":(-?\d{1,19}),(?="received":true}$)')
"""In `postroom-fields`; parsing that header for each record would be slow."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Registration:
    """One call of `on` for one class or name."""

    types: tuple[str, ...]
    """The type or pattern, and then its aliases."""
    topic: str | None
    """The topic that was given in `on` or in the class."""
    key_field: str | None
    """The key that the class of `types` declares."""
    handler: Handler
    into: type | None
    name: str
    timeout: timedelta | None
    transaction: bool
    inbox: bool
    is_async: bool
    time_limit: timedelta | None
    declared: MessageType | None
    """What `into` declares, if that includes a key, a version or sensitivity."""
    codec: Codec | None
    exact: bool
    """Whether JSON must fit `into` as it is, because the consumer ignores what does not."""

    async def event_of(self, message: Message, max_bytes: int) -> object:
        """Like `decode`, but a blocking codec runs in a thread."""
        if self.codec is None or not self.codec.blocking:
            return self.decode(message, max_bytes)
        from postroom.codecs.blocking import decode_in_thread  # noqa: PLC0415 - few codecs block

        return await decode_in_thread(lambda: self.decode(message, max_bytes), [self.codec])

    def decode(self, message: Message, max_bytes: int) -> object:
        """Return the event that the handler takes; raises like `Handlers.of`."""
        if self.into is None:
            return private_copy(message)
        if self.codec is not None:
            message = without_internal_headers(message)
        event: object = decode_event(message, self.into, max_bytes, exact=self.exact)
        if (declared := self.declared) is not None:
            # Without its key or version, the message would be handled out of order.
            for name, known in (declared.key, message.key), (declared.version, message.version):
                if name is not None and known is None:
                    declared_value(event, name)
        return event


def declared_value(event: object, name: str) -> object:
    """Return the field that `@message` names; None if it is omitted. Raises Undecodable."""
    try:
        return field_value(event, name)
    except Exception as error:  # a property may raise anything
        if isinstance(error, KeyError) and isinstance(event, dict):
            return None
        raise Undecodable(
            f"the field {name!r} of {type(event).__qualname__} cannot be read "
            f"({type(error).__name__}); correct the class or its @message"
        ) from error


def private_copy(message: Message) -> Message:
    """Return the message with headers whose changes reach no retry and no dead letter."""
    visible = without_internal_headers(message)
    if visible is message and isinstance(message.headers, dict):
        return message.with_headers(message.headers.copy())
    return visible


def without_internal_headers(message: Message) -> Message:
    """Return the message for a rule, codec or handler; the same object if nothing is hidden.

    Programs hash, compare and forward all headers, so a new one would change their results.
    """
    headers = message.headers
    time = _RECORD_TIME.search(headers[FIELDS]) if FIELDS in headers else None
    if time is None and DESTINATION not in headers and DEFAULT_VERSION not in headers:
        return message
    visible = dict(headers)
    visible.pop(DESTINATION, None)
    visible.pop(DEFAULT_VERSION, None)
    if time is None:
        return message.with_headers(visible)
    timed = _TimedHeaders(visible)
    timed.record_time = int(time[1])
    timed[FIELDS] = time.string[: time.start()] + time.string[time.end() :]
    if time.start() == 1:  # the time was the only field
        del timed[FIELDS]
    return message.with_headers(timed)
