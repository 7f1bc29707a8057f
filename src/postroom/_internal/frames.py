"""Free what a failed call held, without waiting for the cyclic garbage collector."""

import gc
from contextlib import suppress
from traceback import walk_tb
from types import FrameType

from postroom._internal.sensitive_errors import linked_errors


def clear_locals(error: BaseException) -> None:
    """Drop the variables of the finished frames behind an error and its causes.

    An error that a frame has stored forms a cycle with that frame, and so keeps all its variables.
    The tracebacks can still be printed afterwards.
    """
    frames: set[FrameType] = set()
    for current in linked_errors(error):
        for traced, _line in walk_tb(current.__traceback__):
            frame: FrameType | None = traced
            while frame is not None and frame not in frames and _is_finished(frame):
                frames.add(frame)
                frame = frame.f_back
    for frame in frames:
        with suppress(RuntimeError):
            frame.clear()
            # Before Python 3.13 a frame keeps a copy of its variables once they have been read, as
            # by an error tracker. This updates the copy.
            _ = frame.f_locals


def _is_finished(frame: FrameType) -> bool:
    """Before Python 3.13, `frame.clear` would close a coroutine or generator that is suspended.

    The collector tracks a frame object only once its function has returned.
    """
    return gc.is_tracked(frame)
