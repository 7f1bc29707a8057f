"""List and end the child processes of this process; psutil is imported on first use."""

import os
import sys
import time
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


def of_thread(native_id: int | None) -> set[int]:
    """Return the children that a thread has started; only Linux lists them, and psutil cannot.

    The main thread has none of its own, because all coroutines and greenlets share it.
    """
    if sys.platform == "linux" and native_id != os.getpid() and _has_children():
        path = f"/proc/self/task/{native_id}/children"
        with suppress(OSError), open(path, "rb", buffering=0) as file:  # noqa: PTH123 - faster
            return set(map(int, file.read().split()))
    return set()


def started_since(moment: float) -> set[int]:
    """Return the running children that began after this `time.monotonic()`; only on Linux."""
    started: set[int] = set()
    if sys.platform == "linux" and _has_children():
        import psutil

        # Linux counts a start from the boot, and rounds it down to a hundredth of a second.
        since_boot = time.clock_gettime(time.CLOCK_BOOTTIME) - (time.monotonic() - moment) - 0.01
        for child in psutil.Process().children():
            with suppress(psutil.Error):  # it has ended
                if child.create_time() - psutil.boot_time() >= since_boot:
                    started.add(child.pid)
    return set(filter(is_running_child, started))


def is_running_child(pid: int) -> bool:
    """Return whether it is a child of this process that has not exited; False except on Linux."""
    if sys.platform == "linux":
        with suppress(OSError):
            return os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None
    return False


def with_descendants(pids: Iterable[int]) -> set[Process]:
    """Return the processes and their descendants, as objects that notice a reused id."""
    found: set[Process] = set()
    for pid in pids:
        import psutil

        with suppress(psutil.Error):  # it has ended
            process = psutil.Process(pid)
            found |= {process, *process.children(recursive=True)}
    return found


def running(processes: Iterable[Process]) -> set[int]:
    """Return the ids of the processes that have not exited."""
    pids: set[int] = set()
    for process in processes:
        import psutil

        with suppress(psutil.Error):
            if process.is_running() and process.status() != psutil.STATUS_ZOMBIE:
                pids.add(process.pid)
    return pids


def without_pools(pids: set[int]) -> set[int]:
    """Leave out the processes of `multiprocessing` and their fork server, which calls may share."""
    if not pids or (multiprocessing := sys.modules.get("multiprocessing")) is None:
        return pids
    members = {child.pid for child in multiprocessing.active_children()}
    if not members:
        return pids
    return {pid for pid in pids if members.isdisjoint(running(with_descendants([pid])))}


def kill(pids: Iterable[int]) -> None:
    """Kill the processes and all that they have started."""
    for pid in pids:
        import psutil

        with suppress(psutil.Error):  # it has ended
            process = psutil.Process(pid)
            process.suspend()  # or it could start another meanwhile
            try:
                kill(child.pid for child in process.children())
            finally:
                process.kill()


def terminate(pids: Iterable[int], timeout: float) -> None:
    """Send SIGTERM to the processes and their descendants, and wait for them to exit."""
    if processes := with_descendants(pids):
        import psutil

        for process in processes:
            with suppress(psutil.Error):
                process.terminate()
        psutil.wait_procs(processes, timeout)


def _has_children() -> bool:
    """Tell it with one system call, because each call of a sync handler asks."""
    if sys.platform != "win32":
        try:
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        except OSError:
            return False
    return sys.platform != "win32"
