"""The protocols through which a use case puts events, without knowing the connection."""

from typing import Protocol, Unpack

from postroom.codecs import PutOptions
from postroom.message import Message


class SyncOutboxPort(Protocol):
    """Puts events into the current unit of work.

    Satisfied by `SyncOutbox.bind(connection)`, a handler's `Context`,
    `SessionOutbox.for_session(session)` and `SyncRecordingOutbox`.
    """

    def put(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        """Put the events, in this order; they commit or roll back with the unit of work."""
        ...


class OutboxPort(Protocol):
    """Puts events into the current unit of work, for async code.

    Satisfied by `Outbox.bind(connection)`, a handler's `AsyncContext`,
    `SessionOutbox.for_session(async_session)` and `RecordingOutbox`.
    """

    async def put(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        """Put the events, in this order; they commit or roll back with the unit of work."""
        ...
