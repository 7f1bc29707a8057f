"""Find the threads that work for a handler, see where they are, and stop them."""

import asyncio
import math
import os
import re
import signal
import sys
import threading
import traceback
from contextlib import suppress
from pathlib import Path
from types import FrameType

from postroom.connections.interrupts import Interruption
from postroom.connections.tracked_threads import threads_working_for
from postroom.consumer.scope import ContextScope

_FRAMES = 3
_PLUMBING = re.compile(r"(postroom|asyncio|concurrent|contextlib|threading)\b")
_START_TIME = 19
"""Its index among the fields of /proc/PID/stat that follow the command."""


class HandlerEnded(BaseException):
    """Raised in the thread of a handler that has ignored a cancellation or its time limit."""


def threads_of(scope: ContextScope) -> set[int]:
    """Return the ids of the threads that are running the handler, or working for it."""
    threads = threads_working_for(scope.await_check)
    runner = scope.runner
    if isinstance(runner, int) and (not scope.ended or scope.is_committing):
        threads.add(runner)
    return threads


def _coroutine_frames(scope: ContextScope) -> list[FrameType]:
    """Return the frames of an async handler, the innermost first."""
    frames: list[FrameType] = []
    awaited = scope.runner.get_coro() if isinstance(scope.runner, asyncio.Task) else None
    while (frame := getattr(awaited, "cr_frame", None)) is not None:
        frames.insert(0, frame)
        awaited = getattr(awaited, "cr_await", None)
    return frames


def location(scope: ContextScope) -> str:
    """Return the innermost lines at which the handler stands, without source code or values."""
    frames = _coroutine_frames(scope)
    by_thread = sys._current_frames()  # noqa: SLF001 - documented
    for thread in sorted(threads_of(scope) & by_thread.keys())[:1]:
        frames[:0] = (frame for frame, _ in traceback.walk_stack(by_thread[thread]))
    frames = [frame for frame in frames if not _PLUMBING.match(frame.f_globals.get("__name__", ""))]
    # A library's frames can be many, so the outermost ones, which are the handler's, are kept too.
    shown = frames if len(frames) <= 2 * _FRAMES else frames[:_FRAMES] + frames[-_FRAMES:]
    return ", called from ".join(
        f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno} ({frame.f_code.co_name})"
        for frame in shown
    )


def kill_subprocesses_later(scope: ContextScope, delay: float) -> None:
    """Kill the asyncio subprocesses that an async handler holds; a cancellation leaves them."""
    for frame in _coroutine_frames(scope):
        for value in frame.f_locals.values():
            if type(value) is asyncio.subprocess.Process:
                asyncio.get_running_loop().call_later(delay, _kill_subprocess, value)


def _kill_subprocess(process: asyncio.subprocess.Process) -> None:
    if process.returncode is None:
        with suppress(OSError):  # it has ended
            _kill_children(Path(f"/proc/{process.pid}/task/{process.pid}"), math.inf)
            process.kill()


def stop_threads(scope: ContextScope, seconds: float) -> None:
    """Make the handler's threads raise at their next step in Python, and kill their children.

    The handler has run for `seconds`; an older child belongs to another call.
    That can leave any library in a broken state, so the process must be replaced.
    """
    stopping = threads_of(scope) - {threading.get_ident()}
    for thread in threading.enumerate():
        if thread.ident in stopping:
            _cancel_django_statement(thread.ident)
            with suppress(ImportError, AttributeError):  # only CPython has it
                import ctypes  # noqa: PLC0415 - rarely needed

                error = ctypes.py_object(HandlerEnded)
                ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident), error)
            _kill_children(Path(f"/proc/self/task/{thread.native_id}"), seconds)


def _cancel_django_statement(thread: int) -> None:
    """Cancel the PostgreSQL statement for which the thread waits, or it could autocommit."""
    innermost = sys._current_frames().get(thread)  # noqa: SLF001 - documented
    for frame, _ in traceback.walk_stack(innermost) if innermost else ():
        if frame.f_globals.get("__name__") == "django.db.backends.utils":
            database = getattr(frame.f_locals.get("self"), "db", None)
            if database is not None and database.vendor == "postgresql":
                cancel = Interruption(database).cancel_statement  # it may block on the network
                threading.Thread(target=cancel, daemon=True).start()
                return


def _kill_children(thread: Path, max_age: float) -> None:
    """Only Linux lists them; they would outlive the process, and run beside the retry."""
    if sys.platform != "linux":
        return
    with suppress(OSError):
        for child in (thread / "children").read_text().split():
            with suppress(OSError):  # it has ended
                if _age(child) > max_age:
                    continue
                os.kill(int(child), signal.SIGSTOP)  # or it could start another meanwhile
                try:
                    for child_thread in Path(f"/proc/{child}/task").iterdir():
                        _kill_children(child_thread, max_age)
                finally:
                    os.kill(int(child), signal.SIGKILL)


def _age(pid: str) -> float:
    """Return the seconds since the process started, rounded down."""
    fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    started = (int(fields[_START_TIME]) + 1) / os.sysconf("SC_CLK_TCK")
    return float(Path("/proc/uptime").read_text().split()[0]) - started
