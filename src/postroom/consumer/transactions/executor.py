"""Open a transaction with the user's `begin`, and run work in it: in a task or in a thread.

The work is written once, as a coroutine that takes a `HandlerTransaction`. With async handlers it
runs in a task. With sync handlers, `at_once` runs it in one thread, from `begin` to the commit.
"""

import asyncio
import time
import types
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    nullcontext,
    suppress,
)
from contextvars import Context as EmptyContext
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol, TypeVar, cast

from postroom._internal.derived_ids import without_cause
from postroom.codecs.unique import options_of
from postroom.connections.at_once import Awaited, at_once
from postroom.connections.await_check import HookAwaitCheck, running_task_or_thread
from postroom.connections.commit_errors import raises_commit_errors
from postroom.connections.interrupts import (
    closed_sessions,
    discard_if_wrong_server,
    interrupt_async,
    kill_query,
    mysql_connections,
)
from postroom.connections.outages import tag_commit_error
from postroom.connections.transaction import JoinedTransaction, join, join_async
from postroom.consumer.handlers import (
    AsyncContext,
    Context,
    Handler,
    is_async,
    private_copy,
    require_run,
)
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.scope import (
    ContextScope,
    ScopedOutbox,
    ScopedSyncOutbox,
    connections_in_use,
)
from postroom.consumer.transactions.threads import ThreadBlock, ThreadJob, ThreadPool, Timeout
from postroom.errors import HandlerTimeout, SettingsError
from postroom.message import Message
from postroom.outbox import Outbox, PreparedPut, SyncOutbox
from postroom.statement import Statement
from postroom.store import driver_of
from postroom.tracing import NO_SPAN, ProcessSpan

T = TypeVar("T")

_NO_CAUSE = nullcontext()
_KILL_WITHIN = 2.0
"""Seconds to wait for a connection on which to stop an interrupted handler's MySQL statement."""


class Interruptible(Protocol):
    """A block of a transaction that a timeout or a cancellation can end."""

    async def __aenter__(self) -> None:
        """Start the timeout, if there is one."""
        ...

    async def __aexit__(self, *_: object) -> None:
        """Raise the error of an interruption, even if the block has swallowed it."""
        ...

    def interrupt(self, error: BaseException) -> None:
        """Make the running block raise the error; call it on the event loop."""
        ...

    def call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Schedule a call on the event loop, from the transaction's task or thread."""
        ...


class HandlerTransaction(Protocol):
    """An open transaction from the user's `begin`, in which handlers can be called."""

    joined: JoinedTransaction
    """Runs Postroom's own statements."""
    scope: ContextScope

    async def put(self, prepared: PreparedPut) -> None:
        """Write prepared messages to the outbox."""
        ...

    async def finish_puts(self) -> None:
        """Wait for puts that other tasks or threads began before the handler returned."""
        ...

    def context(self, message: Message, attempt: int | None, span: ProcessSpan) -> object:
        """Return the context that a handler receives with the event."""
        ...

    def interruptible(self, timeout: Timeout | None) -> Interruptible:
        """Interrupt the block, and make it raise, at the timeout or on cancellation."""
        ...

    def call(self, handler: Handler, event: object, context: object) -> Awaitable[None]:
        """Call the handler."""
        ...


Work = Callable[[HandlerTransaction], Awaitable[T]]
"""The body of a transaction; it may await only that transaction."""


class HandlerExecutor(Protocol):
    """Runs the transactions of one consumer."""

    @property
    def must_confirm(self) -> bool:
        """Whether `begin` may hide a failed commit; known after the first transaction."""
        ...

    async def run(
        self,
        work: Work[T],
        cause: Message | None = None,
        span: ProcessSpan = NO_SPAN,
    ) -> T:
        """Run `work` in a new transaction and commit; an error or a cancellation rolls it back.

        Messages that are put up to and during the commit record `cause` as their cause, and `span`
        is current for as long. Raises SettingsError if `begin` is async and the handlers are not,
        or the reverse.
        """
        ...

    def close(self) -> None:
        """Stop the handler threads, if there are any."""
        ...


def executor_for(options: ConsumerOptions) -> HandlerExecutor:
    """Return the executor for a consumer's handlers; raises SettingsError if they mix kinds."""
    kinds = {is_async(handler) for handler in options.handlers.transactional()}
    if not kinds and options.handlers.has_calls:
        return _AdaptiveExecutor(options)
    if len(kinds) > 1:
        raise SettingsError(
            f"consumer {options.name} mixes plain and coroutine functions as handlers; "
            "make them all sync or all async, because they share one `begin`"
        )
    return _TaskExecutor(options) if True in kinds else _ThreadExecutor(options)


class _AdaptiveExecutor:
    """Follows the kind of `begin`, for a consumer none of whose handlers runs in it.

    The handlers' kind is only the first guess: an async call may have a sync `begin`.
    """

    def __init__(self, options: ConsumerOptions) -> None:
        self._threads = _ThreadExecutor(options)
        tasks = _TaskExecutor(options)
        has_async_handlers = any(map(is_async, options.handlers))
        self._guess: HandlerExecutor = tasks if has_async_handlers else self._threads
        self._other: HandlerExecutor = self._threads if has_async_handlers else tasks
        self._chosen: HandlerExecutor | None = None

    @property
    def must_confirm(self) -> bool:
        return self._guess.must_confirm or self._other.must_confirm

    async def run(
        self,
        work: Work[T],
        cause: Message | None = None,
        span: ProcessSpan = NO_SPAN,
    ) -> T:
        if self._chosen is None:
            try:
                result = await self._guess.run(work, cause, span)
            except SettingsError:  # `begin` is of the other kind
                self._chosen = self._other
            else:
                self._chosen = self._guess
                return result
        return await self._chosen.run(work, cause, span)

    def close(self) -> None:
        self._threads.close()


class _RollBack(Exception):
    """Raised to roll back a successful probe."""


async def run_and_roll_back(executor: HandlerExecutor, work: Work[T]) -> T:
    """Run `work` in a new transaction, roll it back, and return the result."""
    results: list[T] = []

    async def then_roll_back(transaction: HandlerTransaction) -> None:
        results.append(await work(transaction))
        raise _RollBack

    with suppress(_RollBack):
        await executor.run(then_roll_back)
    return results[0]


class _Executor:
    """The part that the sync and async executors share."""

    def __init__(self, options: ConsumerOptions) -> None:
        self._options = options
        self.must_confirm = options.confirm_commits is True

    def _new_block(self) -> Any:
        block = self._options.begin()
        if self._options.confirm_commits is None and not raises_commit_errors(block):
            self.must_confirm = True
        return block

    def _begin(self) -> AbstractAsyncContextManager[Any]:
        raise NotImplementedError

    async def _transact(
        self,
        wrap: Callable[[Any, ContextScope], HandlerTransaction],
        work: Work[T],
        cause: Message | None,
        span: ProcessSpan,
    ) -> T:
        scope = ContextScope(self._options.follow_up_ids)
        as_cause: AbstractContextManager[None] = _NO_CAUSE
        if cause is not None:
            as_cause = scope.caused_by(cause)
        elif self._options.derive_ids:
            as_cause = without_cause(self._options.name)
        scope.runner = running_task_or_thread()
        hook_check = HookAwaitCheck(scope.runner)
        try:
            with as_cause, span.current(), hook_check:
                async with self._begin() as connection:
                    try:
                        transaction = wrap(connection, scope)
                        hook_check.connection = connection
                        connections_in_use.add(id(connection))
                        try:
                            result = await work(transaction)
                        finally:
                            scope.ended = True
                            connections_in_use.discard(id(connection))
                            if scope.puts:
                                await transaction.finish_puts()
                    except BaseException as error:
                        failure = error
                        if isinstance(error, Exception):
                            await discard_if_wrong_server(connection, error)
                        raise
                    scope.is_committing = True
                    return result
        except Exception as error:
            if scope.is_committing:
                tag_commit_error(error)
            raise
        finally:
            scope.is_committing = False
            scope.runner = None
        # `begin` suppressed the error. Returning would acknowledge a message that had no effect.
        self.must_confirm = True
        raise failure


async def _kill_queries(executor: HandlerExecutor, sessions: list[int]) -> None:
    """Stop the statements of disconnected MySQL sessions, which would keep their locks."""
    for session in sessions:
        with suppress(Exception):  # the session has usually ended already
            async with asyncio.timeout(_KILL_WITHIN):
                await executor.run(partial(_run_statement, kill_query(session)))


async def _run_statement(statement: Statement, transaction: HandlerTransaction) -> None:
    await transaction.joined.run(statement)


# Async handlers


class _TaskExecutor(_Executor):
    """Runs each transaction in its own task.

    `begin`, the handler and the commit share the task, because `async_scoped_session` and similar
    registries find the connection by the current task. It is not the consumer's own task: before
    Python 3.13, a failed `asyncio.TaskGroup` can leave the task that it ran in marked as cancelled.
    """

    def __init__(self, options: ConsumerOptions) -> None:
        super().__init__(options)
        self._outbox = Outbox(options.store, routes=options.routes, limits=options.limits)

    async def run(
        self,
        work: Work[T],
        cause: Message | None = None,
        span: ProcessSpan = NO_SPAN,
    ) -> T:
        parent = asyncio.current_task()
        drivers: list[Any] = []

        def wrap(connection: Any, scope: ContextScope) -> HandlerTransaction:
            return _TaskTransaction(
                connection, self._options, self._outbox, parent, drivers, scope=scope
            )

        async def in_task() -> tuple[T | None, BaseException | None]:
            try:
                return await self._transact(wrap, work, cause, span), None
            except BaseException as error:  # a task that raises SystemExit would stop the loop
                return None, error

        value, error = await asyncio.create_task(in_task())
        if error is not None:
            if isinstance(error, HandlerTimeout | asyncio.CancelledError):
                await _kill_queries(self, closed_sessions(drivers))
            raise error
        return cast("T", value)

    def close(self) -> None:
        pass

    def _begin(self) -> AbstractAsyncContextManager[Any]:
        block = self._new_block()
        if not hasattr(block, "__aenter__"):
            raise SettingsError(
                f"begin() of consumer {self._options.name} returns a {type(block).__name__}, which "
                "`async with` cannot use; make the handlers plain functions, or use an async "
                "`begin` or engine"
            )
        return cast("AbstractAsyncContextManager[Any]", block)


class _TaskTransaction:
    def __init__(
        self,
        connection: Any,
        options: ConsumerOptions,
        outbox: Outbox,
        parent: asyncio.Task[Any] | None,
        drivers: list[Any],
        *,
        scope: ContextScope,
    ) -> None:
        """`drivers` receives the MySQL connections of handlers, before a cancellation ends them."""
        self.joined = join_async(connection)
        self._drivers = drivers
        self._connection = connection
        self._options = options
        self._outbox = ScopedOutbox(outbox, connection, scope)
        self._parent = parent
        self._task = cast("asyncio.Task[Any]", scope.runner)
        self.scope = scope

    async def put(self, prepared: PreparedPut) -> None:
        await self._outbox.put(self._connection, *prepared.messages, **options_of(prepared.unique))

    async def finish_puts(self) -> None:
        while self.scope.puts:  # noqa: ASYNC110 - rare, and an event would slow every put
            await asyncio.sleep(0.001)

    def context(
        self, message: Message, attempt: int | None, span: ProcessSpan
    ) -> AsyncContext[Any]:
        return AsyncContext(
            consumer=self._options.name,
            _tenant=self._options.tenant,
            message=private_copy(message),
            attempt=attempt,
            connection=self._connection,
            outbox=self._outbox,
            _span=span,
            _scope=self.scope,
        )

    def interruptible(self, timeout: Timeout | None) -> Interruptible:
        if driver_of(self._options.store) == "mysql":
            self._drivers[:] = mysql_connections(self.joined)
        return _TaskBlock(self._connection, self._parent, self._task, timeout)

    def call(self, handler: Handler, event: object, context: object) -> Awaitable[None]:
        steps = self._call(handler, event, context)
        # A single message has the task's own copy, which commit hooks share with the handler.
        return _in_copied_context(steps) if self._options.batch > 1 else steps

    async def _call(self, handler: Handler, event: object, context: object) -> None:
        await_check = self.scope.await_check
        with await_check:
            require_run(await handler(event, context))
            if await_check.unfinished or await_check.failures:
                await await_check.finish(self._connection)


@dataclass(slots=True)
class _TaskBlock:
    """The `Interruptible` of a task."""

    connection: Any
    parent: asyncio.Task[Any] | None
    task: asyncio.Task[Any]
    timeout: Timeout | None
    _timer: asyncio.TimerHandle | None = None
    _error: BaseException | None = None

    async def __aenter__(self) -> None:
        timeout = self.timeout
        if timeout is not None:
            loop = self.task.get_loop()
            self._timer = loop.call_later(timeout.seconds, lambda: self.interrupt(timeout.error()))

    async def __aexit__(self, *_: object) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self.parent is not None and self.parent.cancelling():
            await interrupt_async(self.connection)
            raise asyncio.CancelledError
        while self.task.cancelling():
            self.task.uncancel()  # by `interrupt`, or left over from the handler
        if self._error is not None:
            await interrupt_async(self.connection)
            raise self._error from None

    def interrupt(self, error: BaseException) -> None:
        if self._error is None:
            self._error = error
            self.task.cancel()

    def call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        self.task.get_loop().call_later(seconds, callback, context=EmptyContext())


@types.coroutine
def _in_copied_context(steps: Coroutine[Any, Any, None]) -> Generator[Any, Any, None]:
    """Await the coroutine in this task, but hide the context variables it sets from later code."""
    context = copy_context()
    resume: Callable[[Any], Any] = steps.send
    value = None
    while True:
        try:
            waiting = context.run(resume, value)
        except StopIteration:
            return
        try:
            resume, value = steps.send, (yield waiting)
        except BaseException as error:
            resume = steps.throw
            value = error


# Sync handlers


class _ThreadExecutor(_Executor):
    """Runs each transaction in a thread.

    Python cannot stop a thread. So to interrupt a handler, its statement is cancelled, and if it
    still does not return, its transaction is rolled back from outside and the thread is abandoned.
    `ThreadPoolExecutor` would wait for such a thread when the process exits.
    """

    def __init__(self, options: ConsumerOptions) -> None:
        super().__init__(options)
        self._outbox = SyncOutbox(options.store, routes=options.routes, limits=options.limits)
        # Spare threads for the consumer's own writes, which must not wait for slow handlers.
        self._pool = ThreadPool(options.concurrency + 2, f"postroom-{options.name}")

    async def run(
        self,
        work: Work[T],
        cause: Message | None = None,
        span: ProcessSpan = NO_SPAN,
    ) -> T:
        jobs: list[ThreadJob] = []

        def in_thread(job: ThreadJob) -> T:
            jobs.append(job)

            def wrap(connection: Any, scope: ContextScope) -> HandlerTransaction:
                return _ThreadTransaction(connection, self._options, self._outbox, job, scope)

            return at_once(self._transact(wrap, work, cause, span))

        try:
            return await self._pool.run(in_thread)
        except (HandlerTimeout, asyncio.CancelledError):
            await _kill_queries(self, [session for job in jobs for session in job.disconnected])
            raise
        finally:
            jobs.clear()  # a reference cycle would keep the session alive until a collection

    def close(self) -> None:
        self._pool.close()

    def _begin(self) -> AbstractAsyncContextManager[Any]:
        block = self._new_block()
        if not hasattr(block, "__enter__"):
            raise SettingsError(
                f"begin() of consumer {self._options.name} returns a {type(block).__name__}, which "
                "`with` cannot use; make the handlers coroutine functions (async def), or use a "
                "sync `begin` or engine"
            )
        return Awaited(block)


class _ThreadTransaction:
    def __init__(
        self,
        connection: Any,
        options: ConsumerOptions,
        outbox: SyncOutbox,
        job: ThreadJob,
        scope: ContextScope,
    ) -> None:
        self.joined = join(connection)
        self._connection = connection
        self._options = options
        self._outbox = ScopedSyncOutbox(outbox, connection, scope)
        self._job = job
        self.scope = scope

    async def put(self, prepared: PreparedPut) -> None:
        self._outbox.put(self._connection, *prepared.messages, **options_of(prepared.unique))

    async def finish_puts(self) -> None:
        while self.scope.puts:
            time.sleep(0.001)  # noqa: ASYNC251 - in the handler's thread

    def context(self, message: Message, attempt: int | None, span: ProcessSpan) -> Context[Any]:
        return Context(
            consumer=self._options.name,
            _tenant=self._options.tenant,
            message=private_copy(message),
            attempt=attempt,
            connection=self._connection,
            outbox=self._outbox,
            _span=span,
            _scope=self.scope,
        )

    def interruptible(self, timeout: Timeout | None) -> Interruptible:
        on_mysql = driver_of(self._options.store) == "mysql"
        return ThreadBlock(self._job, self._connection, timeout, on_mysql=on_mysql)

    async def call(self, handler: Handler, event: object, context: object) -> None:
        await_check = self.scope.await_check
        try:
            with await_check:
                if self._options.batch > 1:
                    require_run(copy_context().run(handler, event, context))
                else:  # the transaction has its own copy, which commit hooks share with the handler
                    require_run(handler(event, context))
                await_check.require_started()
        except StopIteration as error:
            # Python would report "coroutine raised StopIteration", but the handler is sync.
            raise RuntimeError("the handler raised StopIteration") from error
