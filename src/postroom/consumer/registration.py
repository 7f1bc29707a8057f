"""A registered handler, with its options."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from postroom.codecs import decode
from postroom.message import Codec, Message, MessageType
from postroom.outbox import in_codec_thread

Handler = Callable[[Any, Any], Any]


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

    async def event_of(self, message: Message, max_bytes: int) -> object:
        """Like `decode`, but a blocking codec runs in a thread."""
        if self.codec is None or not self.codec.blocking:
            return self.decode(message, max_bytes)
        return await in_codec_thread(lambda: self.decode(message, max_bytes))

    def decode(self, message: Message, max_bytes: int) -> object:
        """Return the event that the handler takes; raises like `Handlers.of`."""
        if self.into is None:
            return private_copy(message)
        return decode(message, self.into, max_bytes=max_bytes)


def private_copy(message: Message) -> Message:
    """Return the message with headers whose changes reach no retry and no dead letter."""
    headers = message.headers
    return message.with_headers(headers.copy()) if isinstance(headers, dict) else message
