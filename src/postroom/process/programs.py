"""List and kill the child processes of this process; psutil is imported on first use."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from psutil import Process

# ruff: noqa: PLC0415 - psutil is slow to import, and most processes have no child


def of_process() -> set[int]:
    """Return the ids of this process's children; none on Windows."""
    if not _has_children():
        return set()
    import psutil

    return {child.pid for child in psutil.Process().children()}


def with_descendants(pids: Iterable[int]) -> set[Process]:
    """Return the processes and their descendants, as objects that notice a reused id."""
    found: set[Process] = set()
    for pid in pids:
        import psutil

        with suppress(psutil.Error):  # it has ended
            process = psutil.Process(pid)
            found |= {process, *process.children(recursive=True)}
    return found


def terminate(pids: Iterable[int], timeout: float) -> None:
    """Send SIGTERM to the processes and their descendants, and wait for them to exit."""
    if processes := with_descendants(pids):
        import psutil

        for process in processes:
            with suppress(psutil.Error):
                process.terminate()
        psutil.wait_procs(processes, timeout)


def _has_children() -> bool:
    if sys.platform != "win32":
        with suppress(OSError):
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            return True
    return False
