"""The outbox: write messages as rows in the caller's transaction."""

import sys
from collections import defaultdict
from collections.abc import Awaitable, Callable, Generator, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import replace
from datetime import datetime, timedelta
from functools import lru_cache, partial
from itertools import pairwise
from typing import Any, NamedTuple, Protocol, Self, Unpack

from postroom._internal.arguments import check_arguments
from postroom._internal.logs import get_logger
from postroom.broker import with_defaults
from postroom.codecs.encoding import (
    UNIQUE_NEEDS_PUT,
    PutOptions,
    encode_to,
    from_prebuilt,
    is_sensitive_event,
    may_block,
)
from postroom.codecs.unique import DIVIDED, Unique, continues_claim, pop_unique
from postroom.codecs.validation import check, check_moment
from postroom.connections import (
    AsyncConnection,
    SyncConnection,
    require_transaction,
    require_transaction_async,
)
from postroom.connections.at_once import at_once
from postroom.connections.await_check import must_await
from postroom.connections.captures import captures
from postroom.connections.clients import async_client, sync_client
from postroom.connections.detect import unwrapped
from postroom.connections.tenants import tenant_check
from postroom.connections.transaction import JoinedTransaction, join, join_async
from postroom.errors import InvalidMessage, NoTransaction, PutRefused, RefusedForGood, SettingsError
from postroom.message import CLAIMS, FIELDS, SENSITIVE, Limits, Message
from postroom.message.chain import CAUSATION, chained, headers_size
from postroom.message.derived_ids import (
    DerivedIds,
    current_ids,
    is_derived,
    random_ids,
    warn_if_random,
)
from postroom.policies.route import Route, Routes, type_title
from postroom.store import Addressed, Writer, consumer_of
from postroom.store.external import check_message
from postroom.store.statement import Statement
from postroom.tracing import tracer

_log = get_logger(__name__)
_puts: dict[str | None, int] = defaultdict(int)
"""The puts of this process, by the name of their outbox."""
_UNCHANGED = nullcontext()
_DEBOUNCE_GRACE = timedelta(seconds=10)
"""How long a due call still takes duplicates; their locks could otherwise delay it for good."""
_REPEATED = "%s message %s is not written again: an earlier run of its handler has put it"
_ELSEWHERE = (
    "a message was put into a different database than the store's, %s, whose relays never see it: "
    "point the store (`store` in postroom.toml, or POSTROOM_STORE) at the connection's database"
)


class PreparedPut(NamedTuple):
    """A checked put that is written later."""

    messages: tuple[Message, ...]
    unique: Unique | None


class QueuedMessages(tuple[Message, ...]):
    """The result of a put into a session; awaiting it is optional.

    For a unique put into an async session, `await` takes the claim and gives `()` for a duplicate.
    """

    __slots__ = ()

    def __await__(self) -> Generator[Any, None, tuple[Message, ...]]:
        """Return the messages; a TypeError would come after they were queued."""
        yield from ()
        return self


class UnclaimedMessages(QueuedMessages):
    """The result of a unique put whose claim is not taken yet."""

    def __bool__(self) -> bool:
        """Raise TypeError, because a duplicate would be true too."""
        raise TypeError(
            "this put does not know yet whether it is a duplicate: await it with an AsyncSession, "
            "and in a handler with transaction=False, put on a session of your own"
        )


def put_count(outbox: str | None) -> int:
    """Return a number that changes whenever this process may have written to this outbox."""
    # An outbox without a name may reach any tables through the search path.
    return sum(_puts.copy().values()) if outbox is None else _puts[outbox] + _puts[None]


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
        self._encoder = _Encoder(store, routes or Routes(), limits or Limits())

    async def _join(self, connection: Any) -> JoinedTransaction:
        """Raise PutRefused unless the connection has a usable transaction."""
        raise NotImplementedError

    async def _put(
        self, connection: Any, events: tuple[object, ...], options: PutOptions
    ) -> tuple[Message, ...]:
        encoder = self._encoder
        try:
            joined = await self._join(connection)
            unique = pop_unique(options, len(events)) if options else None
            derives_ids = current_ids.get() is not None
            if self._is_async and may_block(events, options):
                encode = partial(encoder.messages, events, options, unique)
                with ids_for(connection):
                    messages, spans = await in_codec_thread(encode)
                joined = await self._join(connection)  # the transaction may have ended meanwhile
            elif derives_ids:
                with ids_for(connection):
                    messages, spans = encoder.messages(events, options, unique)
            else:
                messages, spans = encoder.messages(events, options, unique)
            with spans:
                rows = encoder.rows(messages)
                if derives_ids:
                    await encoder.drop_repeats(joined, rows)
                if rows and unique is not None:
                    if not await (
                        _insert_debounced(joined, encoder, rows[0], unique)
                        if unique.until_start
                        else _claim(joined, encoder, messages[0], unique, encoder.insert(rows))
                    ):
                        return ()
                elif rows:
                    await joined.run(encoder.insert(rows))
            if not encoder.is_place_checked:
                # After the insert, whose own error is more informative.
                await encoder.warn_if_elsewhere(joined)
            if encoder.tenant is not None:
                encoder.tenant.check(connection)
            encoder.note_write(connection, messages)
        except BaseException as error:
            _hide_frames_if_sensitive(error, events, options)
            raise
        return messages

    async def _cancel(self, connection: object, message_ids: tuple[str, ...]) -> int:
        store = self._encoder.store

        async def cancel(joined: JoinedTransaction, ids: tuple[str, ...]) -> int:
            for statement in store.free_claims(ids):
                if not await joined.run(statement):
                    break
            return await joined.run(store.cancel(ids))

        return await self._change(connection, message_ids, cancel)

    async def _move(
        self, connection: object, message_ids: tuple[str, ...], deliver_at: datetime
    ) -> int:
        check_moment("deliver_at", deliver_at)
        move = self._encoder.store.move
        return await self._change(
            connection, message_ids, lambda joined, ids: joined.run(move(ids, deliver_at))
        )

    async def _change(
        self,
        connection: object,
        message_ids: tuple[str, ...],
        change: Callable[[JoinedTransaction, tuple[str, ...]], Awaitable[int]],
    ) -> int:
        """Cancel or move the messages that are not due yet; return their number."""
        joined = await self._join(connection)
        in_time = [
            ids
            for ids in self._encoder.id_groups(message_ids)
            if (check := self._encoder.due_check(ids)) is None or not await joined.run(check)
        ]
        count = 0
        for ids in in_time:
            count += min(await change(joined, ids), len(ids))
        return count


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

        An event is an instance of a `@message` class, or a `Message`; the options apply to each
        event that is not a `Message`. Nothing is committed and no connection is opened: the
        messages commit or roll back with the caller's transaction. Either all are written or none.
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
        if options and pop_unique(options, len(events)) is not None:
            raise InvalidMessage(UNIQUE_NEEDS_PUT)
        return self._encoder.prepare(events, options, None)

    async def _join(self, connection: SyncConnection) -> JoinedTransaction:
        self._check(connection)
        return join(connection)

    def _check(self, connection: SyncConnection) -> None:
        require_transaction(connection, self._encoder.driver)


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
        return require_transaction_async(connection, self._encoder.driver)


async def in_codec_thread[T](work: Callable[[], T]) -> T:
    """Run work with a blocking codec in a thread."""
    from postroom.codecs.blocking import in_thread  # noqa: PLC0415 - only for such codecs

    return await in_thread(work)


def ids_for(connection: object) -> AbstractContextManager[None]:
    """Return the block that encodes a put on this connection or session.

    A handler's second transaction commits even if the attempt fails. With the same id, the put of
    its retry would be dropped.
    """
    ids = current_ids.get()
    if not (isinstance(ids, DerivedIds) and ids.is_default):
        return _UNCHANGED
    from postroom.connections.handlers.second_transactions import is_second_transaction  # noqa: PLC0415

    return random_ids() if is_second_transaction(connection) else _UNCHANGED


def prepare_put(outbox: SyncOutbox, events: Sequence[object], options: PutOptions) -> PreparedPut:
    """Like `SyncOutbox.prepare`, for a caller that will honor `unique`; it changes `options`."""
    unique = pop_unique(options, len(events)) if options else None
    if unique is None:
        return PreparedPut(outbox.prepare(*events, **options), None)
    encoder = outbox._encoder  # noqa: SLF001
    return PreparedPut(encoder.prepare(tuple(events), options, unique), unique)


def claim_for(
    outbox: SyncOutbox, connection: SyncConnection, message: Message, unique: Unique
) -> bool:
    """Take a prepared message's claim; the caller must then write the message, or not commit."""
    encoder = outbox._encoder  # noqa: SLF001
    require_transaction(connection, encoder.driver)
    if not encoder.rows((message,)):  # a harness outside a test
        return True
    return at_once(_claim(join(connection), encoder, message, unique))


async def _claim(
    joined: JoinedTransaction,
    encoder: _Encoder,
    message: Message,
    unique: Unique,
    insert: Statement | None = None,
) -> bool:
    """Write a message's claims and run `insert`, both or neither; return False for a duplicate."""
    from postroom.connections import claims  # noqa: PLC0415 - only for unique puts

    store, window = encoder.store, unique.window_of(message)
    claimed: list[bytes] = []

    async def claim(scope: str) -> bool:
        digest = encoder.digest(message, unique, scope)
        if await claims.claim(joined, store.claim(digest, window), encoder.driver):
            claimed.append(digest)
        return digest in claimed

    def unclaim(scope: str) -> Awaitable[int]:
        return joined.run(store.unclaim(encoder.digest(message, unique, scope)))

    try:
        if await (
            _claim_again(claim, unclaim, message, unique)
            if continues_claim(message)
            else _claim_scopes(claim, message, unique)
        ):
            if message.deliver_at is not None:
                await joined.run(store.assign_claims(claimed, message.id))
            if insert is not None:
                await joined.run(insert)
            return True
    except Exception as error:
        for digest in claimed:
            await claims.unclaim(joined, store.unclaim(digest), error)
        raise
    for digest in claimed:
        await joined.run(store.unclaim(digest))
    return False


async def _claim_again(
    claim: Callable[[str], Awaitable[bool]],
    unclaim: Callable[[str], Awaitable[int]],
    message: Message,
    unique: Unique,
) -> bool:
    """Pass a running call's claims to the one call that it defers with its own value."""
    *wider, (own, is_separate) = unique.scopes(message)
    if not await claim(f"{own} after {message.headers.get(CAUSATION)}"):
        return False
    for scope in [wider[-1][0], own] if is_separate is False else [own]:
        await unclaim(scope)
        await claim(scope)
    return True


async def _claim_scopes(
    claim: Callable[[str], Awaitable[bool]], message: Message, unique: Unique
) -> bool:
    is_first = await claim(message.type)
    for (wider, _), (scope, is_separate) in pairwise(unique.scopes(message)):
        # A claim without this marker, as of an earlier release, counts for every narrower scope.
        is_divided = not await claim(wider + DIVIDED)
        is_new = await claim(scope)
        if is_new and not is_first and is_divided and is_separate is None:
            raise PutRefused(
                f"{type_title(message.type)} was put with this `unique` value under other chain "
                'headers, so it may be no duplicate: pass unique_per=["tenant"] with the headers '
                "that tell such puts apart, or unique_per=[] if none does"
            )
        is_first = is_new and (is_first or (is_divided and bool(is_separate)))
    return is_first


async def _insert_debounced(
    joined: JoinedTransaction, encoder: _Encoder, row: Addressed, unique: Unique
) -> bool:
    """Write the row, or return False if a call waits; see `postroom.store.debouncing`."""
    from postroom.connections import claims  # noqa: PLC0415 - only for unique puts

    store = encoder.store
    digest = encoder.digest(row.message, unique, unique.debounce_scope(row.message))
    insert = encoder.insert([row])
    join_call = store.join_call(digest, row.route, row.message, _DEBOUNCE_GRACE)
    assign_call = store.assign_call(digest, row.message, _DEBOUNCE_GRACE)
    if not await claims.claim_until_start(joined, join_call, assign_call, encoder.driver):
        return False
    await joined.run(insert)  # if it fails, the record has no row and claims nothing
    await joined.run(store.schedule_call(row.route, row.message.id))
    return True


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


class _Encoder:
    """Turns events into checked rows; in a test, the store's `Capture` takes part."""

    def __init__(self, store: Writer, routes: Routes, limits: Limits) -> None:
        check_arguments(_Encoder.__init__, SettingsError, store=store, routes=routes, limits=limits)
        self.store = store
        self.driver = store.name
        self.tenant = tenant_check(store)
        self._limits = limits
        self._routes = routes
        self._has_destinations = any(route.destination for route in routes)
        self._destination_of = _by_type(routes)
        self._fan_out_places = sorted(
            {place for route in routes if len(route.places) > 1 for place in route.places}
        )
        self.is_place_checked = False
        self._external = frozenset(route.name for route in routes.external)
        self.note_write: Callable[[object, Sequence[Message]], None] = lambda *_: None
        if "sqlalchemy.orm" in sys.modules:
            # Now, because its listeners must see the commit before the first put.
            with suppress(ImportError):  # an old SQLAlchemy, which only other code uses
                from postroom.connections.sqlalchemy.late_puts import note_write  # noqa: PLC0415

                self.note_write = note_write

    def rows(self, messages: tuple[Message, ...]) -> list[Addressed]:
        """Return a row for each destination of each message."""
        rows = []
        for message in messages:
            for place in self._destination_of(message.type).places:
                rows.append(Addressed(place, message))  # noqa: PERF401 - faster for one row
        if captures and (capture := captures.get(id(self.store))):
            return capture.redirect(rows)
        return rows

    async def drop_repeats(self, joined: JoinedTransaction, rows: list[Addressed]) -> None:
        """Remove the rows with derived ids that the outbox has already, and would refuse."""
        if self.driver == "mysql":
            return  # the lookup would start the handler's snapshot, so the insert drops a repeat
        for row in [row for row in rows if is_derived(row.message.id)]:
            if await joined.run(self.store.has_row(row.route, row.message.id)):
                rows.remove(row)
                _log.warning(_REPEATED, row.message.type, row.message.id)

    async def warn_if_elsewhere(self, joined: JoinedTransaction) -> None:
        """Check once whether the messages went to a database that no relay of the store reads."""
        store, self.is_place_checked = self.store, True
        # The `engine` of a harness may replace the database.
        if id(store) not in captures and (here := store.here()) and await joined.run(here) == 0:
            _log.warning(_ELSEWHERE, store.path)

    def insert(self, rows: list[Addressed]) -> Statement:
        """Return the statement that writes the rows."""
        _puts[None if self.tenant is None else self.tenant.name] += 1
        if self._external and any(row.route in self._external for row in rows):
            statement = self.store.insert_external(rows, self._external)
        else:
            statement = self.store.insert(rows)
        for row in rows:
            if SENSITIVE in row.message.headers:
                return replace(statement, sensitive=True)
        return statement

    def messages(
        self, events: tuple[object, ...], options: PutOptions, unique: Unique | None = None
    ) -> tuple[tuple[Message, ...], AbstractContextManager[object]]:
        """Return the messages as they will be written, and a block whose exit ends their spans.

        Raises if one of them cannot be put.
        """
        tracing = tracer()
        messages = tuple([self._message(event, options, not tracing.enabled) for event in events])
        if unique is not None and messages:
            if unique.until_start:
                self._require_debounce(messages[0].type)
            messages = (self._with_claims(unique.marked(messages[0]), unique),)
        self._limits.check(messages)
        if self._external:
            self._check_external(messages)
        if len(messages) > 1 and len({each.id for each in messages}) < len(messages):
            raise InvalidMessage("two messages of one call have the same id; put each once")
        spans: AbstractContextManager[object] = _UNCHANGED
        if tracing.enabled:
            messages, spans = tracing.put(messages, self._limits.max_headers_bytes)
        if captures and (capture := captures.get(id(self.store))):
            capture.encoded(events, messages)
        return messages, spans

    def prepare(
        self, events: tuple[object, ...], options: PutOptions, unique: Unique | None
    ) -> tuple[Message, ...]:
        """Return the checked messages of a put that is written later."""
        try:
            messages, spans = self.messages(events, options, unique)
            with spans:
                for message in messages:
                    self._destination_of(message.type)  # raises if it matches no route
        except BaseException as error:
            _hide_frames_if_sensitive(error, events, options)
            raise
        return messages

    def digest(self, message: Message, unique: Unique, scope: str) -> bytes:
        """Return the key of the message's claim."""
        capture = captures.get(id(self.store))
        salt = b"" if capture is None else capture.salt(message, until_start=unique.until_start)
        return unique.digest(scope, salt)

    def _with_claims(self, message: Message, unique: Unique) -> Message:
        """Name the claims in a message that can be cancelled; they have no index by message."""
        if message.deliver_at is None or unique.until_start:
            return message
        scopes = [scope for scope, _ in unique.scopes(message)]
        scopes += [scope + DIVIDED for scope in scopes[:-1]]
        digests = " ".join(self.digest(message, unique, scope).hex() for scope in scopes)
        return message.with_headers({**message.headers, CLAIMS: digests})

    def id_groups(self, message_ids: tuple[str, ...]) -> list[tuple[str, ...]]:
        """Return the distinct ids, grouped into the statements that cancel or move them.

        A statement reports only its row count, and a message has one row per destination. So if a
        route has several destinations, each id needs its own statement to be counted once.
        """
        ids = tuple(dict.fromkeys(_checked_ids(message_ids)))
        return [(one,) for one in ids] if self._fan_out_places else [ids]

    def due_check(self, ids: tuple[str, ...]) -> Statement | None:
        """Return a statement that affects a row if it is too late to change one of `id_groups`.

        The rows of a message become ready separately, and a delivered one may be deleted at once.
        So only the time tells that no destination has the message yet.
        """
        if self._fan_out_places:
            return self.store.overdue(ids[0], self._fan_out_places)
        return None

    def _require_debounce(self, type_name: str) -> None:
        places = self._destination_of(type_name).places
        if len(places) > 1 or consumer_of(places[0]) is None:
            raise PutRefused(
                f'unique_for="until_start" needs one consumer in this database, but {type_name} '
                "goes to a broker or to several consumers; defer a task instead, or route the type "
                "with `consumers` to one"
            )

    def _check_external(self, messages: tuple[Message, ...]) -> None:
        for each in messages:
            for route in self._external.intersection(self._destination_of(each.type).places):
                if reason := self.store.external_refusal(route):
                    raise PutRefused(reason)
                check_message(each, route)

    def _message(self, event: object, options: PutOptions, copy_trace: bool) -> Message:
        limit = self._limits.max_headers_bytes
        if not isinstance(event, Message):
            message = encode_to(event, options, self._topic_of, current_ids.get())
            message = chained(message, trace=copy_trace, max_header_bytes=limit)
        else:
            message = from_prebuilt(event, options)
            message = chained(message, trace=copy_trace, max_header_bytes=limit)
            check(message)
            warn_if_random(message)
            if not message.topic:
                message = replace(message, topic=self._topic_of(message.type))
        if self._has_destinations or (message.headers and FIELDS in message.headers):
            return self._fit_to_broker(message)
        return message

    def _fit_to_broker(self, message: Message) -> Message:
        """Refuse what the broker cannot carry, but drop such fields of a received message."""
        route = self._routes.of_type(message.type)
        if route is None:
            return message
        refusal = self._refusal(route, message)
        is_broker_known = not route.uses_broker or route.broker in self._routes.brokers
        size = headers_size(message.headers)
        may_forward = is_broker_known and not refusal and size <= self._limits.max_headers_bytes
        if not may_forward and message.broker_fields.is_received:
            headers = {name: text for name, text in message.headers.items() if name != FIELDS}
            message = message.with_headers(headers)
            refusal = self._refusal(route, message)
        if refusal:
            raise InvalidMessage(f"{message.type}: {refusal}")
        return message

    def _refusal(self, route: Route, message: Message) -> str | None:
        broker = self._routes.brokers.get(route.broker) if route.uses_broker else None
        try:
            if route.external:
                message.broker_fields.require_only(f"the connector of the route {route.name!r}")
            elif broker is not None and (route.destination or FIELDS in message.headers):
                with_defaults(broker).check_fields(message, route.destination)
        except RefusedForGood as error:
            return error.reason
        return None

    def _topic_of(self, name: str) -> str:
        return self._destination_of(name).topic


def _hide_frames_if_sensitive(
    error: BaseException, events: Sequence[object], options: PutOptions
) -> None:
    """The error may fail the handler of an ordinary message, which is logged with its frames."""
    from postroom._internal.sensitive_errors import hide_frames  # noqa: PLC0415 - only for errors

    if any(is_sensitive_event(event, options) for event in events):
        hide_frames(error)


def _checked_ids(message_ids: tuple[str, ...]) -> tuple[str, ...]:
    """Return the ids, or raise TypeError if one is not a string."""
    for one in message_ids:
        if not isinstance(one, str):
            raise TypeError(
                f"a message id must be a string, not a {type(one).__name__}: pass `message.id`, or "
                "unpack a list with `*ids`"
            )
    return message_ids


class _Destination(NamedTuple):
    """The topic and outbox routes of a message type."""

    topic: str
    places: tuple[str, ...]


def _by_type(routes: Routes) -> Callable[[str], _Destination]:
    """Return a cached lookup from type name to destination; a process puts few types."""

    @lru_cache(maxsize=1024)
    def destination_of(name: str) -> _Destination:
        route = routes.of(Message(type=name, payload=b"", id=""))
        if route is None:
            raise PutRefused(
                f"no route takes messages of type {name}; add the type to a route, or let the "
                "route `default` take '*'"
            )
        return _Destination(route.topic or name, route.places)

    return destination_of
