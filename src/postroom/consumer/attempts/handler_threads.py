"""See where a handler's threads are, interrupt them, and kill its child processes.

These programs are killed, besides those of the handler's own threads and of asyncio:

- One from `run_in_threadpool`, if that function is still running, or has returned the program to a
  local variable.
- One from `subprocess.Popen` directly in a coroutine, or under `async_to_sync` or `asyncio.run`, if
  a local variable of the handler holds it, also in a list, and no global variable does. Only a
  cancellation or a time limit kills it.
- One in the handler's own `ThreadPoolExecutor`, if the handler waits at the end of the pool's
  `with` block. The program's thread is interrupted, and the pool's queue is dropped.

A program whose parent had already exited, as after `&` in a shell, continues. A process of
`multiprocessing` or `ProcessPoolExecutor` continues until the worker ends.
"""

import os
import re
import threading
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from postroom.connections.handlers.interrupts import cancel_django_statements
from postroom.connections.handlers.tracked_threads import anyio_threads, threads_working_for
from postroom.consumer.attempts.untracked_programs import held_programs, programs_of_own_pools
from postroom.consumer.scope import ContextScope
from postroom.process.frames import coroutine_frames, module_of, thread_frames
from postroom.process.handler_work import (
    children_of_thread,
    is_of_multiprocessing,
    kill_with_descendants,
    start_time,
    work_of,
)

_FRAMES = 3
_PLUMBING = re.compile(r"(postroom|asyncio|concurrent|contextlib|threading)\b")


class HandlerEnded(BaseException):
    """Raised in the thread of a handler that has ignored a cancellation or its time limit."""


def threads_of(scope: ContextScope) -> set[int]:
    """Return the ids of the threads that are running the handler, or working for it."""
    threads = threads_working_for(scope.await_check)
    is_rolling_back = scope.ended and not scope.is_committing
    return threads - {scope.runner} if is_rolling_back else threads


def location(scope: ContextScope) -> str:
    """Return the innermost lines at which the handler stands, without source code or values."""
    frames = coroutine_frames(scope.runner)
    for thread in sorted(threads_of(scope))[:1]:
        frames[:0] = thread_frames(thread)
    frames = [frame for frame in frames if not _PLUMBING.match(module_of(frame))]
    # A library's frames can be many, so the outermost ones, which are the handler's, are kept too.
    shown = frames if len(frames) <= 2 * _FRAMES else frames[:_FRAMES] + frames[-_FRAMES:]
    return ", called from ".join(
        f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno} ({frame.f_code.co_name})"
        for frame in shown
    )


def stop_threads(scope: ContextScope, seconds: float) -> None:
    """Make the handler's threads raise at their next step in Python, and end what they wait for.

    That can leave any lock held, so arm the exit of the process first.
    The handler has run for `seconds`.
    """
    _add_children_in_anyio(scope, seconds)
    threads = threads_of(scope)
    waiting = held_programs(scope, threads).values()
    programs = programs_of(scope)  # a `finally` block may start others
    stop_own_pools(scope)
    _interrupt_and_kill({*threads, *waiting}, programs)


def stop_own_pools(scope: ContextScope) -> None:
    """Kill the programs of the handler's own thread pools; arm the exit of the process first."""
    programs = programs_of_own_pools(threads_of(scope))
    _interrupt_and_kill(set(programs.values()), programs)


def _interrupt_and_kill(threads: set[int | None], programs: Iterable[int]) -> None:
    with suppress(ImportError, AttributeError):  # only CPython has it
        import ctypes  # noqa: PLC0415 - rarely needed

        error = ctypes.py_object(HandlerEnded)
        for thread in filter(None, threads - {threading.get_ident()}):
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), error)
            cancel_django_statements(thread)
    # Only now, or a thread would take the kill for the end of its program, and continue.
    kill_with_descendants(programs)


def programs_of(scope: ContextScope) -> list[int]:
    """Return the handler's children, except those of `multiprocessing`, which others may use."""
    work = work_of(scope.await_check)
    # Remembered, because a cancelled coroutine loses its variables.
    work.add_children(set(held_programs(scope, threads_of(scope))))
    return [pid for pid in work.running_children() if not is_of_multiprocessing(pid)]


def _add_children_in_anyio(scope: ContextScope, seconds: float) -> None:
    """Only their age tells them from the children of the thread's earlier functions."""
    work = work_of(scope.await_check)
    in_anyio = anyio_threads(scope.await_check)
    for thread in threading.enumerate():
        if thread.ident in in_anyio:
            children = children_of_thread(thread.native_id)
            with suppress(OSError):  # a sandbox may hide /proc/uptime
                work.add_children({pid for pid in children if _age(pid) <= seconds})


def _age(pid: int) -> float:
    """Return the seconds since the process started, rounded down."""
    started = (start_time(pid) + 1) / os.sysconf("SC_CLK_TCK")
    return float(Path("/proc/uptime").read_text().split()[0]) - started
