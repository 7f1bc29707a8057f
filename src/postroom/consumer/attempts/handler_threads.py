"""Find the threads that work for a handler, see where they are, and stop them."""

import asyncio
import os
import re
import signal
import sys
import threading
import traceback
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from types import FrameType
from typing import ParamSpec, TypeVar

from postroom.connections.await_check import AwaitCheck, current_check
from postroom.consumer.scope import ContextScope

P = ParamSpec("P")
T = TypeVar("T")

_FRAMES = 3
_PLUMBING = re.compile(r"(postroom|asyncio|concurrent|contextlib|threading)\b")
_START_TIME = 19
"""Its index among the fields of /proc/PID/stat that follow the command."""
working_for: dict[int, AwaitCheck] = {}
"""By thread id: the check of a handler's scope, which identifies the handler in its context."""


class HandlerEnded(BaseException):
    """Raised in the thread of a handler that has ignored a cancellation or its time limit."""


class TrackingExecutor(ThreadPoolExecutor):
    """A loop's default executor that knows which handler has called `asyncio.to_thread`."""

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Run the function in a thread."""
        check = current_check()
        if check is None:
            return super().submit(fn, *args, **kwargs)

        def tracked() -> T:
            working_for[threading.get_ident()] = check
            try:
                return fn(*args, **kwargs)
            finally:
                working_for.pop(threading.get_ident(), None)

        return super().submit(tracked)


def threads_of(scope: ContextScope) -> set[int]:
    """Return the ids of the threads that are running the handler, or a function for it."""
    threads = {thread for thread, check in working_for.copy().items() if check is scope.await_check}
    runner = scope.runner
    if isinstance(runner, int) and not scope.ended:
        threads.add(runner)
    return threads


def location(scope: ContextScope) -> str:
    """Return the innermost lines at which the handler stands, without source code or values."""
    frames: list[FrameType] = []
    awaited = scope.runner.get_coro() if isinstance(scope.runner, asyncio.Task) else None
    while (frame := getattr(awaited, "cr_frame", None)) is not None:
        frames.insert(0, frame)
        awaited = getattr(awaited, "cr_await", None)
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


def stop_threads(scope: ContextScope, seconds: float) -> None:
    """Make the handler's threads raise at their next step in Python, and kill their children.

    The handler has run for `seconds`; an older child belongs to another call.
    That can leave any library in a broken state, so the process must be replaced.
    """
    stopping = threads_of(scope) - {threading.get_ident()}
    for thread in threading.enumerate():
        if thread.ident in stopping:
            with suppress(ImportError, AttributeError):  # only CPython has it
                import ctypes  # noqa: PLC0415 - rarely needed

                error = ctypes.py_object(HandlerEnded)
                ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident), error)
            _kill_children(Path(f"/proc/self/task/{thread.native_id}"), seconds)


def _kill_children(thread: Path, max_age: float) -> None:
    """Only Linux lists them; they would outlive the process, and run beside the retry."""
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
