"""The contexts that handlers receive."""

import asyncio
import hashlib
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NoReturn, Unpack

from postroom.codecs.encoding import PutOptions, may_block
from postroom.connections import AsyncConnection, SyncConnection
from postroom.connections.await_check import AwaitCheck, must_await
from postroom.connections.handlers.call_scope import CallScope
from postroom.consumer.scope import ContextScope, guard_connection
from postroom.message import Message
from postroom.message.chain import OUTBOX
from postroom.message.derived_ids import MOVED_FROM
from postroom.outbox import Outbox, SyncOutbox
from postroom.outbox.encoder import Encoder, in_codec_thread
from postroom.outbox.put import EncodedPut, UnclaimedMessages, parse_put
from postroom.store import Writer
from postroom.tracing import NO_SPAN, ProcessSpan


@dataclass(frozen=True, slots=True, kw_only=True)
class _BaseContext:
    consumer: str
    """The consumer that handles the message."""
    message: Message
    """The received message."""
    attempt: int | None
    """1 until an attempt has failed, so also after a crash; None if the broker does not count."""
    _span: ProcessSpan = field(default=NO_SPAN, repr=False, compare=False)
    _tenant: str | None = field(default=None, repr=False)
    _scope: ContextScope = field(default_factory=ContextScope, repr=False, compare=False)

    @property
    def tenant(self) -> str | None:
        """The tenant of a `TenantConsumer`; otherwise the name of the outbox that sent the message.

        None if that outbox has no name.
        """
        return self._tenant or self.message.headers.get(OUTBOX)

    @property
    def _await_check(self) -> AwaitCheck:
        """Read by `must_await`."""
        return self._scope.await_check

    def report_progress(self, text: str) -> None:
        """Show the text beside this running attempt, which then does not count as stalled."""
        self._scope.progress, self._scope.progress_at = str(text), time.monotonic()

    def raise_if_cancelled(self) -> None:
        """Raise after a cancellation, a timeout or a lost lease, which cannot stop a thread."""
        block = self._scope.block
        if block is not None and block.error is not None:
            self._scope.has_raised = True
            raise block.error

    def idempotency_key(self, step: str) -> str:
        """Return an idempotency key for an external call, which the inbox cannot deduplicate.

        The key depends only on the consumer, its tenant, the message id and `step`, so it is stable
        across crashes, redeliveries and replays, and differs between steps. A message that has
        moved to another consumer keeps its keys.
        """
        consumer = self.message.headers.get(MOVED_FROM, self.consumer)
        parts = (consumer, self.message.id, step, *filter(None, [self._tenant]))
        sized = b"".join(len(part.encode()).to_bytes(4) + part.encode() for part in parts)
        return hashlib.sha256(sized).hexdigest()[:32]


@dataclass(frozen=True, slots=True, kw_only=True)
class Context[S: SyncConnection](_BaseContext):
    """The open transaction and the message, for a handler that is a plain function."""

    connection: S = field(repr=False)
    """The connection whose transaction commits the effect together with the inbox row."""
    outbox: SyncOutbox

    def put(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        """Put follow-up messages into the handler's transaction.

        They carry the handled message's id as `causation-id` and its correlation id, and continue
        its trace. Raises NoTransaction after the handler has returned.
        """
        with self._scope, self._scope.caused_by(self.message), self._span.for_put():
            return self.outbox.put(self.connection, *events, **options)


@dataclass(frozen=True, slots=True, kw_only=True)
class AsyncContext[A: AsyncConnection](_BaseContext):
    """The open transaction and the message, for a handler that is a coroutine function."""

    connection: A = field(repr=False)
    """The connection whose transaction commits the effect together with the inbox row."""
    outbox: Outbox

    @must_await
    async def put(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        """Put follow-up messages into the handler's transaction.

        They carry the handled message's id as `causation-id` and its correlation id, and continue
        its trace. Raises NoTransaction after the handler has returned.
        """
        with self._scope, self._scope.caused_by(self.message), self._span.for_put():
            return await self.outbox.put(self.connection, *events, **options)


@dataclass(slots=True)
class CallState:
    """What a handler without a transaction has asked for so far."""

    encoder: Encoder
    note: Callable[[str], None]
    in_thread: Callable[[Callable[[], Any], CallScope], Awaitable[Any]]
    thread_scope: CallScope = nullcontext
    puts: list[EncodedPut] = field(default_factory=list)
    error: BaseException | None = None
    """Why it must stop."""
    threads: list[asyncio.Future[Any]] = field(default_factory=list)
    """The calls of `run_sync`, which outlast a cancelled handler."""

    def interrupt(self, error: BaseException) -> None:
        """Tell the handler to stop; this error takes the place of a timeout."""
        self.error = error

    abandon_commit = interrupt


@dataclass(frozen=True, slots=True, kw_only=True)
class _BaseCallContext(_BaseContext):
    _call: CallState = field(repr=False, compare=False)

    def note(self, text: str) -> None:
        """Add a line to the message's timeline, such as the status of a response."""
        self._call.note(str(text))

    def _add_put(self, events: Sequence[object], options: PutOptions) -> tuple[Message, ...]:
        with self._scope, self._scope.caused_by(self.message), self._span.for_put():
            return self._keep(self._call.encoder.prepare(parse_put(events, options)))

    def _keep(self, prepared: EncodedPut) -> tuple[Message, ...]:
        self._call.puts.append(prepared)
        return UnclaimedMessages(prepared.messages) if prepared.unique else prepared.messages

    if not TYPE_CHECKING:

        @property
        def connection(self) -> NoReturn:
            raise AttributeError(
                "a handler with transaction=False has no connection: put a message for a "
                "transactional handler, or open a short transaction of your own; a task's hook "
                "gets one with on_failure(transaction=True)"
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class CallContext(_BaseCallContext):
    """The message, for a plain function with `transaction=False`."""

    def put(self, *events: object, **options: Unpack[PutOptions]) -> tuple[Message, ...]:
        """Put follow-up messages; they commit with the inbox row, after the handler returns.

        Only then is a unique put checked, so `bool` of its result raises TypeError.
        """
        return self._add_put(events, options)


@dataclass(frozen=True, slots=True, kw_only=True)
class AsyncCallContext(_BaseCallContext):
    """The message, for a coroutine function with `transaction=False`."""

    def put(
        self, *events: object, **options: Unpack[PutOptions]
    ) -> Coroutine[Any, Any, tuple[Message, ...]]:
        """Put follow-up messages; see `CallContext.put`."""
        return self._put(events, options)

    def run_sync[T](self, function: Callable[..., T], *arguments: object) -> Coroutine[Any, Any, T]:
        """Call a blocking function in a handler thread, where Django's and Flask's ORMs work."""
        return self._run_sync(lambda: function(*arguments))

    @must_await
    async def _put(self, events: Sequence[object], options: PutOptions) -> tuple[Message, ...]:
        if not may_block(events, options):
            return self._add_put(events, options)
        with self._scope, self._scope.caused_by(self.message), self._span.for_put():
            call = parse_put(events, options)
            return self._keep(await in_codec_thread(lambda: self._call.encoder.prepare(call)))

    @must_await
    async def _run_sync[T](self, function: Callable[[], T]) -> T:
        call = self._call
        is_awaited = True

        def run_unless_cancelled() -> T | None:
            # The error alone is not enough: a handler may await its cleanup after a timeout.
            return function() if is_awaited or call.error is None else None

        async def result_or_error() -> tuple[Any, Exception | None]:
            try:
                return await call.in_thread(run_unless_cancelled, call.thread_scope), None
            except Exception as error:  # an error tracker records the variables of a failed task
                return None, error

        thread = asyncio.create_task(result_or_error())
        call.threads.append(thread)
        result: T
        try:
            result, error = await asyncio.shield(thread)
        finally:
            is_awaited = False
        if error is not None:
            raise error
        return result


def store_of_context(context: Any) -> Writer | None:
    """Return the store into which a handler's context puts."""
    if isinstance(context, _BaseCallContext):
        return context._call.encoder.store  # noqa: SLF001
    writer = getattr(context.outbox, "_writer", None)  # a test may pass a mock
    return getattr(writer, "store", None)


class _BaseBatchContext:
    __slots__ = ()
    each: Sequence[_BaseContext]

    def report_progress(self, text: str) -> None:
        """See `Context.report_progress`."""
        self.each[0].report_progress(text)

    def raise_if_cancelled(self) -> None:
        """See `Context.raise_if_cancelled`."""
        self.each[0].raise_if_cancelled()


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchContext[S: SyncConnection](_BaseBatchContext):
    """The open transaction and the messages, for a sync batch handler."""

    connection: S = field(repr=False)
    """The connection whose transaction commits all effects together with the inbox rows."""
    each: Sequence[Context[S]]
    """One context per event, in the same order, with its message, `idempotency_key` and `put`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AsyncBatchContext[A: AsyncConnection](_BaseBatchContext):
    """The open transaction and the messages, for an async batch handler."""

    connection: A = field(repr=False)
    """The connection whose transaction commits all effects together with the inbox rows."""
    each: Sequence[AsyncContext[A]]
    """One context per event, in the same order, with its message, `idempotency_key` and `put`."""


def _scope_of(context: Any) -> ContextScope | None:
    first = next(iter(getattr(context, "each", ())), context)
    return first._scope if isinstance(first, _BaseContext) else None  # noqa: SLF001


for _context in (Context, AsyncContext, BatchContext, AsyncBatchContext):
    guard_connection(_context, _scope_of)


def batch_context(contexts: Sequence[Any]) -> object:
    """Return the context of a batch handler, given those of its events."""
    kind = BatchContext if isinstance(contexts[0], Context) else AsyncBatchContext
    return kind(connection=contexts[0].connection, each=contexts)
