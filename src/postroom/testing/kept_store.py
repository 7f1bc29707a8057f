"""The store on which a harness reads and deletes, kept open between its calls."""

import asyncio
import os
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor

from postroom.drivers import store_of
from postroom.errors import StoreError
from postroom.process.loops import for_databases
from postroom.settings import Settings
from postroom.store import Store


class KeptStore:
    """An open store is tied to its event loop, so it has its own, which runs only during a call."""

    def __init__(self, settings: Settings) -> None:
        """Connect at the first call."""
        self._settings = settings
        self._lock = threading.Lock()
        self._pid = os.getpid()
        self._open: tuple[asyncio.Runner, Store] | None = None

    def run[T](self, work: Callable[[Store], Awaitable[T]]) -> T:
        """Block until the work is done; on a new store, if the test has ruined the open one."""
        with self._lock:
            if self._open is not None:
                try:
                    return _off_the_loop(lambda: self._run(work))
                except StoreError:
                    _off_the_loop(self._close)
            return _off_the_loop(lambda: self._run(work))

    def close(self, _engine: object = None) -> None:
        """Disconnect; a later call connects again."""
        if self._open is not None and self._pid == os.getpid():  # a child must leave it open
            with self._lock:
                _off_the_loop(self._close)

    def _run[T](self, work: Callable[[Store], Awaitable[T]]) -> T:
        if self._open is None:
            runner = asyncio.Runner(loop_factory=for_databases() or asyncio.new_event_loop)
            self._open = runner, store_of(self._settings)
        runner, store = self._open
        runner.get_loop().run_until_complete(store.open())
        return runner.get_loop().run_until_complete(work(store))

    def _close(self) -> None:
        if self._open is not None:
            (runner, store), self._open = self._open, None
            with runner:
                runner.get_loop().run_until_complete(store.close())


def _off_the_loop[T](work: Callable[[], T]) -> T:
    """Call it in another thread if an event loop runs in this one."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:
        with ThreadPoolExecutor(1, "postroom-test") as pool:
            return pool.submit(work).result()
    return work()
