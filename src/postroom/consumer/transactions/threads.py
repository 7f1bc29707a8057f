"""Run sync handlers in threads, and interrupt their transactions.

Invariant: an interrupted handler cannot commit. Python cannot stop a thread, so its statement is
cancelled, and if it still does not return, its transaction is rolled back from outside and the
thread is abandoned. `ThreadPoolExecutor` would wait for such a thread when the process exits.

The pools of SQLAlchemy and psycopg replace the connection of an abandoned thread. Any other pool
has one connection fewer until the thread returns.
"""

import asyncio
import threading
import time
import weakref
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context, copy_context
from queue import Empty, SimpleQueue
from typing import Any, NamedTuple

from postroom._internal.tasks import wait_at_most
from postroom.connections.at_once import at_once
from postroom.connections.handlers.interrupts import Interruption, resolved
from postroom.connections.idle import PoolKind, after_backlog, handler_pools, thread_connections
from postroom.errors import HandlerTimeout
from postroom.process.daemon_threads import thread_queue

_RETURN_WITHIN = 0.5
"""Seconds that an interrupted sync handler has to return."""
_BACKLOG_GAP = 0.2
"""Seconds without a job after which a thread's backlog has ended."""


class Timeout(NamedTuple):
    """How long one call of the named handler may take."""

    handler: str
    seconds: float

    def error(self) -> HandlerTimeout:
        """Return the error for a call that took longer."""
        return HandlerTimeout(f"handler {self.handler} exceeded its timeout of {self.seconds:g} s")


class ThreadJob:
    """One transaction or call in a thread."""

    def __init__(
        self,
        work: Callable[[ThreadJob], Coroutine[Any, Any, Any]],
        variables: Context | None = None,
    ) -> None:
        """`work` must never suspend; by default it gets a copy of its thread's variables."""
        self._work = work
        self._variables = variables
        self.loop = asyncio.get_running_loop()
        self.woken = self.loop.create_future()
        """Done when the work has ended or timed out; its result is `error`."""
        self.done = False
        self.value: Any = None
        self.error: BaseException | None = None
        self.aborted: BaseException | None = None
        """Once set, each `ThreadBlock` raises it."""
        self.disconnected: list[int] = []
        """The MySQL sessions that were disconnected to interrupt the handler."""
        self.block: ThreadBlock | None = None
        """The block in which the thread is now."""
        self.in_call = False
        """Whether it runs a function without a transaction, which has no block."""
        self.state_lock = threading.Lock()
        self.interrupting = threading.Lock()
        """Keeps the connection from going back to its pool while it is being interrupted."""
        self.timer: asyncio.TimerHandle | None = None

    def run(self) -> None:
        """Do the work in this thread, and wake the event loop."""
        try:
            if self.aborted is None:
                variables = copy_context() if self._variables is None else self._variables
                self.value = variables.run(at_once, self._work(self))
        except BaseException as error:
            self.error = error
        del self._work  # it leads back to the job, so only the garbage collector would free them
        self.done = True
        self.notify(self.wake)

    def notify(self, callback: Callable[[], object]) -> None:
        """Call the function on the event loop."""
        try:
            self.loop.call_soon_threadsafe(callback)
        except RuntimeError:  # an abandoned thread can outlive the loop
            return

    def wake(self) -> None:
        """Resume the task that awaits the job."""
        if not self.woken.done():
            self.woken.set_result(self.error)

    def forget_error(self) -> None:
        """Drop the references to the error, whose frames lead back to the job."""
        self.error = None
        self.woken = self.loop.create_future()

    def cancel(self) -> bool:
        """Keep handlers from starting or committing; return whether one is running."""
        with self.state_lock:
            self.aborted = self.aborted or asyncio.CancelledError()
            return self.block is not None

    async def roll_back(self) -> None:
        """End the transaction of an aborted handler."""
        for step in (Interruption.cancel_statement, Interruption.roll_back):
            self.woken = self.loop.create_future()
            if self.done:
                return
            # In a thread, because both steps may block on the network.
            threading.Thread(target=self._interrupt, args=(step,), daemon=True).start()
            await wait_at_most(self.woken, _RETURN_WITHIN)
        if not self.done:
            arguments = (Interruption.leave_pool,)
            threading.Thread(target=self._interrupt, args=arguments, daemon=True).start()

    def _interrupt(self, step: Callable[[Interruption], None]) -> None:
        with self.interrupting:
            block = self.block
            if block is not None:
                block.interruption = block.interruption or Interruption(block.connection)
                step(block.interruption)


class ThreadBlock:
    """A block of a thread's transaction that a timeout or a cancellation can end."""

    __slots__ = ("_job", "_timeout", "connection", "interruption")

    def __init__(
        self, job: ThreadJob, connection: Any, timeout: Timeout | None, on_mysql: bool
    ) -> None:
        self._job = job
        self._timeout = timeout
        # Only this thread finds its scoped session, and the socket of a MySQL connection.
        self.connection = resolved(connection) if callable(connection) else connection
        self.interruption = Interruption(self.connection, on_mysql=True) if on_mysql else None

    async def __aenter__(self) -> None:
        """Start the timeout, if there is one."""
        job = self._job
        with job.state_lock:
            if job.aborted is not None:
                if self.interruption is not None:
                    self.interruption.close()
                raise job.aborted
            job.block = self
            if self.interruption is not None:
                job.disconnected = self.interruption.disconnected
        if (timeout := self._timeout) is not None:
            job.notify(lambda: self._start_timer(timeout))

    async def __aexit__(self, *_: object) -> None:
        """Raise the error of an interruption, even if the block has swallowed it."""
        job = self._job
        with job.interrupting, job.state_lock:
            job.block = None
            aborted = job.aborted
        if self.interruption is not None:
            self.interruption.close()
            self.interruption.restore()
        if aborted is not None:
            raise aborted from None

    @property
    def error(self) -> BaseException | None:
        """Why the block must stop."""
        return self._job.aborted

    def interrupt(self, error: BaseException) -> None:
        """Make the block raise the error, unless it has ended; call it on the event loop."""
        job = self._job
        with job.state_lock:
            if job.block is self and job.aborted is None:
                job.aborted = error
                job.wake()

    def abandon_commit(self, error: BaseException) -> None:
        """Make the job fail now; the inbox row tells whether it has committed."""
        job = self._job
        with job.state_lock:
            if job.aborted is None and not job.done:
                job.aborted = error
                job.wake()

    def call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Schedule a call on the event loop."""
        loop = self._job.loop
        self._job.notify(lambda: loop.call_later(seconds, callback, context=Context()))

    def _start_timer(self, timeout: Timeout) -> None:
        job = self._job
        if job.timer is not None:
            job.timer.cancel()
        job.timer = job.loop.call_later(timeout.seconds, lambda: self.interrupt(timeout.error()))


class ThreadPool:
    """A pool of daemon threads that replaces the ones it abandons."""

    def __init__(self, size: int, name: str) -> None:
        self._size = size
        self._name = name
        self._queue: SimpleQueue[ThreadJob | None] = thread_queue()
        self._threads: list[threading.Thread] = []
        self._awaited = 0
        self._unfinished: dict[ThreadJob, bool] = {}
        """Jobs that are no longer awaited, and whether each is stuck in a handler."""
        self._stop = weakref.finalize(self, self._queue.put, None)
        handler_pools.kinds[self] = PoolKind(ThreadPool._count_connections, ThreadPool._end_threads)

    async def run(self, job: ThreadJob) -> Any:
        """Run the job in a thread and return its result; cancelling rolls back its handler."""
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
            if job.timer is not None:
                job.timer.cancel()
            self._awaited -= 1
            if not job.done:
                self._unfinished[job] = in_handler or job.in_call
        error = job.aborted or job.error
        if error is not None:
            job.forget_error()
            raise error
        return job.value

    def start(self, job: ThreadJob) -> asyncio.Future[BaseException | None]:
        """Start a job that has no transaction to roll back; the future's result is its error."""

        def end(_woken: object) -> None:
            self._awaited -= 1
            if not job.done:
                self._unfinished[job] = job.cancel() or job.in_call
            elif job.error is not None:
                job.forget_error()

        self._awaited += 1
        job.woken.add_done_callback(end)
        try:
            self._submit(job)
        except RuntimeError as error:  # the system may refuse another thread
            job.woken.set_result(error)
        return job.woken

    def close(self) -> None:
        """Stop the threads; those with unfinished jobs exit when the jobs finish."""
        self._stop()
        deadline = time.monotonic() + _RETURN_WITHIN
        for thread in self._threads:
            thread.join(max(deadline - time.monotonic(), 0) if self._unfinished else None)

    def _count_connections(self) -> int:
        return sum(thread_connections.get(thread.ident, 0) for thread in self._threads)

    async def _end_threads(self) -> None:
        """Let the threads exit, which closes their connections; later jobs start new ones."""
        if self._stop.alive and not self._awaited:
            self._stop()
            self._threads = []
            self._unfinished = {}
            self._queue = thread_queue()
            self._stop = weakref.finalize(self, self._queue.put, None)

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


def _next_job(queue: SimpleQueue[ThreadJob | None]) -> ThreadJob | None:
    close_connections = after_backlog.get(threading.get_ident())
    if close_connections is not None:
        with suppress(Empty):
            return queue.get(timeout=_BACKLOG_GAP)
        with suppress(Exception):  # the thread must survive
            close_connections()
    return queue.get()


def _serve(queue: SimpleQueue[ThreadJob | None]) -> None:
    while (job := _next_job(queue)) is not None:
        job.run()
        del job  # an idle thread must not keep the consumer alive
    queue.put(None)
