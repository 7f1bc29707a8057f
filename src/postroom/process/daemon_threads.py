"""Run blocking calls so that a hung one blocks neither other calls nor the exit."""

import inspect
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future
from queue import Empty, SimpleQueue
from typing import Any


def thread_queue() -> SimpleQueue[Any]:
    """Return a queue for the current kind of threads; gevent may patch both after our import."""
    return SimpleQueue() if inspect.isbuiltin(threading.get_ident) else queue.SimpleQueue()


class DaemonThreads:
    """An unbounded pool, whose threads end after `idle_seconds` without work."""

    def __init__(self, name: str, *, idle_seconds: float) -> None:
        self._name, self._idle_seconds = name, idle_seconds
        self._jobs: SimpleQueue[tuple[Callable[[], Any], Future[Any]]] = thread_queue()
        self._idle = threading.Semaphore(0)

    def submit[T](self, work: Callable[[], T]) -> Future[T]:
        """Start the work at once."""
        future = Future[T]()
        future.set_running_or_notify_cancel()
        if self._idle.acquire(blocking=False):
            self._jobs.put((work, future))
        else:
            job = work, future
            threading.Thread(target=self._serve, args=job, name=self._name, daemon=True).start()
        return future

    def _serve(self, work: Callable[[], Any], future: Future[Any]) -> None:
        while True:
            try:
                future.set_result(work())
            except Exception as error:  # noqa: BLE001 - the caller gets it
                future.set_exception(error)
            self._idle.release()
            while True:
                try:
                    work, future = self._jobs.get(timeout=self._idle_seconds)
                    break
                except Empty:
                    # If that fails, `submit` counts on this thread and is about to add a job.
                    if self._idle.acquire(blocking=False):
                        return
