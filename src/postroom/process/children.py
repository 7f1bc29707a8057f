"""End the forked children of a worker together with it.

A forked child has copies of its parent's sockets. If it outlives a worker that was killed, the
servers see no disconnect, and keep that worker's transactions, locks and deliveries.
"""

import os
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

_INTERVAL = 0.25
_workers: list[int] = []
"""The process id for each open block; a child inherits the list."""


@contextmanager
def ending_children() -> Iterator[None]:
    """Kill the children that are forked during the block once this process has ended."""
    pid = os.getpid()
    _workers.append(pid)
    try:
        yield
    finally:
        _workers.remove(pid)


def _watch_in_child() -> None:
    if not _workers:
        return
    # Linux's PR_SET_PDEATHSIG would fire as soon as the thread that has forked ends.
    # An `exec` in the child ends the watching thread, and closes the sockets.
    worker = _workers[-1]
    arguments = worker, os.getsid(0), os.getppid() == worker
    threading.Thread(target=_watch, args=arguments, name="postroom-watch", daemon=True).start()


def _watch(worker: int, session: int, is_parent: bool) -> None:
    # `_exists` is also true of a zombie, so it only serves the children of children.
    while os.getppid() == worker if is_parent else _exists(worker):
        time.sleep(_INTERVAL)
    if os.getsid(0) == session:  # otherwise it has become a daemon on purpose
        os.kill(os.getpid(), signal.SIGKILL)


def _exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except OSError as error:
        return isinstance(error, PermissionError)  # the child has changed its user
    return True


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_watch_in_child)
