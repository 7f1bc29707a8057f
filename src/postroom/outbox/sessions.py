"""An outbox for SQLAlchemy sessions that defers writing messages until the commit.

On an `AsyncSession(connection)`, a put is written when the session commits, and the connection
refuses to commit earlier. With `twophase=True`, messages are written before the prepare. Events are
also collected after each handler of a batch with chain headers.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any, Unpack, cast, overload

from sqlalchemy import Connection, event
from sqlalchemy.exc import UnboundExecutionError
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session
from sqlalchemy.orm import Session, SessionTransaction, scoped_session

from postroom._internal.logs import warn_once
from postroom.codecs.encoding import PutOptions, may_block
from postroom.codecs.unique import Unique
from postroom.connections import require_transaction
from postroom.connections.at_once import at_once
from postroom.connections.await_check import must_await
from postroom.connections.sqlalchemy.client import NO_SESSION_TRANSACTION, autoflush
from postroom.connections.sqlalchemy.late_puts import note_put
from postroom.connections.sqlalchemy.pending import (
    SET_ASIDE,
    PendingMessage,
    PendingMessages,
    boundary,
    current,
)
from postroom.connections.sqlalchemy.sessions import (
    UNBOUND,
    check_outer_commit,
    join,
    outer_transactions,
    write_bind,
)
from postroom.connections.sqlalchemy.targets import AnySession, Sessions, sync_session, target_of
from postroom.connections.transaction import JoinedTransaction
from postroom.connections.transaction import join as join_transaction
from postroom.errors import NoTransaction, PutRefused
from postroom.message import Limits, Message
from postroom.message.chain import only_common_headers
from postroom.message.derived_ids import require_single_cause
from postroom.outbox import deferred
from postroom.outbox.connections import OutboxPort, SyncOutboxPort
from postroom.outbox.encoder import ids_for, require_distinct_ids
from postroom.outbox.put import EncodedPut, PutCall, QueuedMessages, parse_put
from postroom.outbox.writer import RowWriter
from postroom.policies.route import Routes
from postroom.store import Writer

_UNKNOWN_BLOCK = (
    "a chain_headers block ended before this object's events were collected, so they do not get "
    "that block's headers"
)

TRANSACTION_LISTENERS = {
    "after_begin": "_connected",
    "before_commit": "_committing",
    "after_commit": "_committed",
    "after_rollback": "_rolled_back",
    "after_soft_rollback": "_restored",
    "after_transaction_end": "_ended",
}
"""The methods that follow an open transaction, by SQLAlchemy's event."""
LISTENERS = {
    "after_transaction_create": "_created",
    **TRANSACTION_LISTENERS,
    "transient_to_pending": "_attached",
    "detached_to_persistent": "_attached",
    "loaded_as_persistent": "_attached",
}


class SessionOutbox:
    """Puts messages into a session, synchronous or not, to be written at its commit.

        outbox = SessionOutbox(store)
        Sessions = outbox.bind(sessionmaker(engine))

        with Sessions.begin() as session:
            outbox.put(session, OrderPlaced(order_id=7))
            session.add(Order(id=7))

    The rows are written after everything that the session flushes. If two sessions change the same
    object, their messages are therefore in commit order, wherever the code calls `put`.
    """

    def __init__(
        self,
        store: Writer,
        *,
        routes: Routes | None = None,
        limits: Limits | None = None,
        bind_arguments: Mapping[str, Any] | None = None,
    ) -> None:
        """Write to this store's outbox; the store need not be open.

        If sessions have several engines, `bind_arguments` selects the one that holds the outbox, as
        for `Session.connection`.
        """
        self._writer = RowWriter(store, routes, limits)
        self._bind_arguments = dict(bind_arguments or {})
        self._collectors: list[tuple[type[Any], Callable[[Any], Iterable[object]]]] = []

    def bind[Bound: Sessions](self, sessions: Bound) -> Bound:
        """Attach the outbox to these sessions, existing and future; return the argument.

        Takes a `sessionmaker` or `async_sessionmaker`, a scoped session, a session class, or one
        session. Register any `before_commit` listener of your own that changes objects first.
        """
        target = target_of(sessions)
        for name, method in LISTENERS.items():
            listener = getattr(self, method)
            if not event.contains(target, name, listener):
                event.listen(target, name, listener)
        if isinstance(target, Session) and target.in_transaction():
            self._begin(target)
        return sessions

    def collect[T](self, of: type[T], pull: Callable[[T], Iterable[object]]) -> None:
        """Put the events that instances of this class or its subclasses record.

            outbox.collect(Order, lambda order: order.pull_events())

        `pull` returns the object's recorded events in order, and clears them. It is called after
        the flush at commit, and when a savepoint begins or ends; it must not load anything from the
        database. Events recorded inside a savepoint are dropped if it is rolled back. Instances of
        the class stay in memory until the transaction ends.
        """
        self._collectors.append((of, pull))

    @overload
    def put(
        self,
        session: AsyncSession | async_scoped_session[Any],
        *events: object,
        **options: Unpack[PutOptions],
    ) -> QueuedMessages: ...

    @overload
    def put(
        self, session: AnySession, *events: object, **options: Unpack[PutOptions]
    ) -> tuple[Message, ...]: ...

    def put(
        self, session: AnySession, *events: object, **options: Unpack[PutOptions]
    ) -> tuple[Message, ...]:
        """Queue the events for the session's commit, in this order; return them as messages.

        The checks and options are those of `SyncOutbox.put`. A rollback drops the messages put in
        that transaction or savepoint. With an async session, only a unique put needs an `await`,
        and only to learn whether it is a duplicate. A blocking codec runs at the `await`, or else
        at the commit.
        """
        inner = sync_session(session)
        call = parse_put(events, options)
        if not events:
            return QueuedMessages()
        with ids_for(session):
            items = self._encode(call)
        outbox = self._follow(inner)
        messages = outbox._queue(session, items)
        self._write_if_due(session, outbox)
        return messages

    @overload
    def for_session(self, session: Session | scoped_session[Any]) -> SyncOutboxPort: ...

    @overload
    def for_session(self, session: AsyncSession | async_scoped_session[Any]) -> OutboxPort: ...

    def for_session(self, session: AnySession) -> SyncOutboxPort | OutboxPort:
        """Return this outbox with the session filled in, to pass to a use case.

        Its `put` is awaited if the session is async. The session must come from a factory that was
        passed to `bind`. With a scoped session, each call uses the session of the current scope.
        """
        if isinstance(session, AsyncSession | async_scoped_session):
            return _AsyncPort(self, session)
        if not isinstance(session, scoped_session):
            sync_session(session)  # rejects what is not a session
        return _SyncPort(self, session)

    def _encode(self, call: PutCall) -> list[PendingMessage]:
        """Return an item for each event; a blocking codec runs later."""
        if may_block(call.events, call.options):
            return deferred.unencoded_items(self._writer, call)
        messages = self._writer.encoder.prepare(call).messages
        return [PendingMessage(message, self._writer, call.unique) for message in messages]

    def _follow(self, _session: Session) -> SessionOutbox:
        """Return the outbox that has the session's queue."""
        return self

    def _write_if_due(self, session: AnySession, outbox: SessionOutbox) -> None:
        inner = sync_session(session)
        if (pending := outbox._pending(inner)).writing:
            outbox._write(inner, pending)

    def _open(self, session: Session) -> tuple[PendingMessages, SessionTransaction]:
        if not session.in_transaction() and session in outer_transactions:
            session.begin()  # its last commit has ended only a savepoint
        owner = current(session)
        if owner is None:
            raise NoTransaction(NO_SESSION_TRANSACTION)
        pending = session.info.get(self)
        if pending is None:
            raise PutRefused(
                "the session is not bound to this outbox, so the message would not be written: "
                "call outbox.bind(Sessions) once, with the factory that creates your sessions, "
                "before they are used"
            )
        if not session.is_active:
            raise NoTransaction("the session's transaction has failed; roll it back first")
        if pending.refusal is not None:
            raise type(pending.refusal)(*pending.refusal.args)
        return pending, owner

    def _queue(self, session: AnySession, items: list[PendingMessage]) -> QueuedMessages:
        """Queue the items; a sync session encodes and claims now, an async one at the `await`."""
        inner = sync_session(session)
        pending, owner = self._open(inner)
        pending.add(items, owner)
        messages = tuple([item.message for item in items])
        if items[0].unique is None and items[0].encode is None:
            result = QueuedMessages(messages)
        elif isinstance(session, AsyncSession | async_scoped_session):
            result = deferred.Unencoded() if items[0].encode else deferred.Unclaimed(messages)
            awaited = session if isinstance(session, AsyncSession) else session()
            result.finish = partial(awaited.run_sync, self._finish, pending, items)
        else:
            messages = result = QueuedMessages(self._finish(inner, pending, items))
        if messages:
            note_put(inner, messages)
        return result

    def _finish(
        self, session: Session, pending: PendingMessages, items: list[PendingMessage]
    ) -> tuple[Message, ...]:
        """Encode and claim, unless the commit has done so; return `()` for a duplicate."""
        item = items[0]
        try:
            deferred.finish_encoding(items)
            if (unique := _unclaimed(item)) and item.written_in is None and item in pending:
                self._claim(session, item, unique)
        except BaseException:
            pending.remove(items)  # a put that raises has put nothing
            raise
        return () if item.is_duplicate else tuple(item.message for item in items)

    def _claim(self, session: Session, item: PendingMessage, unique: Unique) -> None:
        item.written_in = current(session)  # a listener of the flush must not write it
        # A put on a connection follows the flush too, so both take their locks in the same order.
        autoflush(session)
        joined = self._join(session)
        if unique.until_start:
            # Its row is its claim. Writing it early is safe: it takes its place when it is due.
            is_new = at_once(item.writer.write(joined, EncodedPut((item.message,), unique)))
        elif is_new := at_once(item.writer.claim(joined, item.message, unique)):
            item.written_in, item.claimed_in = None, current(session)
        item.is_duplicate = not is_new

    # Session events

    def _created(self, session: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is None:
            self._begin(session)
        elif transaction.nested:
            # Events recorded before the savepoint survive its rollback.
            self._pull(session, self._pending(session), boundary(transaction.parent))

    def _connected(
        self, session: Session, transaction: SessionTransaction, connection: Connection
    ) -> None:
        if transaction.nested:
            return
        pending = self._pending(session)
        check_outer_commit(transaction, connection, lambda: self._has_unwritten(pending))
        try:
            require_transaction(connection, self._writer.driver)
        except PutRefused as refusal:
            # Checked late: after a write bind lookup, a router may send all reads to the primary.
            if not self._is_ours(session, connection):
                return
            pending.refusal = refusal
            if pending.unwritten():
                raise

    def _has_unwritten(self, pending: PendingMessages) -> bool:
        if pending.writing:
            return False
        recorded = (
            list(pull(instance))
            for instance in pending.instances()
            for pull in self._pulls_of(instance)
        )
        return pending.dropped or bool(pending.unwritten()) or any(recorded)

    def _committing(self, session: Session) -> None:
        pending = self._pending(session)
        pending.committing += 1
        session.flush()
        savepoint = session.get_nested_transaction()
        if savepoint is not None:
            self._pull(session, pending, savepoint)
        else:
            self._write(session, pending)

    def _committed(self, session: Session) -> None:
        pending = self._pending(session)
        pending.committing = max(pending.committing - 1, 0)
        savepoint = session.get_nested_transaction()
        if savepoint is not None:
            pending.promote(savepoint)
        else:
            if (set_aside := session.info.get(SET_ASIDE)) and self in set_aside.queues:
                set_aside.queues[self].adopt_recorded(pending, set_aside.savepoint)
            pending.clear()

    def _rolled_back(self, session: Session) -> None:
        pending = self._pending(session)
        pending.committing = 0
        pending.restoring = True
        if (transaction := current(session)) is not None:
            pending.undo(transaction)
            pending.writing = pending.writing and transaction.nested

    def _restored(self, session: Session, _previous: SessionTransaction) -> None:
        pending = session.info.get(self)
        if pending is None or not pending.restoring:
            return
        pending.restoring = False
        pending.resolve()
        for instance in pending.tracked(session):
            for pull in self._pulls_of(instance):
                list(pull(instance))
        if not session.in_transaction():
            session.info.pop(self, None)

    def _ended(self, session: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is not None and not transaction.nested:
            return
        pending = self._pending(session)
        pending.dropped = not transaction.nested and bool(pending.unwritten())
        pending.undo(transaction)
        if transaction.nested:
            if pending.committing and session.get_nested_transaction() is None:
                # The outer commit started while the savepoint was still open.
                self._write(session, pending)
        elif not pending.restoring:
            pending.resolve()
            session.info.pop(self, None)

    def _attached(self, session: Session, instance: object) -> None:
        owner = current(session)
        if owner is not None and self._pulls_of(instance):
            self._pending(session).track(instance, owner)

    # Collecting and writing messages

    def _begin(self, session: Session) -> None:
        """Start with no messages, and track the objects already in the session."""
        pending = session.info[self] = PendingMessages(self)
        self._track_known(session, pending)

    def _track_known(self, session: Session, pending: PendingMessages) -> None:
        if self._collectors:
            known = [*session.identity_map.values(), *session.new]
            pending.retrack(filter(self._pulls_of, known))

    def _pending(self, session: Session) -> PendingMessages:
        pending: PendingMessages = session.info.get(self) or session.info.setdefault(
            self, PendingMessages(self)
        )
        return pending

    def _pull(self, session: Session, pending: PendingMessages, owner: SessionTransaction) -> None:
        """Collect the events that the session's objects have recorded."""
        for instance in pending.tracked(session):
            for pull in self._pulls_of(instance):
                if events := tuple(pull(instance)):
                    require_single_cause()
                    # An event does not say in which block the object recorded it.
                    other_block = pending.other_block_of(instance)
                    if other_block:
                        warn_once(type(instance).__name__, _UNKNOWN_BLOCK, "commit in the block")
                    with only_common_headers(other_block) if other_block else nullcontext():
                        # Queued before a blocking codec runs, so that its outage loses none.
                        pending.add(self._encode(PutCall(events, {}, None)), owner, instance)

    def _collect_now(self, session: Session) -> None:
        if self._collectors and (owner := current(session)) is not None:
            session.flush()
            self._pull(session, self._pending(session), owner)

    def _write(self, session: Session, pending: PendingMessages) -> None:
        """Write the queued messages, after the session's flushed changes."""
        root = session.get_transaction()
        if root is not None and self._collectors:
            self._pull(session, pending, root)
        pending.writing = True
        self._insert(session, pending)

    def _insert(self, session: Session, pending: PendingMessages) -> None:
        if pending.inserting or not pending.unwritten():
            return
        joined = self._join(session)
        pending.inserting = True
        try:
            while unwritten := pending.unwritten():
                deferred.finish_encoding(unwritten)
                for part in _statements(unwritten):
                    put = EncodedPut(tuple([item.message for item in part]), _unclaimed(part[0]))
                    if len(part) > 1:
                        require_distinct_ids(put.messages)
                    is_new = at_once(part[0].writer.write(joined, put))
                    for item in part:
                        item.is_duplicate = not is_new
                        item.written_in = current(session)
        finally:
            pending.inserting = False

    def _join(self, session: Session) -> JoinedTransaction:
        try:
            connection = join(session, self._bind_arguments)
        except UnboundExecutionError as error:
            raise PutRefused(UNBOUND) from error
        if session.twophase and connection.dialect.name == "postgresql":
            # A transaction that sent NOTIFY cannot be prepared; the relay's next poll finds it.
            connection.exec_driver_sql("set local postroom.quiet = 'on'")
        require_transaction(connection, self._writer.driver)
        return join_transaction(connection)

    def _is_ours(self, session: Session, connection: Connection) -> bool:
        """Return whether this connection is to the outbox's engine; a session may have several."""
        try:
            bind = write_bind(session, self._bind_arguments)
        except UnboundExecutionError:
            return False
        return connection.engine is bind.engine

    def _pulls_of(self, instance: object) -> list[Callable[[Any], Iterable[object]]]:
        return [pull for cls, pull in self._collectors if isinstance(instance, cls)]


class _Port:
    def __init__(self, outbox: SessionOutbox, session: AnySession) -> None:
        self._outbox = outbox
        self._connection = session


class _SyncPort(_Port):
    def put(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        return self._outbox.put(self._connection, *events, **options)


class _AsyncPort(_Port):
    @must_await
    async def put(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        session = cast("AsyncSession", self._connection)
        queued: QueuedMessages = self._outbox.put(session, *events, **options)
        return await queued


def _unclaimed(item: PendingMessage) -> Unique | None:
    return item.unique if item.claimed_in is None else None


def _statements(items: Sequence[PendingMessage]) -> Iterator[list[PendingMessage]]:
    """Split a transaction's messages into inserts that stay within the limits of one put.

    A message that still needs its claim has an insert of its own.
    """
    part: list[PendingMessage] = []
    size = 0
    for item in items:
        limits = item.writer.encoder.limits
        size += len(item.message.payload)
        is_full = size > limits.max_batch_bytes or len(part) >= limits.max_batch
        if part and (
            is_full or item.writer is not part[0].writer or _unclaimed(item) or _unclaimed(part[0])
        ):
            yield part
            part, size = [], len(item.message.payload)
        part.append(item)
    yield part
