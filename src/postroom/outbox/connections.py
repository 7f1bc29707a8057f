"""The outboxes that put into a connection's transaction at once, and their bound forms."""

from collections.abc import Awaitable
from datetime import datetime
from functools import partial
from typing import Any, Protocol, Self, Unpack

from postroom.codecs.encoding import (
    UNIQUE_NEEDS_PUT,
    PutOptions,
    may_block,
)
from postroom.connections import (
    AsyncConnection,
    SyncConnection,
    require_transaction,
    require_transaction_async,
)
from postroom.connections.at_once import at_once
from postroom.connections.await_check import must_await
from postroom.connections.clients import async_client, sync_client
from postroom.connections.detect import unwrapped
from postroom.connections.transaction import JoinedTransaction, join, join_async
from postroom.errors import InvalidMessage, NoTransaction
from postroom.message import Limits, Message
from postroom.message.derived_ids import current_ids
from postroom.outbox.encoder import ids_for, in_codec_thread
from postroom.outbox.put import EncodedPut, hide_frames_if_sensitive, parse_put
from postroom.outbox.writer import RowWriter
from postroom.policies.route import Routes
from postroom.store import Writer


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


class _BaseOutbox:
    """The work of both outboxes; with a synchronous connection, it never suspends."""

    _is_async = False

    def __init__(
        self, store: Writer, *, routes: Routes | None = None, limits: Limits | None = None
    ) -> None:
        """Write to this store's outbox; the store need not be open."""
        self._writer = RowWriter(store, routes, limits)

    async def _join(self, connection: Any) -> JoinedTransaction:
        """Raise PutRefused unless the connection has a usable transaction."""
        raise NotImplementedError

    async def _put(
        self, connection: Any, events: tuple[object, ...], options: PutOptions
    ) -> tuple[Message, ...]:
        writer = self._writer
        try:
            joined = await self._join(connection)
            call = parse_put(events, options)
            if self._is_async and may_block(events, options):
                with ids_for(connection):
                    put, spans = await in_codec_thread(partial(writer.encoder.encode, call))
                joined = await self._join(connection)  # the transaction may have ended meanwhile
            elif current_ids.get() is None:  # outside a handler, the block would only cost time
                put, spans = writer.encoder.encode(call)
            else:
                with ids_for(connection):
                    put, spans = writer.encoder.encode(call)
            with spans:
                if not await writer.write(joined, put):
                    return ()
            writer.note_write(connection, put.messages)
        except BaseException as error:
            hide_frames_if_sensitive(error, events, options)
            raise
        return put.messages

    async def _write(self, connection: object, put: EncodedPut) -> None:
        await self._writer.write(await self._join(connection), put)

    async def _cancel(self, connection: object, ids: tuple[str, ...]) -> int:
        return await self._writer.cancel(await self._join(connection), ids)

    async def _move(self, connection: object, ids: tuple[str, ...], deliver_at: datetime) -> int:
        return await self._writer.move(await self._join(connection), ids, deliver_at)


class SyncOutbox(_BaseOutbox):
    """Puts messages into the transaction of a synchronous connection.

    with engine.begin() as connection:
        connection.execute(insert(orders).values(id=order_id))
        outbox.put(connection, OrderPlaced(order_id=order_id))
    """

    def put(
        self, connection: SyncConnection, *events: object, **options: Unpack[PutOptions]
    ) -> tuple[Message, ...]:
        """Write the events to the outbox, in this order; return them as written.

        An event is an instance of a `@message` class, or a `Message`, which takes only
        `properties` and the options of `unique`. Nothing is committed and no connection is opened:
        the messages commit or roll back with the caller's transaction, either all or none.
        Raises `NoTransaction`, `InvalidMessage` or `MessageTooLarge`, all subclasses of
        `PutRefused`, before anything is written. A SQLAlchemy session with `autoflush` is flushed
        first, as before a query.

        With `unique`, it writes nothing and returns `()` if the event is a duplicate. It raises
        `SchemaMismatch` if the table of claims is missing. The transaction stays usable.
        """
        if not events:
            # Reject an event that was passed in place of the connection.
            sync_client(type(unwrapped(connection)))
            return ()
        return at_once(self._put(connection, events, options))

    def cancel(self, connection: SyncConnection, *message_ids: str) -> int:
        """Delete scheduled messages; return how many of them had not become due yet.

        Messages that were already due are not affected. Like `put`, this commits or rolls back with
        the caller's transaction, and no relay sends the messages until that ends. The `unique`
        value of a deleted message can be put again.
        """
        return at_once(self._cancel(connection, message_ids))

    def move(self, connection: SyncConnection, *message_ids: str, deliver_at: datetime) -> int:
        """Reschedule scheduled messages; return how many of them had not become due yet.

        The rules of `cancel` apply. A message that expires at or before `deliver_at` is neither
        moved nor counted, because it could never be sent.
        """
        return at_once(self._move(connection, message_ids, deliver_at))

    def bind(self, connection: SyncConnection) -> SyncBoundOutbox:
        """Return this outbox with the connection filled in, to pass to a use case.

        No transaction has to be open yet. Raises PutRefused if it is not a synchronous connection.
        """
        return SyncBoundOutbox(self, connection)

    def prepare(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        """Return the events as messages, checked as `put` would, without writing them.

        Pass the messages to `put` to write them later; they keep the trace context of this call.
        Only that `put` takes `unique`; here it raises InvalidMessage.
        """
        call = parse_put(events, options)
        if call.unique is not None:
            raise InvalidMessage(UNIQUE_NEEDS_PUT)
        return self._writer.encoder.prepare(call).messages

    async def _join(self, connection: SyncConnection) -> JoinedTransaction:
        self._check(connection)
        return join(connection)

    def _check(self, connection: SyncConnection) -> None:
        require_transaction(connection, self._writer.driver)


class Outbox(_BaseOutbox):
    """Puts messages into the transaction of an asynchronous connection.

    async with session.begin():
        session.add(order)
        await outbox.put(session, OrderPlaced(order_id=order.id))
    """

    _is_async = True

    @must_await
    async def put(
        self, connection: AsyncConnection, *events: object, **options: Unpack[PutOptions]
    ) -> tuple[Message, ...]:
        """Write the events to the outbox, in this order; return them as written.

        The same as `SyncOutbox.put`, awaited.
        """
        if not events:
            async_client(type(unwrapped(connection)))
            return ()
        return await self._put(connection, events, options)

    @must_await
    async def cancel(self, connection: AsyncConnection, *message_ids: str) -> int:
        """Delete scheduled messages; return how many of them had not become due yet.

        The same as `SyncOutbox.cancel`, awaited.
        """
        return await self._cancel(connection, message_ids)

    @must_await
    async def move(
        self, connection: AsyncConnection, *message_ids: str, deliver_at: datetime
    ) -> int:
        """Reschedule scheduled messages; return how many of them had not become due yet.

        The same as `SyncOutbox.move`, awaited.
        """
        return await self._move(connection, message_ids, deliver_at)

    def bind(self, connection: AsyncConnection) -> BoundOutbox:
        """Return this outbox with the connection filled in, to pass to a use case.

        The same as `SyncOutbox.bind`; do not await it.
        """
        return BoundOutbox(self, connection)

    async def _join(self, connection: AsyncConnection) -> JoinedTransaction:
        await self._check(connection)
        return join_async(connection)

    def _check(self, connection: AsyncConnection) -> Awaitable[None]:
        return require_transaction_async(connection, self._writer.driver)


class _Binding:
    """Lets a block limit the life of a bound outbox."""

    _closed = False

    def close(self) -> None:
        """Refuse all further calls; a pool may lend the connection to another transaction."""
        self._closed = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _require_open(self) -> None:
        if self._closed:
            raise NoTransaction(
                "this bound outbox is closed, because its unit of work has ended; call "
                "outbox.bind(connection) again for each unit of work"
            )


class SyncBoundOutbox(_Binding):
    """A `SyncOutbox` bound to a connection; it satisfies `SyncOutboxPort`.

        with engine.begin() as connection, outbox.bind(connection) as bound:
            place_order(Orders(connection), bound)

    Each call joins the transaction that the connection has open, and raises `NoTransaction` if
    there is none, or after `close` or the end of the `with` block.
    """

    def __init__(self, outbox: SyncOutbox, connection: SyncConnection) -> None:
        """Bind the outbox; `SyncOutbox.bind` calls this."""
        sync_client(type(unwrapped(connection)))
        self._outbox = outbox
        self._connection = connection

    def put(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        """Write the events to the outbox; see `SyncOutbox.put`."""
        self._require_open()
        return self._outbox.put(self._connection, *events, **options)

    def cancel(self, *message_ids: str) -> int:
        """Delete scheduled messages; see `SyncOutbox.cancel`."""
        self._require_open()
        return self._outbox.cancel(self._connection, *message_ids)

    def move(self, *message_ids: str, deliver_at: datetime) -> int:
        """Reschedule scheduled messages; see `SyncOutbox.move`."""
        self._require_open()
        return self._outbox.move(self._connection, *message_ids, deliver_at=deliver_at)


class BoundOutbox(_Binding):
    """An `Outbox` bound to a connection; it satisfies `OutboxPort`.

    The same as `SyncBoundOutbox`, awaited. It works with both `with` and `async with`.
    """

    def __init__(self, outbox: Outbox, connection: AsyncConnection) -> None:
        """Bind the outbox; `Outbox.bind` calls this."""
        async_client(type(unwrapped(connection)))
        self._outbox = outbox
        self._connection = connection

    async def __aenter__(self) -> Self:
        """Return this object."""
        return self

    async def __aexit__(self, *_: object) -> None:
        """Refuse all further calls."""
        self.close()

    @must_await
    async def put(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        """Write the events to the outbox; see `SyncOutbox.put`."""
        self._require_open()
        return await self._outbox.put(self._connection, *events, **options)

    @must_await
    async def cancel(self, *message_ids: str) -> int:
        """Delete scheduled messages; see `SyncOutbox.cancel`."""
        self._require_open()
        return await self._outbox.cancel(self._connection, *message_ids)

    @must_await
    async def move(self, *message_ids: str, deliver_at: datetime) -> int:
        """Reschedule scheduled messages; see `SyncOutbox.move`."""
        self._require_open()
        return await self._outbox.move(self._connection, *message_ids, deliver_at=deliver_at)
