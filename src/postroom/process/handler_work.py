"""Record the threads that work for a handler, and the programs that they start.

A program belongs to a handler if a `WorkingThread` or asyncio has started it for that handler. Any
other program is *untracked*: one from `subprocess.Popen` in a coroutine, or from a thread that the
handler has started itself. Its owner is unknown, and other calls may use it.
"""

import threading
from collections.abc import Iterable
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary, WeakSet

from postroom.process import programs

if TYPE_CHECKING:
    from psutil import Process

_local = threading.local()
_handler_threads = WeakSet[threading.Thread]()
"""The threads that have worked for any handler."""
_tracked: set[int] = set()
"""The `children` of all handlers, also of finished ones."""


class HandlerWork:
    """What runs on behalf of one handler."""

    __slots__ = ("_descendants", "children", "may_start_more", "must_stop", "threads", "untracked")

    def __init__(self) -> None:
        self.threads: set[WorkingThread] = set()
        self.children: set[int] = set()
        """Process ids; `WorkingThread.children` has those of a thread that is still working."""
        self._descendants: frozenset[Process] = frozenset()
        self.untracked: frozenset[Process] = frozenset()
        """The untracked programs that a stopped handler may have started."""
        self.may_start_more = False
        """Whether those were just killed; a thread pool then starts the program of its next job."""
        self.must_stop = False

    def add_descendants(self, pids: Iterable[int]) -> None:
        """Remember the descendants, which cannot be found once their parent has been killed."""
        self._descendants |= programs.with_descendants(pids)

    def add_children(self, pids: set[int]) -> None:
        """Also forget those that have exited, because their ids may be reused."""
        for known in (self.children, _tracked) if pids else ():
            known.difference_update([p for p in known.copy() if not programs.is_running_child(p)])
            known.update(pids)

    def running_children(self) -> set[int]:
        """Return the handler's processes that have not exited."""
        of_threads = [thread.children() for thread in self.threads.copy()]
        children = set(filter(programs.is_running_child, self.children.union(*of_threads)))
        return children | programs.running(self._descendants)

    def add_untracked(self, since: float) -> None:
        """Remember the untracked programs that began after this `time.monotonic()`."""
        if started := programs.started_since(since) - _tracked:
            for thread in filter(_handler_threads.__contains__, threading.enumerate()):
                started -= programs.of_thread(thread.native_id)
            self.untracked |= programs.with_descendants(programs.without_pools(started))

    def running_untracked(self) -> set[int]:
        """Return the ids of the `untracked` programs that have not exited."""
        return programs.running(self.untracked)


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
        self._earlier = programs.of_thread(self._native_id)
        _handler_threads.add(threading.current_thread())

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
        return programs.of_thread(self._native_id) - self._earlier


def current_helper() -> WorkingThread | None:
    """Return the block in which the calling thread runs a function for an async handler."""
    helper: WorkingThread | None = getattr(_local, "helper", None)
    return None if helper is None or helper.done() else helper
