"""Read the stacks of threads and tasks, and free what a failed call held."""

import asyncio
import gc
import sys
from contextlib import suppress
from traceback import walk_stack, walk_tb
from types import FrameType

from postroom._internal.sensitive_errors import linked_errors


def coroutine_frames(task: object) -> list[FrameType]:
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


def thread_frames(thread: int) -> list[FrameType]:
    """Return the frames of a thread, the innermost first."""
    innermost = sys._current_frames().get(thread)  # noqa: SLF001 - documented
    return [frame for frame, _ in walk_stack(innermost)] if innermost else []


def module_of(frame: FrameType) -> str:
    """Return the name of the module whose code the frame runs."""
    return str(frame.f_globals.get("__name__", ""))


def clear_locals(error: BaseException) -> None:
    """Drop the variables of the finished frames behind an error and its causes.

    An error that a frame has stored forms a cycle with that frame, and so keeps all its variables.
    The tracebacks can still be printed afterwards.
    """
    frames: set[FrameType] = set()
    for current in linked_errors(error):
        for traced, _line in walk_tb(current.__traceback__):
            frame: FrameType | None = traced
            while frame is not None and frame not in frames:
                frames.add(frame)
                frame = frame.f_back
    for frame in frames:
        with suppress(RuntimeError):  # it is running or suspended
            frame.clear()
