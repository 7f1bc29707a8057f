"""When to ask a SQLite file whether somebody has committed.

SQLite tells nobody, so a process that waits for commits has to ask. Every question wakes a
processor, which takes far longer than the answer. Where the kernel tells of writes (inotify, on
Linux) it is asked after a write, and else every two milliseconds.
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
"""Answers with another number after each commit of another connection."""
_SOON = 0.000_2
"""Seconds from a write to the first question; each next pause is twice as long, up to `_OFTEN`."""
_OFTEN = 0.002
_SELDOM = 0.1
"""Seconds between two questions, where writes are not announced and where they are."""
_WRITING = 0.05
"""Seconds after a write in which its commit may still come: it waits for the disk."""
_MODIFY = 0x2
_READ = 4096


class Notice:
    """Waits until it is time to ask.

    Whether writes are announced is seen, not assumed: file systems that several machines share
    take part in inotify and stay silent. Only after a commit that was announced it is relied on,
    until one comes that was not.
    """

    def __init__(self) -> None:
        """Listen to nothing yet."""
        self._writes = _listener()
        self._bell = -1 if self._writes < 0 else os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._announced = False
        self._written = -_WRITING
        self._pause = _OFTEN

    def follow(self, path: Path) -> None:
        """Listen to a database that is open, and to its log."""
        self._announced = False
        if self._writes >= 0:
            for name in (path, f"{path}-wal"):
                # One that is not there is never announced, so it is asked for often.
                _libc.inotify_add_watch(self._writes, os.fsencode(name), _MODIFY)

    def committed(self) -> None:
        """Learn from a commit, whether its write was announced."""
        self._announced = self._writing

    def wait(self) -> None:
        """Return when it is time to ask, and at the latest a tenth of a second from now."""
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
        """Let a wait end now, or the next one."""
        if self._bell >= 0:
            os.eventfd_write(self._bell, 1)

    def close(self) -> None:
        """Stop listening; nobody may wait any more."""
        for number in {self._writes, self._bell} - {-1}:
            os.close(number)
        self._writes = self._bell = -1

    @property
    def _writing(self) -> bool:
        return time.monotonic() - self._written < _WRITING

    def _heard(self) -> bool:
        """Tell whether there was a write, and remember when."""
        try:
            os.read(self._writes, _READ)
        except OSError:
            return False
        self._written = time.monotonic()
        return True


def _listener() -> int:
    """Return a file descriptor of inotify, or -1 where there is none, or no more of them."""
    try:
        return int(_libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
    except AttributeError:
        return -1


_SUPPORTED = sys.platform == "linux" and hasattr(os, "eventfd") and hasattr(select, "poll")
_libc: Any = ctypes.CDLL(None) if _SUPPORTED else None
