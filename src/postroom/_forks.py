"""Close SQLite's connections before a fork, since they do not survive one.

SQLite notes in the memory of the process which locks it holds on a file, and the system gives a
child none of them. A child that inherits an open connection writes without a lock, on any other
connection too, into a log that the next process may delete: what it commits is lost, and nothing
says so. Connections that stand idle are therefore closed before the fork, and opened again by
their next use. `subprocess` does not fork in this sense, and is not slowed.
"""

import os
import sqlite3
import threading
import warnings
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from os import PathLike
from pathlib import Path
from weakref import WeakSet

Place = tuple[int, int] | None
"""Device and number of a file; None where the address is no file."""

_PATIENCE = 6.0
"""Seconds that a fork waits for running transactions: a little longer than they wait for a lock."""
_BRIEFLY = 0.5


def place_of(path: str | PathLike[str]) -> Place:
    """Tell one file from another that took its place."""
    try:
        found = Path(path).stat()
    except (OSError, ValueError):
        return None
    return found.st_dev, found.st_ino


class InheritedTransaction(sqlite3.OperationalError):
    """This process was forked in the middle of a transaction on the file."""

    sqlite_errorcode = sqlite3.SQLITE_CANTOPEN
    sqlite_errorname = "SQLITE_CANTOPEN"

    def __init__(self, path: str | PathLike[str]) -> None:
        super().__init__(
            f"{path} was in a transaction when this process was forked, and cannot be used in it: "
            "fork before the transaction, or after it"
        )


def check(path: str | PathLike[str]) -> None:
    """Raise InheritedTransaction where to open the file would not be safe in this process."""
    if _gate.lost and place_of(path) in _gate.lost:
        raise InheritedTransaction(path)


def paused() -> AbstractContextManager[None]:
    """Wait for the SQLite transactions of other threads, and let none start inside the block."""
    return _gate.paused()


class Forkable:
    """Keeps connections to a file open between two uses, and lets a fork find them closed."""

    def __init__(self, path: str | PathLike[str]) -> None:
        """Name the file."""
        self.database = path
        with _gate.changed:
            _gate.known.add(self)

    def let_go(self) -> None:
        """Close the connections that stand idle; called on any thread, while none is used."""

    @contextmanager
    def using(self) -> Iterator[None]:
        """Let no fork happen in the block, as long as it does not take too long."""
        use = self, threading.get_ident()
        _gate.enter(use)
        try:
            yield
        finally:
            _gate.leave(use)

    @contextmanager
    def resting(self) -> Iterator[None]:
        """Let a fork happen within a use; the connection may be closed afterwards."""
        use = self, threading.get_ident()
        _gate.leave(use)
        try:
            yield
        finally:
            _gate.enter(use)


_Use = tuple[Forkable, int]
"""Who uses a connection, and the thread on which that began."""


class _Gate:
    """Lets transactions pass, or a fork."""

    def __init__(self) -> None:
        self.changed = threading.Condition()
        self.known: WeakSet[Forkable] = WeakSet()
        self.uses: list[_Use] = []
        self.lost: set[Place] = set()
        """Files that were in use at the fork that made this process."""
        self._forks = 0
        """How many threads want to fork."""

    def enter(self, use: _Use) -> None:
        with self.changed:
            # Who is in one transaction and begins another is what the fork waits for.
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
        """Wait for what is running and close what is idle; nobody passes until `open`."""
        self.changed.acquire()
        self._forks += 1
        me = threading.get_ident()
        # Others may wait for the transaction that this thread is in, and would not end.
        inside = any(thread == me for _, thread in self.uses)
        try:
            self.changed.wait_for(
                lambda: all(thread == me for _, thread in self.uses),
                _BRIEFLY if inside else _PATIENCE,
            )
        finally:
            used = {one for one, _ in self.uses}
            for one in self.known - used:
                with suppress(sqlite3.Error):
                    one.let_go()
        if used:
            files = ", ".join(sorted({str(one.database) for one in used}))
            warnings.warn(_advice(files), RuntimeWarning, stacklevel=2)

    def open(self) -> None:
        """Go on in the parent."""
        self._forks -= 1
        self.changed.notify_all()
        self.changed.release()

    def begin_anew(self) -> None:
        """Go on in the child, which has none of the other threads."""
        used = {one for one, _ in self.uses}
        self.lost |= {place_of(one.database) for one in used} - {None}
        self.known -= used
        self.uses.clear()
        self._forks = 0
        self.changed = threading.Condition()


def _advice(files: str) -> str:
    return (
        f"forked while a transaction was open on {files}: the child cannot use this file; "
        "fork before the transaction, or after it"
    )


_gate = _Gate()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_gate.close, after_in_parent=_gate.open, after_in_child=_gate.begin_anew
    )
