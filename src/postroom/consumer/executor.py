"""Open a transaction with the user's `begin`, and run work in it: in a task or in a thread.

The work is written once, as a coroutine that takes a `HandlerTransaction`. With async handlers it
runs in a task. With sync handlers, `at_once` runs it in one thread, from `begin` to the commit.
"""

import asyncio
import threading
import time
import types
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from contextvars import copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any, NamedTuple, Protocol, TypeVar, cast

from postroom.chain import caused_by
from postroom.connections.at_once import Awaited, at_once
from postroom.connections.interrupts import (
    Interruption,
    closed_sessions,
    discard_if_read_only,
    interrupt_async,
    kill_query,
    mysql_connections,
)
from postroom.connections.outages import tag_commit_error
from postroom.connections.suppression import CommitInspector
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
    running_task_or_thread,
)
from postroom.errors import HandlerTimeout, SettingsError
from postroom.message import Message
from postroom.outbox import Outbox, SyncOutbox
from postroom.statement import Statement
from postroom.store import driver_of
from postroom.tracing import NO_SPAN, ProcessSpan

T = TypeVar("T")

_RETURN_WITHIN = 0.5
"""Seconds that an interrupted sync handler has to return."""
_KILL_WITHIN = 2.0
"""Seconds to wait for a connection on which to stop an interrupted handler's MySQL statement."""


class Timeout(NamedTuple):
    """How long one call of the named handler may take."""

    handler: str
    seconds: float

    def error(self) -> HandlerTimeout:
        """Return the error for a call that took longer."""
        return HandlerTimeout(f"handler {self.handler} exceeded its timeout of {self.seconds:g} s")


class HandlerTransaction(Protocol):
    """An open transaction from the user's `begin`, in which handlers can be called."""

    joined: JoinedTransaction
    """Runs Postroom's own statements."""

    async def finish_puts(self) -> None:
        """Wait for puts that other tasks or threads began before the handler returned."""
        ...

    def context(self, message: Message, attempt: int | None, span: ProcessSpan) -> object:
        """Return the context that a handler receives with the event."""
        ...

    def interruptible(self, timeout: Timeout | None) -> AbstractAsyncContextManager[None]:
        """Interrupt the block, and make it raise, at the timeout or on cancellation."""
        ...

    async def call(self, handler: Handler, event: object, context: object) -> None:
        """Call the handler."""
        ...


Work = Callable[[HandlerTransaction], Awaitable[T]]
"""The body of a transaction; it may await only that transaction."""


class HandlerExecutor(Protocol):
    """Runs the transactions of one consumer."""

    commits: CommitInspector

    async def run(
        self, work: Work[T], cause: Message | None = None, span: ProcessSpan = NO_SPAN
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
    kinds = {is_async(handler) for handler in options.handlers}
    if len(kinds) > 1:
        raise SettingsError(
            f"consumer {options.name} mixes plain and coroutine functions as handlers; "
            "make them all sync or all async, because they share one `begin`"
        )
    return _TaskExecutor(options) if True in kinds else _ThreadExecutor(options)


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
        self.commits = CommitInspector(enabled=options.confirm_commits is None)

    def _begin(self) -> AbstractAsyncContextManager[Any]:
        raise NotImplementedError

    async def _transact(
        self,
        wrap: Callable[[Any, ContextScope], HandlerTransaction],
        work: Work[T],
        cause: Message | None,
        span: ProcessSpan,
    ) -> T:
        scope = ContextScope()
        try:
            with nullcontext() if cause is None else caused_by(cause), span.current():
                async with self.commits.wrap(self._begin()) as connection:
                    try:
                        transaction = wrap(connection, scope)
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
                            await discard_if_read_only(connection, error)
                        raise
                    scope.owner = running_task_or_thread()
                    return result
        except Exception as error:
            if scope.owner is not None:
                tag_commit_error(error)
            raise
        finally:
            scope.owner = None
        # `begin` suppressed the error. Returning would acknowledge a message that had no effect.
        self.commits.suppressed_by = self.commits.suppressed_by or "its `begin`"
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
        self, work: Work[T], cause: Message | None = None, span: ProcessSpan = NO_SPAN
    ) -> T:
        parent = asyncio.current_task()
        drivers: list[Any] = []
        value, error = await asyncio.create_task(self._run(work, cause, span, parent, drivers))
        if error is not None:
            if isinstance(error, HandlerTimeout | asyncio.CancelledError):
                await _kill_queries(self, closed_sessions(drivers))
            raise error
        return cast("T", value)

    def close(self) -> None:
        pass

    async def _run(
        self,
        work: Work[T],
        cause: Message | None,
        span: ProcessSpan,
        parent: asyncio.Task[Any] | None,
        drivers: list[Any],
    ) -> tuple[T | None, BaseException | None]:
        """Return the error as a value: a task that raises SystemExit would stop the event loop."""

        def wrap(connection: Any, scope: ContextScope) -> HandlerTransaction:
            return _TaskTransaction(
                connection, self._options, self._outbox, parent, drivers, scope=scope
            )

        try:
            return await self._transact(wrap, work, cause, span), None
        except BaseException as error:
            return None, error

    def _begin(self) -> AbstractAsyncContextManager[Any]:
        block: Any = self._options.begin()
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
        self._scope = scope

    async def finish_puts(self) -> None:
        while self._scope.puts:  # noqa: ASYNC110 - rare, and an event would slow every put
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
            _scope=self._scope,
        )

    def interruptible(self, timeout: Timeout | None) -> AbstractAsyncContextManager[None]:
        if driver_of(self._options.store) == "mysql":
            self._drivers[:] = mysql_connections(self.joined)
        cancellable = _Cancellable(self._connection, self._parent)
        return cancellable if timeout is None else self._limited(cancellable, timeout)

    async def call(self, handler: Handler, event: object, context: object) -> None:
        await _in_copied_context(_call_async(handler, event, context))
        if self._scope.puts:
            await self.finish_puts()  # most async clients refuse two statements at the same time

    @asynccontextmanager
    async def _limited(self, cancellable: "_Cancellable", timeout: Timeout) -> AsyncIterator[None]:
        limit = asyncio.timeout(timeout.seconds)
        async with cancellable:
            try:
                async with limit:
                    yield
            finally:
                if limit.expired():
                    await interrupt_async(self._connection)
                    raise timeout.error() from None


class _Cancellable:
    """Raises a swallowed cancellation again. A class, because it wraps every call of a handler."""

    def __init__(self, connection: Any, parent: asyncio.Task[Any] | None) -> None:
        self._connection = connection
        self._parent = parent

    async def __aenter__(self) -> None:
        pass

    async def __aexit__(self, *_: object) -> None:
        if self._parent is not None and self._parent.cancelling():
            await interrupt_async(self._connection)
            raise asyncio.CancelledError
        task = asyncio.current_task()
        while task is not None and task.cancelling():
            task.uncancel()  # left over from the handler


async def _call_async(handler: Handler, event: object, context: object) -> None:
    require_run(await handler(event, context))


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
            resume, value = steps.throw, error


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
        self._pool = _ThreadPool(options.concurrency + 2, f"postroom-{options.name}")

    async def run(
        self, work: Work[T], cause: Message | None = None, span: ProcessSpan = NO_SPAN
    ) -> T:
        jobs: list[_Job] = []

        def in_thread(job: _Job) -> T:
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
        block: Any = self._options.begin()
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
        job: "_Job",
        scope: ContextScope,
    ) -> None:
        self.joined = join(connection)
        self._connection = connection
        self._options = options
        self._outbox = ScopedSyncOutbox(outbox, connection, scope)
        self._job = job
        self._scope = scope

    async def finish_puts(self) -> None:
        while self._scope.puts:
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
            _scope=self._scope,
        )

    def interruptible(self, timeout: Timeout | None) -> AbstractAsyncContextManager[None]:
        on_mysql = driver_of(self._options.store) == "mysql"
        return Awaited(self._job.guard(self._connection, timeout, on_mysql=on_mysql))

    async def call(self, handler: Handler, event: object, context: object) -> None:
        try:
            if self._options.batch > 1:
                require_run(copy_context().run(handler, event, context))
            else:  # the transaction has its own copy, which commit hooks share with the handler
                require_run(handler(event, context))
        except StopIteration as error:
            # Python would report "coroutine raised StopIteration", but the handler is sync.
            raise RuntimeError("the handler raised StopIteration") from error


class _Job:
    """One transaction in a thread."""

    def __init__(self, work: "Callable[[_Job], Any]") -> None:
        self._work = work
        self._loop = asyncio.get_running_loop()
        self.woken = asyncio.Event()
        """Set when the work has ended or timed out."""
        self.done = False
        self.value: Any = None
        self.error: BaseException | None = None
        self.aborted: BaseException | None = None
        """Once set, the work cannot enter or leave `guard` without raising it."""
        self.disconnected: list[int] = []
        """The MySQL sessions that were disconnected to interrupt the handler."""
        self._guarded: Interruption | None = None
        self._state = threading.Lock()
        self._interrupting = threading.Lock()
        """Keeps the connection from going back to its pool while it is being interrupted."""
        self._timer: asyncio.TimerHandle | None = None

    def run(self) -> None:
        try:
            if self.aborted is None:
                self.value = copy_context().run(self._work, self)
        except BaseException as error:
            self.error = error
        self.done = True
        _notify(self._loop, self.woken.set)

    @contextmanager
    def guard(self, connection: Any, timeout: Timeout | None, *, on_mysql: bool) -> Iterator[None]:
        guarded = Interruption(connection, on_mysql=on_mysql)
        with self._state:
            if self.aborted is not None:
                guarded.close()
                raise self.aborted
            self._guarded, self.disconnected = guarded, guarded.disconnected
        if timeout is not None:
            _notify(self._loop, lambda: self._start_timer(guarded, timeout))
        try:
            yield
        finally:
            with self._interrupting, self._state:
                self._guarded, aborted = None, self.aborted
            guarded.close()
            if aborted is not None:
                guarded.restore()
                raise aborted from None

    def _start_timer(self, guarded: Interruption, timeout: Timeout) -> None:
        def expire() -> None:
            with self._state:
                if self._guarded is guarded and self.aborted is None:
                    self.aborted = timeout.error()
                    self.woken.set()

        self.stop_timer()
        self._timer = self._loop.call_later(timeout.seconds, expire)

    def stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def cancel(self) -> bool:
        """Keep handlers from starting or committing; return whether one is running."""
        with self._state:
            self.aborted = self.aborted or asyncio.CancelledError()
            return self._guarded is not None

    async def roll_back(self) -> None:
        """End the transaction of an aborted handler."""
        for step in (Interruption.cancel_statement, Interruption.roll_back):
            self.woken.clear()
            if self.done:
                return
            # In a thread, because both steps may block on the network.
            threading.Thread(target=self._interrupt, args=(step,), daemon=True).start()
            with suppress(TimeoutError):
                async with asyncio.timeout(_RETURN_WITHIN):
                    await self.woken.wait()

    def _interrupt(self, step: Callable[[Interruption], None]) -> None:
        with self._interrupting:
            if self._guarded is not None:
                step(self._guarded)


class _ThreadPool:
    """A pool of daemon threads that replaces the ones it abandons."""

    def __init__(self, size: int, name: str) -> None:
        self._size = size
        self._name = name
        self._queue: SimpleQueue[_Job | None] = SimpleQueue()
        self._threads: list[threading.Thread] = []
        self._awaited = 0
        self._unfinished: dict[_Job, bool] = {}
        """Jobs that are no longer awaited, and whether each is stuck in a handler."""
        self._stop = weakref.finalize(self, self._queue.put, None)

    async def run(self, work: Callable[[_Job], T]) -> T:
        """Run the work in a thread and return its result; cancelling rolls back its handler."""
        job, in_handler = _Job(work), True
        self._awaited += 1
        try:
            self._submit(job)
            await job.woken.wait()
            if job.aborted is not None:
                await job.roll_back()
        except asyncio.CancelledError:
            if in_handler := job.cancel():
                await job.roll_back()
            raise
        finally:
            job.stop_timer()
            self._awaited -= 1
            if not job.done:
                self._unfinished[job] = in_handler
        if (error := job.aborted or job.error) is not None:
            raise error
        value: T = job.value
        return value

    def close(self) -> None:
        """Stop the threads; those with unfinished jobs exit when the jobs finish."""
        self._stop()
        deadline = time.monotonic() + _RETURN_WITHIN
        for thread in self._threads:
            thread.join(max(deadline - time.monotonic(), 0) if self._unfinished else None)

    def _submit(self, job: _Job) -> None:
        if not self._stop.alive:
            raise RuntimeError("the consumer is closed")
        left = self._unfinished = {one: v for one, v in self._unfinished.items() if not one.done}
        if len(self._threads) < min(self._awaited + len(left), self._size + sum(left.values())):
            name = f"{self._name}_{len(self._threads)}"
            thread = threading.Thread(target=_serve, args=(self._queue,), name=name, daemon=True)
            thread.start()
            self._threads.append(thread)
        self._queue.put(job)


def _serve(queue: SimpleQueue[_Job | None]) -> None:
    while (job := queue.get()) is not None:
        job.run()
        del job  # an idle thread must not keep the consumer alive
    queue.put(None)


def _notify(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    with suppress(RuntimeError):  # an abandoned thread can outlive the loop
        loop.call_soon_threadsafe(callback)
