"""Record the threads that work for a handler, and the child processes that they start."""

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from weakref import WeakKeyDictionary

_local = threading.local()
_STATE, _START_TIME = 0, 19
"""Their indexes among the fields of /proc/PID/stat that follow the command."""


class Starter(NamedTuple):
    """Where a program was started."""

    thread: int | None
    """None if it may work for another handler later."""
    task: Callable[[], object] | None
    """A weak reference, because a task's context leads back to its handler."""


class HandlerWork:
    """What runs on behalf of one handler."""

    __slots__ = ("_descendants", "_started", "children", "must_stop", "threads")

    def __init__(self) -> None:
        self.threads: set[WorkingThread] = set()
        self.children: set[int] = set()
        """Process ids; `WorkingThread.children` has those of a thread that is still working."""
        self._descendants: frozenset[tuple[int, int]] = frozenset()
        """Process ids with their start times, which tell a reused id apart."""
        self._started: dict[int, Starter] = {}
        """By process id: what the handler's context has started outside its `threads`."""
        self.must_stop = False

    def note_start(self, pid: int, starter: Starter) -> None:
        """Remember where a program was started, and forget those that have exited."""
        if any(thread.ident == starter.thread for thread in self.threads.copy()):
            return
        for earlier in self._started.copy():
            if not _is_running_child(earlier):
                self._started.pop(earlier, None)
        self._started[pid] = starter

    def untracked_children(self) -> dict[int, Starter]:
        """Return the running programs that `note_start` was given."""
        started = self._started.copy()
        return {pid: started[pid] for pid in started if _is_running_child(pid)}

    def add_descendants(self, pids: Iterable[int]) -> None:
        """Remember the descendants, which cannot be found once their parent has been killed."""
        for pid in pids:
            with suppress(OSError):  # it has ended
                threads = Path(f"/proc/{pid}/task").iterdir()
                children = {child for thread in threads for child in _children(thread)}
                for child in children:
                    if started := start_time(child):
                        self._descendants |= {(child, started)}
                self.add_descendants(children)

    def add_children(self, pids: set[int]) -> None:
        """Also forget those that have exited, because their ids may be reused."""
        self.children -= {pid for pid in self.children.copy() if not _is_running_child(pid)}
        self.children |= pids

    def running_children(self) -> set[int]:
        """Return the handler's processes that have not exited."""
        of_threads = [thread.children() for thread in self.threads.copy()]
        children = set(filter(_is_running_child, self.children.union(*of_threads)))
        return children | {pid for pid, started in self._descendants if start_time(pid) == started}


_by_handler = WeakKeyDictionary[object, HandlerWork]()


def work_of(check: object) -> HandlerWork:
    """Take the handler's `AwaitCheck`, which identifies it in its context."""
    return _by_handler.setdefault(check, HandlerWork())


class WorkingThread:
    """A block in which the calling thread works for a handler."""

    __slots__ = ("_earlier", "_native_id", "_work", "ident", "is_helper")

    def __init__(self, work: HandlerWork, *, is_helper: bool) -> None:
        """The handler continues after a helper's block, and so may still be stopped."""
        self._work = work
        self.is_helper = is_helper
        self.ident = threading.get_ident()
        self._native_id = threading.get_native_id()
        self._earlier = children_of_thread(self._native_id)

    def __enter__(self) -> None:
        """Add the thread to the handler's."""
        self._work.threads.add(self)
        if self.is_helper:
            _local.helper = self

    def __exit__(self, error_type: object, *_: object) -> None:
        """Remove it; its later children belong to other handlers."""
        try:
            if self.is_helper or error_type is not None or self._work.must_stop:
                self._work.add_children(self.children())
        finally:
            self._work.threads.discard(self)

    def done(self) -> bool:
        """Return whether the block has ended."""
        return self not in self._work.threads

    def children(self) -> set[int]:
        """Return the processes that the thread has started in the block."""
        return children_of_thread(self._native_id) - self._earlier


def current_helper() -> WorkingThread | None:
    """Return the block in which the calling thread runs a function for an async handler."""
    helper: WorkingThread | None = getattr(_local, "helper", None)
    return None if helper is None or helper.done() else helper


def children_of_thread(native_id: int | None) -> set[int]:
    """Only Linux lists them. The main thread has none of its own: all greenlets share it."""
    if sys.platform == "linux" and native_id != os.getpid():
        try:
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            return _children(f"/proc/self/task/{native_id}")
        except OSError:  # usually the process has no child, which `waitid` tells faster
            pass
    return set()


def _is_running_child(pid: int) -> bool:
    """Return whether it is a child of this process that has not exited; False except on Linux."""
    if sys.platform == "linux":
        with suppress(OSError):
            return os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None
    return False


def start_time(pid: int) -> int:
    """Return the clock ticks from the boot to the start of a process; 0 if it has exited."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return 0
    return 0 if fields[_STATE] == b"Z" else int(fields[_START_TIME])


def is_of_multiprocessing(pid: int) -> bool:
    """Return whether the child is a worker, fork server or resource tracker of that package."""
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing and any(child.pid == pid for child in multiprocessing.active_children()):
        return True
    with suppress(OSError):  # it has ended
        return b"from multiprocessing." in Path(f"/proc/{pid}/cmdline").read_bytes()
    return False


def kill_with_descendants(pids: Iterable[int]) -> None:
    """Kill the processes and all that they have started."""
    if sys.platform != "linux":
        return
    for pid in pids:
        with suppress(OSError):  # it has ended
            os.kill(pid, signal.SIGSTOP)  # or it could start another meanwhile
            try:
                for thread in Path(f"/proc/{pid}/task").iterdir():
                    kill_with_descendants(_children(thread))
            finally:
                os.kill(pid, signal.SIGKILL)


def _children(thread: str | Path) -> set[int]:
    with open(f"{thread}/children", "rb", buffering=0) as file:  # noqa: PTH123 - faster
        return set(map(int, file.read().split()))
