"""See where a handler's threads are, interrupt them, and kill its programs.

A program whose parent had already exited, as after `&` in a shell, continues. A process of
`multiprocessing` or `ProcessPoolExecutor` continues until the worker ends.
"""

import re
import threading
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from postroom.connections.handlers.interrupts import cancel_django_statements
from postroom.consumer.scope import ContextScope
from postroom.process import programs
from postroom.process.frames import coroutine_frames, module_of, thread_frames
from postroom.process.handler_work import work_of

_FRAMES = 3
_PLUMBING = re.compile(r"(postroom|asyncio|concurrent|contextlib|threading)\b")


class HandlerEnded(BaseException):
    """Raised in the thread of a handler that has ignored a cancellation or its time limit."""


def threads_of(scope: ContextScope) -> set[int]:
    """Return the ids of the threads that are running the handler, or working for it."""
    threads = {thread.ident for thread in work_of(scope.await_check).threads.copy()}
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


def stop_threads(scope: ContextScope) -> None:
    """Make the handler's threads raise at their next step in Python, and kill its programs.

    That can leave any lock held, so arm the exit of the process first.
    """
    _interrupt_and_kill({*threads_of(scope)}, programs_of(scope))


def stop_untracked(pids: set[int]) -> None:
    """Like `stop_threads`, for untracked programs and the threads that have started them."""
    threads = threading.enumerate()
    starters = {thread.ident for thread in threads if pids & programs.of_thread(thread.native_id)}
    _interrupt_and_kill(starters, pids)


def _interrupt_and_kill(threads: set[int | None], pids: Iterable[int]) -> None:
    with suppress(ImportError, AttributeError):  # only CPython has it
        import ctypes  # noqa: PLC0415 - rarely needed

        error = ctypes.py_object(HandlerEnded)
        for thread in filter(None, threads - {threading.get_ident()}):
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), error)
            cancel_django_statements(thread)
    # Only now, or a thread would take the kill for the end of its program, and continue.
    programs.kill(pids)


def programs_of(scope: ContextScope) -> set[int]:
    """Return the handler's children, except those of `multiprocessing`, which others may use."""
    return programs.without_pools(work_of(scope.await_check).running_children())
