"""The context that a handler receives with each event."""

import hashlib
from dataclasses import dataclass
from typing import Generic, TypeVar, Unpack

from postroom.chain import caused_by
from postroom.codecs import PutOptions
from postroom.connections import AsyncConnection, SyncConnection
from postroom.connections.unawaited import must_await
from postroom.message import Message
from postroom.outbox import Outbox, SyncOutbox

S = TypeVar("S", bound=SyncConnection)
A = TypeVar("A", bound=AsyncConnection)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Facts:
    consumer: str
    """The consumer that handles the message."""
    message: Message
    """The received message."""
    attempt: int | None
    """1 for the first attempt; None if the broker does not count attempts."""

    def idempotency_key(self, step: str) -> str:
        """Return an idempotency key for an external call, which the inbox cannot deduplicate.

        The key depends only on the consumer, the message id and `step`, so it is stable across
        crashes, redeliveries and replays, and differs between steps.
        """
        parts = (self.consumer, self.message.id, step)
        sized = b"".join(len(part.encode()).to_bytes(4) + part.encode() for part in parts)
        return hashlib.sha256(sized).hexdigest()[:32]


@dataclass(frozen=True, slots=True, kw_only=True)
class Context(_Facts, Generic[S]):
    """The open transaction and the message, for a handler that is a plain function."""

    connection: S
    """The connection whose transaction commits the effect together with the inbox row."""
    outbox: SyncOutbox

    def put(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        """Put follow-up messages into the handler's transaction.

        They carry the handled message's id as `causation-id`, and its correlation id and trace
        context.
        """
        with caused_by(self.message):
            return self.outbox.put(self.connection, *events, **options)


@dataclass(frozen=True, slots=True, kw_only=True)
class AsyncContext(_Facts, Generic[A]):
    """The open transaction and the message, for a handler that is a coroutine function."""

    connection: A
    """The connection whose transaction commits the effect together with the inbox row."""
    outbox: Outbox

    @must_await
    async def put(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        """Put follow-up messages into the handler's transaction.

        They carry the handled message's id as `causation-id`, and its correlation id and trace
        context.
        """
        with caused_by(self.message):
            return await self.outbox.put(self.connection, *events, **options)
