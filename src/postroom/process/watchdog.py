"""Report a blocked event loop, and enforce time limits where the loop cannot.

If C code holds the GIL until a time limit ends the process, the handlers' programs keep running.
"""

import asyncio
import faulthandler
import math
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple, Protocol
from weakref import WeakSet

from postroom._internal.clock import aligned
from postroom._internal.logs import get_logger
from postroom.process.replacement import postpone_armed_exit, request_replacement

_BLOCKED = 10
"""Seconds for which the loop or the interpreter must stand still."""
_HUNG = 600
"""Seconds after which a blocked loop ends its process, even without a time limit."""
_FRAMES = 5
_LOG = get_logger("postroom")


class Running(NamedTuple):
    """A handler that has been called."""

    description: str
    seconds_left: float
    """Until its time limit."""


class Watched(Protocol):
    """The attempts of one consumer."""

    def handlers(self) -> list[Running]:
        """Return its running handlers; it is called in the watchdog's thread."""
        ...


watched: WeakSet[Watched] = WeakSet()


def running_handlers() -> list[Running]:
    """Return those of all consumers in this process."""
    return [handler for consumer in watched for handler in consumer.handlers()]


class _Deadline:
    """Exits with a traceback, from a thread in C: a regular expression never releases the GIL."""

    def __init__(self) -> None:
        self.is_enabled = False
        self._at = math.inf
        self._lock = threading.Lock()

    def lower(self, seconds: float) -> None:
        """Make sure that the process ends if it stands still beyond a limit of this length."""
        if self.is_enabled and time.monotonic() + seconds < self._at:
            self.set(seconds)

    def set(self, seconds: float) -> None:
        with self._lock:
            was_set = math.isfinite(self._at)
            self._at = time.monotonic() + seconds if self.is_enabled else math.inf
            if math.isfinite(self._at):
                # By its descriptor, because `sys.stderr` may have none.
                faulthandler.dump_traceback_later(max(seconds, 0) + _BLOCKED, exit=True, file=2)
            elif was_set:
                faulthandler.cancel_dump_traceback_later()


deadline = _Deadline()


@contextmanager
def watching_loop() -> Iterator[None]:
    """Watch the running event loop from a thread, in a process that may be ended."""
    loop = asyncio.get_running_loop()
    loop_thread = threading.get_ident()
    done, answered = threading.Event(), threading.Event()

    def watch() -> None:
        silent = 0  # counted, because the time also passes while the whole process is frozen
        while not done.wait(1 if silent else aligned(1)):
            silent = 0 if answered.is_set() else silent + 1
            answered.clear()
            with suppress(RuntimeError):  # the loop has closed, or a consumer has just started
                if not silent:
                    loop.call_soon_threadsafe(answered.set)
                    postpone_armed_exit()
                running = running_handlers()
                first = min(running, key=lambda handler: handler.seconds_left, default=None)
                deadline.set(math.inf if first is None else first.seconds_left)
                if silent == _BLOCKED:
                    _report(running, loop_thread)
                if silent >= _BLOCKED and first is not None and first.seconds_left < 0:
                    problem = "has passed its time limit, and the event loop is blocked"
                    request_replacement(f"{first.description} {problem}")
                elif silent >= _HUNG and running:
                    request_replacement(f"a handler has blocked the event loop for {_HUNG} s")

    answered.set()
    deadline.is_enabled = True
    threading.Thread(target=watch, name="postroom-watchdog", daemon=True).start()
    try:
        yield
    finally:
        done.set()
        deadline.is_enabled = False
        deadline.set(math.inf)


def _report(running: list[Running], loop_thread: int) -> None:
    frame = sys._current_frames().get(loop_thread)  # noqa: SLF001 - documented
    _LOG.error(
        "the event loop has been blocked for %d s, so this process does no other work and sends no "
        "heartbeat; make the blocking function a plain `def`, or set `time_limit` on it. "
        "Running: %s. Blocked at:\n%s",
        _BLOCKED,
        "; ".join(handler.description for handler in running) or "no handler",
        "".join(traceback.format_stack(frame, _FRAMES)).rstrip(),
    )
