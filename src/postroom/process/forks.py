"""Keep a forked child from using its parent's connections.

uWSGI forks in C, which runs none of Python's fork hooks. So code that is about to use a connection
calls `notice_fork`, which compares process ids.

SQLite tracks its file locks in process memory, but a child process does not inherit the locks
themselves. A child that inherits an open connection writes without a lock, on any other connection
too, to a WAL that the next process may delete. Its commits are then lost silently. Idle connections
are therefore closed before the fork, and reopened on their next use. `subprocess` does not run
these fork hooks and is not slowed.
"""

import os
import sqlite3
import threading
import warnings
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from os import PathLike
from pathlib import Path
from weakref import WeakSet

FileId = tuple[int, int] | None
"""A file's device and inode; None if the path does not exist."""

_TIMEOUT = 6.0
"""Seconds that a fork waits for running transactions: slightly longer than their lock timeout."""
_SHORT_TIMEOUT = 0.5
_pid = os.getpid()
_child_hooks: list[Callable[[], None]] = []
_hook_locks: dict[int, threading.Lock] = {}
"""By process id, because a child may inherit a lock that is held."""


def after_fork(hook: Callable[[], None]) -> None:
    """Call `hook` once in each forked child, at the latest in its first `notice_fork`."""
    _child_hooks.append(hook)


def notice_fork() -> None:
    """Run the hooks of `after_fork` if this is a new process; other threads wait for them."""
    global _pid  # noqa: PLW0603
    pid = os.getpid()
    if pid == _pid:
        return
    with _hook_locks.setdefault(pid, threading.Lock()):
        if pid != _pid:
            for hook in _child_hooks:
                hook()
            _pid = pid


def file_id_of(path: str | PathLike[str]) -> FileId:
    """Return the file's identity, which changes when another file replaces it."""
    try:
        found = Path(path).stat()
    except OSError, ValueError:
        return None
    return found.st_dev, found.st_ino


class InheritedTransaction(sqlite3.OperationalError):
    """This process was forked in the middle of a transaction on the file."""

    sqlite_errorcode = sqlite3.SQLITE_CANTOPEN
    sqlite_errorname = "SQLITE_CANTOPEN"

    def __init__(self, path: str | PathLike[str]) -> None:
        super().__init__(
            f"{path} was in a transaction when this process was forked, so the child cannot use "
            "it: fork before the transaction, or after it"
        )


def check(path: str | PathLike[str]) -> None:
    """Raise InheritedTransaction if this process cannot safely open the file."""
    notice_fork()
    if _gate.lost and file_id_of(path) in _gate.lost:
        raise InheritedTransaction(path)


def paused() -> AbstractContextManager[None]:
    """Wait for the SQLite transactions of other threads, and let none start inside the block."""
    notice_fork()
    return _gate.paused()


class Forkable:
    """Base class for an owner of SQLite connections that must be closed before a fork."""

    def __init__(self, path: str | PathLike[str]) -> None:
        """Register as a user of this file."""
        notice_fork()
        self.database = path
        with _gate.changed:
            _gate.known.add(self)

    def close_before_fork(self) -> None:
        """Close the idle connections; called from any thread, while none is in use."""

    @contextmanager
    def using(self) -> Iterator[None]:
        """Delay forks until the block ends, up to a timeout."""
        use = self, threading.get_ident()
        _gate.enter(use)
        try:
            yield
        finally:
            _gate.leave(use)

    @contextmanager
    def idle(self) -> Iterator[None]:
        """Allow forks inside a `using` block; the connection may be closed afterwards."""
        use = self, threading.get_ident()
        _gate.leave(use)
        try:
            yield
        finally:
            _gate.enter(use)


_Use = tuple[Forkable, int]
"""The owner of a connection in use, and the thread on which the use began."""


class _ForkLock:
    """A lock that admits either transactions or a fork."""

    def __init__(self) -> None:
        self.changed = threading.Condition()
        self.known: WeakSet[Forkable] = WeakSet()
        self.uses: list[_Use] = []
        self.lost: set[FileId] = set()
        """Files that were in use at the fork that created this process."""
        self._forks = 0
        """How many threads want to fork."""

    def enter(self, use: _Use) -> None:
        notice_fork()
        with self.changed:
            # A thread that is already in a transaction may proceed: the fork is waiting for it.
            while self._forks and all(thread != use[1] for _, thread in self.uses):
                self.changed.wait()
            self.uses.append(use)

    def leave(self, use: _Use) -> None:
        with self.changed:
            with suppress(ValueError):  # begun before the fork, by the parent
                self.uses.remove(use)
            self.changed.notify_all()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Block other threads as a fork does, but keep their connections open."""
        me = threading.get_ident()
        self.changed.acquire()
        self._forks += 1
        try:
            self.changed.wait_for(lambda: all(thread == me for _, thread in self.uses))
            yield
        finally:
            self.open()

    def close(self) -> None:
        """Wait for running transactions, close idle connections, and block until `open`."""
        notice_fork()
        self.changed.acquire()
        self._forks += 1
        me = threading.get_ident()
        # Other threads may be blocked on this thread's transaction, so wait only briefly.
        inside = any(thread == me for _, thread in self.uses)
        try:
            self.changed.wait_for(
                lambda: all(thread == me for _, thread in self.uses),
                _SHORT_TIMEOUT if inside else _TIMEOUT,
            )
        finally:
            used = {one for one, _ in self.uses}
            _close_idle(self.known - used)
        if used:
            files = ", ".join(sorted({str(one.database) for one in used}))
            warnings.warn(_warning_text(files), RuntimeWarning, stacklevel=2)

    def open(self) -> None:
        """Resume in the parent."""
        if not self._forks:
            return  # this module was imported while the fork waited for that import
        self._forks -= 1
        self.changed.notify_all()
        self.changed.release()

    def reset_in_child(self) -> None:
        """Reset the state in the child, where the other threads do not exist."""
        used = {one for one, _ in self.uses}
        self.lost |= {file_id_of(one.database) for one in used} - {None}
        self.known -= used
        self.uses.clear()
        self._forks = 0
        self.changed = threading.Condition()
        # Some are open only after a fork in C. The parent's locks keep its WAL in place meanwhile.
        _close_idle(self.known)


def _close_idle(owners: WeakSet[Forkable]) -> None:
    for owner in owners:
        with suppress(sqlite3.Error):
            owner.close_before_fork()


def _warning_text(files: str) -> str:
    return (
        f"forked while a transaction was open on {files}: the child cannot use this file; "
        "fork before the transaction, or after it"
    )


_gate = _ForkLock()
after_fork(_gate.reset_in_child)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_gate.close, after_in_parent=_gate.open, after_in_child=notice_fork)
