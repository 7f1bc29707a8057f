"""Run sync handlers in threads, and interrupt their transactions."""

import asyncio
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, copy_context
from queue import SimpleQueue
from typing import Any, NamedTuple, TypeVar

from postroom.connections.interrupts import Interruption
from postroom.errors import HandlerTimeout

T = TypeVar("T")

_RETURN_WITHIN = 0.5
"""Seconds that an interrupted sync handler has to return."""


class Timeout(NamedTuple):
    """How long one call of the named handler may take."""

    handler: str
    seconds: float

    def error(self) -> HandlerTimeout:
        """Return the error for a call that took longer."""
        return HandlerTimeout(f"handler {self.handler} exceeded its timeout of {self.seconds:g} s")


class ThreadJob:
    """One transaction or call in a thread."""

    def __init__(self, work: "Callable[[ThreadJob], Any]") -> None:
        self._work = work
        self.loop = asyncio.get_running_loop()
        self.woken = self.loop.create_future()
        """Done when the work has ended or timed out."""
        self.done = False
        self.value: Any = None
        self.error: BaseException | None = None
        self.aborted: BaseException | None = None
        """Once set, `enter` and `leave` raise it."""
        self.disconnected: list[int] = []
        """The MySQL sessions that were disconnected to interrupt the handler."""
        self._guarded: Interruption | None = None
        self._state = threading.Lock()
        self._interrupting = threading.Lock()
        """Keeps the connection from going back to its pool while it is being interrupted."""
        self._timer: asyncio.TimerHandle | None = None

    def run(self) -> None:
        """Do the work in this thread, and wake the event loop."""
        try:
            if self.aborted is None:
                self.value = copy_context().run(self._work, self)
        except BaseException as error:
            self.error = error
        self.done = True
        _notify(self.loop, self._wake)

    def enter(self, guarded: Interruption, timeout: Timeout | None) -> None:
        """Let a timeout or a cancellation interrupt the work, until `leave`."""
        with self._state:
            if self.aborted is not None:
                guarded.close()
                raise self.aborted
            self._guarded = guarded
            self.disconnected = guarded.disconnected
        if timeout is not None:
            _notify(self.loop, lambda: self._start_timer(guarded, timeout))

    def leave(self, guarded: Interruption) -> None:
        """Raise if the work was interrupted."""
        with self._interrupting, self._state:
            self._guarded = None
            aborted = self.aborted
        guarded.close()
        if aborted is not None:
            guarded.restore()
            raise aborted from None

    def abort(self, guarded: Interruption, error: BaseException) -> None:
        """Interrupt the work, unless it has left that block."""
        with self._state:
            if self._guarded is guarded and self.aborted is None:
                self.aborted = error
                self._wake()

    def _wake(self) -> None:
        if not self.woken.done():
            self.woken.set_result(None)

    def _start_timer(self, guarded: Interruption, timeout: Timeout) -> None:
        self.stop_timer()
        self._timer = self.loop.call_later(
            timeout.seconds, lambda: self.abort(guarded, timeout.error())
        )

    def stop_timer(self) -> None:
        """Cancel the timeout."""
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
            self.woken = self.loop.create_future()
            if self.done:
                return
            # In a thread, because both steps may block on the network.
            threading.Thread(target=self._interrupt, args=(step,), daemon=True).start()
            with suppress(TimeoutError):
                async with asyncio.timeout(_RETURN_WITHIN):
                    await self.woken

    def _interrupt(self, step: Callable[[Interruption], None]) -> None:
        with self._interrupting:
            if self._guarded is not None:
                step(self._guarded)


class ThreadBlock:
    """The `Interruptible` of a thread; it never suspends."""

    __slots__ = ("_guarded", "_job", "_timeout")

    def __init__(
        self, job: ThreadJob, connection: Any, timeout: Timeout | None, *, on_mysql: bool
    ) -> None:
        self._job = job
        self._guarded = Interruption(connection, on_mysql=on_mysql)
        self._timeout = timeout

    async def __aenter__(self) -> None:
        """Start the timeout, if there is one."""
        self._job.enter(self._guarded, self._timeout)

    async def __aexit__(self, *_: object) -> None:
        """Raise the error of an interruption."""
        self._job.leave(self._guarded)

    def interrupt(self, error: BaseException) -> None:
        """Make the running block raise the error."""
        self._job.abort(self._guarded, error)

    def call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Schedule a call on the event loop."""
        loop = self._job.loop
        _notify(loop, lambda: loop.call_later(seconds, callback, context=Context()))


class ThreadPool:
    """A pool of daemon threads that replaces the ones it abandons."""

    def __init__(self, size: int, name: str) -> None:
        self._size = size
        self._name = name
        self._queue: SimpleQueue[ThreadJob | None] = SimpleQueue()
        self._threads: list[threading.Thread] = []
        self._awaited = 0
        self._unfinished: dict[ThreadJob, bool] = {}
        """Jobs that are no longer awaited, and whether each is stuck in a handler."""
        self._stop = weakref.finalize(self, self._queue.put, None)

    async def run(self, work: Callable[[ThreadJob], T]) -> T:
        """Run the work in a thread and return its result; cancelling rolls back its handler."""
        job = ThreadJob(work)
        in_handler = True
        self._awaited += 1
        try:
            self._submit(job)
            await job.woken
            if job.aborted is not None:
                await job.roll_back()
        except asyncio.CancelledError:
            in_handler = job.cancel()
            if in_handler:
                await job.roll_back()
            raise
        finally:
            job.stop_timer()
            self._awaited -= 1
            if not job.done:
                self._unfinished[job] = in_handler
        error = job.aborted or job.error
        if error is not None:
            raise error
        value: T = job.value
        return value

    def close(self) -> None:
        """Stop the threads; those with unfinished jobs exit when the jobs finish."""
        self._stop()
        deadline = time.monotonic() + _RETURN_WITHIN
        for thread in self._threads:
            thread.join(max(deadline - time.monotonic(), 0) if self._unfinished else None)

    def _submit(self, job: ThreadJob) -> None:
        if not self._stop.alive:
            raise RuntimeError("the consumer is closed")
        left = self._unfinished
        if left:
            left = self._unfinished = {other: left[other] for other in left if not other.done}
        if len(self._threads) < min(self._awaited + len(left), self._size + sum(left.values())):
            name = f"{self._name}_{len(self._threads)}"
            thread = threading.Thread(target=_serve, args=(self._queue,), name=name, daemon=True)
            thread.start()
            self._threads.append(thread)
        self._queue.put(job)


def _serve(queue: SimpleQueue[ThreadJob | None]) -> None:
    while (job := queue.get()) is not None:
        job.run()
        del job  # an idle thread must not keep the consumer alive
    queue.put(None)


def _notify(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    with suppress(RuntimeError):  # an abandoned thread can outlive the loop
        loop.call_soon_threadsafe(callback)
