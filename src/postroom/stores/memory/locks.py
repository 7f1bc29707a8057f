"""Run the memory store's transactions one at a time, and notify waiting relays of commits."""

import asyncio
import threading
from collections import deque
from concurrent.futures import Future
from dataclasses import dataclass, field
from datetime import timedelta
from weakref import WeakKeyDictionary

from postroom._internal.clock import Clock
from postroom.errors import StoreError


@dataclass(slots=True, eq=False)
class Ticket:
    """A position in the lock's queue, and the thread that requested it."""

    thread: int = field(default_factory=threading.get_ident)
    granted: Future[None] = field(default_factory=Future)


class WriteLock:
    """A first-in, first-out write lock for both threads and coroutines."""

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._queue: deque[Ticket] = deque()

    def take_if_free(self) -> Ticket | None:
        """Acquire the lock without waiting; return None if it is taken."""
        with self._mutex:
            return None if self._queue else self._join()

    def wait(self) -> Ticket:
        """Block this thread until it acquires the lock."""
        with self._mutex:
            if any(ticket.thread == threading.get_ident() for ticket in self._queue):
                raise StoreError(
                    "a transaction of this memory store is already open in this thread, and "
                    "waiting for it here would deadlock; commit it first, or use `async with`"
                )
            ticket = self._join()
        ticket.granted.result()
        return ticket

    async def wait_async(self) -> Ticket:
        """Acquire the lock without blocking the event loop."""
        with self._mutex:
            ticket = self._join()
        try:
            await asyncio.shield(asyncio.wrap_future(ticket.granted))
        except asyncio.CancelledError:
            self.end(ticket)
            raise
        return ticket

    def end(self, ticket: Ticket) -> None:
        """Leave the queue, and grant the lock to the next waiter if it is now free."""
        with self._mutex:
            self._queue.remove(ticket)
            if self._queue and not self._queue[0].granted.done():
                self._queue[0].granted.set_result(None)

    def _join(self) -> Ticket:
        ticket = Ticket()
        if not self._queue:
            ticket.granted.set_result(None)
        self._queue.append(ticket)
        return ticket


class CommitSignal:
    """Signals every commit that may give an idle relay work."""

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._sent = 0
        self._received = 0
        self._received_by_task: WeakKeyDictionary[object, int] = WeakKeyDictionary()
        self._waiters: list[tuple[asyncio.AbstractEventLoop, asyncio.Event]] = []

    def notify(self) -> None:
        """End each task's current wait, or else its next one; any thread may call it."""
        with self._mutex:
            self._sent += 1
            for loop, event in self._waiters:
                loop.call_soon_threadsafe(event.set)

    async def wait(self, timeout: timedelta, clock: Clock) -> None:
        """Wait for a signal or the timeout."""
        waiter = (asyncio.get_running_loop(), asyncio.Event())
        task = asyncio.current_task()
        with self._mutex:
            if self._sent > self._received_by_task.get(task, self._received):
                self._received = self._received_by_task[task] = self._sent
                return
            self._waiters.append(waiter)
        sleep = asyncio.ensure_future(clock.sleep(timeout.total_seconds()))
        woken = asyncio.ensure_future(waiter[1].wait())
        try:
            await asyncio.wait({sleep, woken}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            with self._mutex:
                self._waiters.remove(waiter)
                self._received = self._received_by_task[task] = self._sent
            sleep.cancel()
            woken.cancel()
            await asyncio.wait({sleep, woken})
