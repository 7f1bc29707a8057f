"""Call between synchronous and asynchronous code, and open clients for a block."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any

from postroom._internal.tasks import to_its_end
from postroom.broker import Broker
from postroom.store import Store

_TIMEOUT = 120.0


class LoopThread:
    """Runs coroutines for synchronous code, on an event loop that starts at the first call."""

    def __init__(self) -> None:
        """Create the object without starting the thread."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run the coroutine and block until it returns its result."""
        if self._loop is None:
            self._loop = asyncio.new_event_loop()
            self._thread = threading.Thread(
                target=self._loop.run_forever, name="postroom-lab-loop", daemon=True
            )
            self._thread.start()
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(_TIMEOUT)

    def close(self) -> None:
        """Stop the loop and its thread."""
        loop, thread = self._loop, self._thread
        self._loop = self._thread = None
        if loop is not None and thread is not None:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            loop.close()


async def run_shielded(work: Callable[[], None]) -> None:
    """Run `work` in a thread, and defer cancellation until it has finished."""
    await to_its_end(asyncio.to_thread(work))


@asynccontextmanager
async def connected[C: Store | Broker](client: C) -> AsyncIterator[C]:
    """Open a store or a broker, and close it after the block."""
    await client.open()
    try:
        yield client
    finally:
        await client.close()
