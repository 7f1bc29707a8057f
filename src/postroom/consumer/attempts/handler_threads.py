"""Find the threads that work for a handler, see where they are, and stop them."""

import asyncio
import gc
import math
import os
import re
import signal
import sys
import threading
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from pathlib import Path
from subprocess import Popen
from types import FrameType
from typing import Any

from postroom.connections.await_check import check_of_context
from postroom.connections.interrupts import Interruption
from postroom.connections.tracked_threads import threads_working_for
from postroom.consumer.scope import ContextScope

_SUBPROCESSES = (asyncio.subprocess.Process, Popen)
_MAX_LIST_ITEMS = 100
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


def _coroutine_frames(task: object) -> list[FrameType]:
    """Return the frames of a task, the innermost first."""
    frames: list[FrameType] = []
    awaited = task.get_coro() if isinstance(task, asyncio.Task) else None
    while awaited is not None:
        if type(awaited).__name__ == "async_generator_asend":
            awaited = gc.get_referents(awaited)[0]  # its generator
        frame = getattr(awaited, "cr_frame", None) or getattr(awaited, "ag_frame", None)
        if frame is not None:
            frames.insert(0, frame)
        awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "ag_await", None)
    return frames


def _thread_frames(thread: int) -> list[FrameType]:
    """Return the frames of a thread, the innermost first."""
    innermost = sys._current_frames().get(thread)  # noqa: SLF001 - documented
    return [frame for frame, _ in traceback.walk_stack(innermost)] if innermost else []


def _variables(scope: ContextScope) -> Iterator[object]:
    """Yield the local values of a handler's threads and tasks, and the first items of lists."""
    frames = [frame for thread in threads_of(scope) for frame in _thread_frames(thread)]
    for task in asyncio.all_tasks():
        # `Task.get_context` needs Python 3.12.
        contexts = (part for part in gc.get_referents(task) if type(part) is Context)
        if task is scope.runner or scope.await_check in map(check_of_context, contexts):
            frames += _coroutine_frames(task)
    for frame in frames:
        for value in list(frame.f_locals.values()):
            yield from value[:_MAX_LIST_ITEMS] if type(value) in (list, tuple) else [value]


def location(scope: ContextScope) -> str:
    """Return the innermost lines at which the handler stands, without source code or values."""
    frames = _coroutine_frames(scope.runner)
    for thread in sorted(threads_of(scope))[:1]:
        frames[:0] = _thread_frames(thread)
    frames = [frame for frame in frames if not _PLUMBING.match(frame.f_globals.get("__name__", ""))]
    # A library's frames can be many, so the outermost ones, which are the handler's, are kept too.
    shown = frames if len(frames) <= 2 * _FRAMES else frames[:_FRAMES] + frames[-_FRAMES:]
    return ", called from ".join(
        f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno} ({frame.f_code.co_name})"
        for frame in shown
    )


def kill_subprocesses_later(scope: ContextScope, seconds: float, *, delay: float) -> None:
    """Kill the subprocesses that a handler holds; neither a cancellation nor an error does.

    The handler has run for `seconds`; an older subprocess is shared with other calls.
    """
    values: Iterator[Any] = _variables(scope)
    for process in {value for value in values if type(value) in _SUBPROCESSES}:
        with suppress(OSError):  # it has ended
            if sys.platform != "linux" or _age(str(process.pid)) <= seconds:
                asyncio.get_running_loop().call_later(delay, _kill_subprocess, process, scope)


def _kill_subprocess(
    process: "asyncio.subprocess.Process | Popen[Any]", scope: ContextScope
) -> None:
    # A thread would take the kill for the end of its subprocess; `stop_threads` stops both.
    is_awaited = isinstance(process, Popen) and threads_of(scope)
    if process.returncode is None and not is_awaited:
        with suppress(OSError):  # it has ended
            if sys.platform == "linux":
                os.kill(process.pid, signal.SIGSTOP)  # or a shell would start its next command
            _kill_children(Path(f"/proc/{process.pid}/task/{process.pid}"), math.inf)
            process.kill()


def stop_threads(scope: ContextScope, seconds: float) -> None:
    """Make the handler's threads raise at their next step in Python, and kill their children.

    The handler has run for `seconds`; an older child belongs to another call.
    That can leave any library in a broken state, so the process must be replaced.
    """
    stopping = threads_of(scope) - {threading.get_ident()}
    stopping = stopping.union(*map(_cancel_own_pool, stopping))
    for thread in threading.enumerate():
        if thread.ident in stopping:
            _cancel_django_statement(thread.ident)
            with suppress(ImportError, AttributeError):  # only CPython has it
                import ctypes  # noqa: PLC0415 - rarely needed

                error = ctypes.py_object(HandlerEnded)
                ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident), error)
            _kill_children(Path(f"/proc/self/task/{thread.native_id}"), seconds)


def replace_pool_threads(scope: ContextScope) -> None:
    """Add a thread to an executor for each of its threads that the handler blocks.

    Otherwise a few `to_thread` calls fill the default executor, which also resolves host names.
    """
    for thread in threads_of(scope):
        for frame in _thread_frames(thread):
            if frame.f_globals.get("__name__") == "concurrent.futures.thread":
                with suppress(KeyError, AttributeError, RuntimeError):
                    _add_thread(frame.f_locals["executor_reference"]())


def _add_thread(executor: ThreadPoolExecutor) -> None:
    # The users of a single thread rely on getting the same one.
    if executor._max_workers > 1:  # noqa: SLF001
        executor._max_workers += 1  # noqa: SLF001
        executor.submit(bool)  # starts the thread, for the functions that are queued


def _cancel_own_pool(thread: int) -> set[int]:
    """Drop the queue of a pool whose `with` block the thread is leaving; return its threads.

    `async_to_sync` has a pool too, whose one thread runs its event loop.
    """
    for frame in _thread_frames(thread):
        pool = None
        if frame.f_code is ThreadPoolExecutor.shutdown.__code__:
            pool = frame.f_locals["self"]
            pool.shutdown(wait=False, cancel_futures=True)
        elif frame.f_code.co_qualname == "AsyncToSync.__call__":
            pool = frame.f_locals.get("loop_executor")
        if pool is not None:
            return {worker.ident for worker in getattr(pool, "_threads", ())}
    return set()


def _cancel_django_statement(thread: int) -> None:
    """Cancel the PostgreSQL statement for which the thread waits, or it could autocommit."""
    for frame in _thread_frames(thread):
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
