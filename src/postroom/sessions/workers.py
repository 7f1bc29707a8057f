"""Tell whether the task or thread that used a session has finished with it."""

import asyncio
import inspect
import threading
from concurrent.futures import Future

from postroom.connections.await_check import running_task_or_thread


def current_worker(handler: object) -> object:
    """Return the caller's task, the future of its job in a thread pool, or else its thread.

    In the handler's own task or thread, return `handler`.
    """
    worker = running_task_or_thread()
    if worker == handler or isinstance(worker, asyncio.Task):
        return worker
    # A pool's thread outlives its job, as with `asyncio.to_thread`, and no API names the job.
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_globals.get("__name__") == "concurrent.futures.thread":
            future = getattr(frame.f_locals.get("self"), "future", None)
            if isinstance(future, Future):
                return future
        frame = frame.f_back
    return threading.current_thread()


def has_finished(worker: object) -> bool:
    """Return whether a result of `current_worker` has ended."""
    if isinstance(worker, threading.Thread):
        return not worker.is_alive()
    return isinstance(worker, asyncio.Task | Future) and worker.done()
