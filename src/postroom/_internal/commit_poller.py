"""Decide when to poll a SQLite file for commits of other connections.

SQLite has no commit notifications, so a waiting process has to poll. Each poll wakes a CPU, which
costs far more than the query. If the kernel reports writes (inotify, on Linux), the file is polled
after a write, and otherwise every two milliseconds.
"""

import ctypes
import os
import select
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

VERSION = "pragma data_version"
"""Returns a different number after each commit of another connection."""
_FIRST_INTERVAL = 0.000_2
"""Seconds from a write to the first poll; it then doubles, up to `_SHORT_INTERVAL`."""
_SHORT_INTERVAL = 0.002
_LONG_INTERVAL = 0.1
"""Seconds between polls: short without write notifications, long with them."""
_COMMIT_WINDOW = 0.05
"""Seconds after a write in which its commit may still appear, because it waits for the disk."""
_MODIFY = 0x2
_READ = 4096


class CommitPoller:
    """Waits until the next poll is due.

    Network file systems accept inotify watches but send no events. Notifications are therefore
    relied on only after a commit that had one, and only until a commit has none.
    """

    def __init__(self) -> None:
        """Start without watching any file."""
        self._inotify = _open_inotify()
        self._wakeup = -1 if self._inotify < 0 else os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._notified = False
        self._written = -_COMMIT_WINDOW
        self._interval = _SHORT_INTERVAL

    def follow(self, path: Path) -> None:
        """Watch an open database and its WAL."""
        self._notified = False
        if self._inotify >= 0:
            for name in (path, f"{path}-wal"):
                # A missing file produces no events, so polling stays frequent.
                _libc.inotify_add_watch(self._inotify, os.fsencode(name), _MODIFY)

    def committed(self) -> None:
        """Record whether a notification preceded the commit that was just detected."""
        self._notified = self._writing

    def wait(self) -> None:
        """Block until the next poll is due, for at most 100 ms."""
        if self._inotify < 0 or self._writing:
            time.sleep(self._interval)
            self._interval = min(self._interval * 2, _SHORT_INTERVAL)
            self._read_events()
            return
        poll = select.poll()
        poll.register(self._wakeup, select.POLLIN)
        poll.register(self._inotify, select.POLLIN)
        poll.poll(1000 * (_LONG_INTERVAL if self._notified else _SHORT_INTERVAL))
        with suppress(BlockingIOError):
            os.eventfd_read(self._wakeup)
        if self._read_events():
            self._interval = _FIRST_INTERVAL

    def interrupt(self) -> None:
        """End the current wait, or the next one."""
        if self._wakeup >= 0:
            os.eventfd_write(self._wakeup, 1)

    def close(self) -> None:
        """Stop watching; `wait` must not be running or be called again."""
        for number in {self._inotify, self._wakeup} - {-1}:
            os.close(number)
        self._inotify = self._wakeup = -1

    @property
    def _writing(self) -> bool:
        return time.monotonic() - self._written < _COMMIT_WINDOW

    def _read_events(self) -> bool:
        """Return whether a write was reported, and record the time."""
        try:
            os.read(self._inotify, _READ)
        except OSError:
            return False
        self._written = time.monotonic()
        return True


def _open_inotify() -> int:
    """Return an inotify file descriptor, or -1 if inotify is unavailable or at its limit."""
    try:
        return int(_libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
    except AttributeError:
        return -1


_SUPPORTED = sys.platform == "linux" and hasattr(os, "eventfd") and hasattr(select, "poll")
_libc: Any = ctypes.CDLL(None) if _SUPPORTED else None
