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
_SOON = 0.000_2
"""Seconds from a write to the first poll; the interval then doubles, up to `_OFTEN`."""
_OFTEN = 0.002
_SELDOM = 0.1
"""Seconds between polls: `_OFTEN` without write notifications, `_SELDOM` with them."""
_WRITING = 0.05
"""Seconds after a write in which its commit may still appear, because it waits for the disk."""
_MODIFY = 0x2
_READ = 4096


class Notice:
    """Waits until the next poll is due.

    Network file systems accept inotify watches but send no events. Notifications are therefore
    relied on only after a commit that had one, and only until a commit has none.
    """

    def __init__(self) -> None:
        """Start without watching any file."""
        self._writes = _listener()
        self._bell = -1 if self._writes < 0 else os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._announced = False
        self._written = -_WRITING
        self._pause = _OFTEN

    def follow(self, path: Path) -> None:
        """Watch an open database and its WAL."""
        self._announced = False
        if self._writes >= 0:
            for name in (path, f"{path}-wal"):
                # A missing file produces no events, so polling stays frequent.
                _libc.inotify_add_watch(self._writes, os.fsencode(name), _MODIFY)

    def committed(self) -> None:
        """Record whether a notification preceded the commit that was just detected."""
        self._announced = self._writing

    def wait(self) -> None:
        """Block until the next poll is due, for at most 100 ms."""
        if self._writes < 0 or self._writing:
            time.sleep(self._pause)
            self._pause = min(self._pause * 2, _OFTEN)
            self._heard()
            return
        poll = select.poll()
        poll.register(self._bell, select.POLLIN)
        poll.register(self._writes, select.POLLIN)
        poll.poll(1000 * (_SELDOM if self._announced else _OFTEN))
        with suppress(BlockingIOError):
            os.eventfd_read(self._bell)
        if self._heard():
            self._pause = _SOON

    def ring(self) -> None:
        """End the current wait, or the next one."""
        if self._bell >= 0:
            os.eventfd_write(self._bell, 1)

    def close(self) -> None:
        """Stop watching; `wait` must not be running or be called again."""
        for number in {self._writes, self._bell} - {-1}:
            os.close(number)
        self._writes = self._bell = -1

    @property
    def _writing(self) -> bool:
        return time.monotonic() - self._written < _WRITING

    def _heard(self) -> bool:
        """Return whether a write was reported, and record the time."""
        try:
            os.read(self._writes, _READ)
        except OSError:
            return False
        self._written = time.monotonic()
        return True


def _listener() -> int:
    """Return an inotify file descriptor, or -1 if inotify is unavailable or at its limit."""
    try:
        return int(_libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
    except AttributeError:
        return -1


_SUPPORTED = sys.platform == "linux" and hasattr(os, "eventfd") and hasattr(select, "poll")
_libc: Any = ctypes.CDLL(None) if _SUPPORTED else None
