"""Keep a pymssql connection on one thread, because its calls block and must not overlap."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any

from postroom.process.daemon_threads import thread_queue


class ConnectionThread:
    """Runs jobs on one connection, in order. The first job connects.

    It is a daemon thread: a call cannot be interrupted, and must not delay the process's exit.
    """

    def __init__(self, connect: Callable[[], Any]) -> None:
        self._jobs: SimpleQueue[tuple[Callable[[Any], Any], Future[Any]] | None] = thread_queue()
        threading.Thread(
            target=self._work, args=(connect,), name="postroom-mssql", daemon=True
        ).start()

    async def run[T](self, job: Callable[[Any], T]) -> T:
        """Return the job's result. If cancelled, a job that has started still runs to its end."""
        result: Future[T] = Future()
        self._jobs.put((job, result))
        return await asyncio.wrap_future(result)

    def stop(self) -> None:
        """Close the connection and end the thread after the running job; does not wait."""
        self._jobs.put(None)

    def _work(self, connect: Callable[[], Any]) -> None:
        connection = None
        for job, result in iter(self._jobs.get, None):
            if not result.set_running_or_notify_cancel():
                continue
            try:
                if connection is None:
                    connection = connect()
                result.set_result(job(connection))
            except Exception as error:  # noqa: BLE001 - the task that waits raises it
                result.set_exception(error)
        if connection is not None:
            connection.close()
