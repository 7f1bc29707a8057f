"""Run handlers: sync functions in threads, coroutine functions on the event loop."""

import asyncio
import threading
import time
import types
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from contextvars import ContextVar, copy_context
from queue import SimpleQueue
from typing import Any, NamedTuple, Protocol, TypeVar, cast

from postroom.connections.at_once import Awaited, at_once
from postroom.connections.interrupts import Interruption, interrupt_async
from postroom.connections.transaction import Joined, joined, joined_async
from postroom.consumer.handlers import AsyncContext, Context, Handler, is_async, require_run
from postroom.consumer.options import Declaration
from postroom.errors import HandlerTimeout, SettingsError
from postroom.message import Message
from postroom.outbox import Outbox, SyncOutbox

T = TypeVar("T")


class Timeout(NamedTuple):
    """How long one call of the named handler may take."""

    handler: str
    seconds: float

    def error(self) -> HandlerTimeout:
        """Return the error for a call that took longer."""
        return HandlerTimeout(f"handler {self.handler} exceeded its timeout of {self.seconds:g} s")


_parent: ContextVar[asyncio.Task[Any] | None] = ContextVar("postroom_parent_task")


async def run_in_task(work: Callable[[], Awaitable[T]]) -> T:
    """Await the work in a new task. Cancelling this cancels that task and waits for it."""
    value, error = await asyncio.create_task(_caught(work, asyncio.current_task()))
    if error is not None:
        raise error
    return cast("T", value)


async def _caught(
    work: Callable[[], Awaitable[T]], parent: asyncio.Task[Any] | None
) -> tuple[T | None, BaseException | None]:
    """Return the error as a value: a task that raises SystemExit would stop the event loop."""
    _parent.set(parent)
    try:
        return await work(), None
    except BaseException as error:
        return None, error


@types.coroutine
def in_copied_context(steps: Coroutine[Any, Any, None]) -> Generator[Any, Any, None]:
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


def guard_task(connection: Any, timeout: Timeout | None) -> AbstractAsyncContextManager[None]:
    """Make the block interruptible; for work that `run_in_task` awaits."""
    return _Cancellable(connection) if timeout is None else _limited(connection, timeout)


class _Cancellable:
    """Raises a swallowed cancellation again. A class, because it wraps every call of a handler."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    async def __aenter__(self) -> None:
        pass

    async def __aexit__(self, *_: object) -> None:
        parent, task = _parent.get(), asyncio.current_task()
        if parent is not None and parent.cancelling():
            await interrupt_async(self._connection)
            raise asyncio.CancelledError
        while task is not None and task.cancelling():
            task.uncancel()  # left over from the handler


@asynccontextmanager
async def _limited(connection: Any, timeout: Timeout) -> AsyncIterator[None]:
    limit = asyncio.timeout(timeout.seconds)
    async with _Cancellable(connection):
        try:
            async with limit:
                yield
        finally:
            if limit.expired():
                await interrupt_async(connection)
                raise timeout.error() from None


_RETURN_WITHIN = 0.5
"""Seconds that an interrupted handler has to return."""
_current = threading.local()


class _Job:
    """One transaction in a thread."""

    def __init__(self, work: Callable[[], Any]) -> None:
        self._work = work
        self._loop = asyncio.get_running_loop()
        self.woken = asyncio.Event()
        """Set when the work has ended or timed out."""
        self.done = False
        self.value: Any = None
        self.error: BaseException | None = None
        self.aborted: BaseException | None = None
        """Once set, the work cannot enter or leave `guard` without raising it."""
        self._guarded: Interruption | None = None
        self._state = threading.Lock()
        self._interrupting = threading.Lock()
        """Keeps the connection from going back to its pool while it is being interrupted."""
        self._timer: asyncio.TimerHandle | None = None

    def run(self) -> None:
        try:
            if self.aborted is None:
                self.value = self._work()
        except BaseException as error:
            self.error = error
        self.done = True
        _notify(self._loop, self.woken.set)

    @contextmanager
    def guard(self, connection: Any, timeout: Timeout | None) -> Iterator[None]:
        guarded = Interruption(connection)
        with self._state:
            if self.aborted is not None:
                raise self.aborted
            self._guarded = guarded
        if timeout is not None:
            _notify(self._loop, lambda: self._start_timer(guarded, timeout))
        try:
            yield
        finally:
            with self._interrupting, self._state:
                self._guarded, aborted = None, self.aborted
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


class HandlerThreads:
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

    async def run(self, work: Callable[[], T]) -> T:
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


def guard(connection: Any, timeout: Timeout | None) -> AbstractContextManager[None]:
    """Make the block interruptible; for work that `HandlerThreads` runs."""
    job: _Job = _current.job
    return job.guard(connection, timeout)


def _serve(queue: SimpleQueue[_Job | None]) -> None:
    while (job := queue.get()) is not None:
        _current.job = job
        job.run()
        del job, _current.job  # an idle thread must not keep the consumer alive
    queue.put(None)


def _notify(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    with suppress(RuntimeError):  # an abandoned thread can outlive the loop
        loop.call_soon_threadsafe(callback)


class Way(Protocol):
    """Executes the handlers of one consumer, and builds their contexts."""

    async def run(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run `work`, which may await only the handlers and their transaction."""
        ...

    def entered(self, transaction: Any) -> AbstractAsyncContextManager[Any]:
        """Adapt the result of `begin` to `async with`; raises SettingsError for the wrong kind."""
        ...

    def join(self, connection: Any) -> Joined:
        """Wrap the open transaction so that Postroom can run its own statements in it."""
        ...

    def context(self, connection: Any, message: Message, attempt: int | None) -> object:
        """Return the context that a handler receives with the event."""
        ...

    async def call(self, handler: Handler, event: object, context: object) -> None:
        """Call the handler."""
        ...

    def guard(self, connection: Any, timeout: Timeout | None) -> AbstractAsyncContextManager[None]:
        """Interrupt the block, and make it raise, at the timeout or on cancellation."""
        ...

    def close(self) -> None:
        """Stop the handler threads, if there are any."""
        ...


class OnLoop:
    """Runs async handlers on the event loop."""

    def __init__(self, consumer: str, outbox: Outbox) -> None:
        """Use `outbox` for the messages that handlers put."""
        self._consumer = consumer
        self._outbox = outbox

    async def run(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run the work in its own task."""
        return await run_in_task(work)

    def entered(self, transaction: Any) -> AbstractAsyncContextManager[Any]:
        """Return the async context manager unchanged."""
        if not hasattr(transaction, "__aenter__"):
            raise SettingsError(
                f"begin() of consumer {self._consumer} gives a {type(transaction).__name__}, which "
                "`async with` cannot use; make the handlers plain functions for it"
            )
        entered: AbstractAsyncContextManager[Any] = transaction
        return entered

    def join(self, connection: Any) -> Joined:
        """Wrap an async client's transaction."""
        return joined_async(connection)

    def context(self, connection: Any, message: Message, attempt: int | None) -> AsyncContext[Any]:
        """Return the context for an async handler."""
        return AsyncContext(
            consumer=self._consumer,
            message=message,
            attempt=attempt,
            connection=connection,
            outbox=self._outbox,
        )

    async def call(self, handler: Handler, event: object, context: object) -> None:
        """Await the handler."""
        await in_copied_context(_call_async(handler, event, context))

    def guard(self, connection: Any, timeout: Timeout | None) -> AbstractAsyncContextManager[None]:
        """Cancel the block at the timeout; raise even if the handler swallows a cancellation."""
        return guard_task(connection, timeout)

    def close(self) -> None:
        """Do nothing: there are no threads."""


class InThreads:
    """Runs sync handlers in threads; each transaction stays in one thread until its commit."""

    def __init__(self, consumer: str, outbox: SyncOutbox, *, threads: int) -> None:
        """Use `outbox` for the messages that handlers put."""
        self._consumer = consumer
        self._outbox = outbox
        self._threads = HandlerThreads(threads, f"postroom-{consumer}")

    async def run(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run the work in a thread."""
        return await self._threads.run(lambda: at_once(work()))

    def entered(self, transaction: Any) -> AbstractAsyncContextManager[Any]:
        """Wrap the sync context manager for `async with`."""
        if not hasattr(transaction, "__enter__"):
            raise SettingsError(
                f"begin() of consumer {self._consumer} gives a {type(transaction).__name__}, which "
                "`with` cannot use; make the handlers coroutine functions (async def) for it"
            )
        return Awaited(transaction)

    def join(self, connection: Any) -> Joined:
        """Wrap a sync client's transaction."""
        return joined(connection)

    def context(self, connection: Any, message: Message, attempt: int | None) -> Context[Any]:
        """Return the context for a sync handler."""
        return Context(
            consumer=self._consumer,
            message=message,
            attempt=attempt,
            connection=connection,
            outbox=self._outbox,
        )

    async def call(self, handler: Handler, event: object, context: object) -> None:
        """Call the handler."""
        try:
            require_run(handler(event, context))
        except StopIteration as error:
            # Python would report "coroutine raised StopIteration", but the handler is sync.
            raise RuntimeError("the handler raised StopIteration") from error

    def guard(self, connection: Any, timeout: Timeout | None) -> AbstractAsyncContextManager[None]:
        """Let the event loop interrupt this thread's transaction during the block."""
        return Awaited(guard(connection, timeout))

    def close(self) -> None:
        """Stop the handler threads."""
        self._threads.close()


async def _call_async(handler: Handler, event: object, context: object) -> None:
    require_run(await handler(event, context))


def way_of(declared: Declaration) -> Way:
    """Return the executor for a consumer's handlers; raises SettingsError if they mix kinds."""
    name, store, routes = declared.name, declared.store, declared.routes
    awaits = {is_async(handler) for handler in declared.handlers}
    if len(awaits) > 1:
        raise SettingsError(
            f"consumer {name} mixes plain and coroutine functions as handlers; "
            "all of them run in the same kind of transaction"
        )
    if True in awaits:
        return OnLoop(name, Outbox(store, routes=routes, limits=declared.limits))
    # Spare threads for the consumer's own writes, which must not wait for slow handlers.
    threads = declared.concurrency + 2
    return InThreads(
        name, SyncOutbox(store, routes=routes, limits=declared.limits), threads=threads
    )
