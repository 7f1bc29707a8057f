"""End this process so that a new one takes its place; nothing else stops a thread that hangs.

After the 15 minutes for other handlers, they get `grace`, or 30 seconds if that is not set. The
process then ends, even if a thread or an `atexit` function hangs. If an interrupted thread has left
a lock held, so that the event loop or logging is blocked for seven seconds, the process ends at
once, and its other handlers run again as after a crash.

A process whose successor cannot start beside it keeps working while other long handlers finish.
That is so without a supervisor, where `/live` then fails before the exit, and if the
application would be refused several workers.
"""

import _thread
import asyncio
import logging
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial

from postroom._internal.logs import get_logger

EXIT_CODE = 75
"""`EX_TEMPFAIL` of sysexits.h."""
SHUTDOWN = 20.0
"""Seconds beyond `grace` in which a process must stop its relay and exit."""
_DEFAULT_GRACE = timedelta(seconds=30)
"""Applies if `grace` is not set, because the handler that hangs would never finish."""
_EXIT_TIMEOUT = 5.0
"""Seconds for closing connections, joining threads and `atexit`, once the work has stopped."""
_FLUSH_TIMEOUT = 1.0
_FROZEN = 7
"""Seconds without a sign of life after which a process with an interrupted thread exits."""
_LOG = get_logger("postroom")

Announce = Callable[[float | None], object]
"""Takes the seconds within which the process exits, or None if it has no deadline."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Owner:
    """The command or `serve` call that may end this process."""

    stop: Callable[[], object]
    grace: timedelta | None
    announce: Announce | None
    has_standby: Callable[[], bool]
    ends_by_itself: bool


@dataclass(slots=True)
class _State:
    lock: threading.RLock = field(default_factory=threading.RLock)
    owner: _Owner | None = None
    reason: str | None = None
    is_urgent: bool = False
    is_signalled: bool = False
    is_armed: bool = False
    kill_children: Callable[[], None] | None = None
    is_blocked: Callable[[], bool] | None = None
    silent_seconds: int = 0
    """Counted, because the time also passes while the whole process is suspended."""


_state = _State()


def request_replacement(reason: str, *, urgent: bool = True) -> bool:
    """Make this process take no new work and exit; call it from any thread.

    Running handlers get `grace`. Without `urgent` they may finish, unless a stop signal follows.
    Returns False if the process belongs to another program, such as a web server: it then keeps
    running, and only its liveness fails.
    """
    state = _state
    with state.lock:
        owner = state.owner
        is_new = state.reason is None or (urgent and not state.is_urgent)
        if not is_new or (state.is_signalled and not urgent):
            return owner is not None
        if owner is not None:
            _begin_exit(owner, urgent=urgent)
        state.reason = reason
        state.is_urgent = urgent
        if owner is not None:
            owner.stop()
    if owner is None:
        _LOG.error("restart this process: %s", reason)
    else:
        _LOG.log(logging.WARNING if urgent else logging.INFO, "replacing this process: %s", reason)
    return owner is not None


def owns_process() -> bool:
    """Return whether this is a worker process, and not another program with a consumer in it."""
    return _state.owner is not None


def has_standby() -> bool:
    """Return whether a new process would start at once, so that this one can take its time."""
    owner = _state.owner
    return owner is not None and owner.has_standby()


def ends_by_itself() -> bool:
    """Return whether the process exits when its work is done, and none takes its place."""
    return _state.owner is not None and _state.owner.ends_by_itself


def replacement_reason() -> str | None:
    """Return why this process must be replaced; None if that was not requested."""
    return _state.reason


def effective_grace(grace: timedelta | None) -> timedelta | None:
    """Return how long handlers may continue after a stop; None while there is no limit."""
    state = _state
    if state.owner is None or state.reason is None:
        return grace
    if state.is_urgent:
        return _urgent_grace(grace)
    return grace if state.is_signalled else None


def note_stop_signal() -> None:
    """Apply `grace` from now on, also if the process was already stopping without a limit."""
    _state.is_signalled = _state.owner is not None


@contextmanager
def replaceable(
    stop: asyncio.Event,
    notify: Callable[[], object],
    grace: timedelta | None,
    announce: Announce | None = None,
    *,
    has_standby: Callable[[], bool] = bool,
    ends_by_itself: bool = False,
) -> Iterator[None]:
    """Call `notify` and set `stop` on a request; the block then ends with SystemExit.

    `announce` is called in the requesting thread, so it also works while the loop is blocked.
    """
    loop = asyncio.get_running_loop()

    def stop_on_loop() -> None:
        if not stop.is_set():
            try:
                notify()
            finally:
                stop.set()

    state = _state
    owner = _Owner(
        stop=partial(loop.call_soon_threadsafe, stop_on_loop),
        grace=grace,
        announce=announce,
        has_standby=has_standby,
        ends_by_itself=ends_by_itself,
    )
    with state.lock:
        state.owner = owner
        if state.reason is not None:
            _begin_exit(owner, urgent=state.is_urgent)
            owner.stop()
    try:
        yield
    finally:
        with state.lock:
            state.owner = None
            state.is_signalled = False
            is_requested = state.reason is not None
        if is_requested:
            _exit_after(_EXIT_TIMEOUT)
        elif state.is_blocked is not None:
            _exit_after(_EXIT_TIMEOUT, 0, state.is_blocked)
    if is_requested:
        raise SystemExit(EXIT_CODE)


def arm_exit(reason: str, patience: float, kill_children: Callable[[], None]) -> None:
    """Make a worker exit if it freezes, and stop after `patience` seconds at the latest.

    The thread that does so needs no lock, no log and no event loop.
    """
    state = _state
    owner = state.owner
    if owner is None or state.is_armed:
        return
    state.is_armed, state.kill_children = True, kill_children

    def watch() -> None:
        while state.silent_seconds < _FROZEN:
            time.sleep(1)
            state.silent_seconds += 1
        if owner.announce is not None:
            owner.announce(_EXIT_TIMEOUT)
        _exit(EXIT_CODE, f"postroom: replacing this process, which has frozen: {reason}\n")

    threading.Thread(target=watch, name="postroom-exit", daemon=True).start()
    asyncio.get_running_loop().call_later(patience, request_replacement, reason)


def postpone_armed_exit() -> None:
    """Note that the event loop runs; this blocks instead if no thread can log any more."""
    if not _state.is_armed:
        return
    # Given a name, `getLogger` takes the lock of the module.
    loggers = get_logger(__name__).manager.loggerDict.copy()
    for logger in (logging.root, *loggers.values()):
        for handler in getattr(logger, "handlers", ()):
            handler.acquire()
            handler.release()
    _state.silent_seconds = 0


def exit_if_blocked(is_blocked: Callable[[], bool], kill_children: Callable[[], None]) -> None:
    """Bound the exit of a process that has stopped: a pool's shutdown waits for its jobs."""
    _state.is_blocked, _state.kill_children = is_blocked, kill_children
    _exit_after(SHUTDOWN, 0 if _state.reason is None else EXIT_CODE, is_blocked)


def _urgent_grace(grace: timedelta | None) -> timedelta:
    return _DEFAULT_GRACE if grace is None else grace


def _begin_exit(owner: _Owner, *, urgent: bool) -> None:
    timeout = None
    if urgent:
        timeout = _urgent_grace(owner.grace).total_seconds() + SHUTDOWN
        _exit_after(timeout)
    if owner.announce is not None:
        owner.announce(timeout)


def _exit_after(
    seconds: float, code: int = EXIT_CODE, is_needed: Callable[[], bool] = lambda: True
) -> None:
    """Exit then, whatever the event loop, other threads and `atexit` functions wait for."""

    def watch() -> None:
        time.sleep(seconds)
        if is_needed():
            _exit(code)

    threading.Thread(target=watch, name="postroom-exit", daemon=True).start()


def _exit(code: int, last_line: str = "") -> None:
    # In other threads, because a stream may be locked or full; `threading` has locks too.
    with suppress(RuntimeError):  # Python starts no thread during its shutdown
        _thread.start_new_thread(_flush, (last_line,))
        if _state.kill_children is not None:
            _thread.start_new_thread(_keep_killing, (_state.kill_children,))
        time.sleep(_FLUSH_TIMEOUT)
    os._exit(code)


def _keep_killing(kill_children: Callable[[], None]) -> None:
    """Repeat it until the exit, because a handler's own thread may start another program."""
    while True:
        with suppress(Exception):
            kill_children()
        time.sleep(0.05)


def _flush(last_line: str) -> None:
    with suppress(OSError):
        os.write(2, last_line.encode(errors="replace"))
    for stream in (sys.stdout, sys.stderr):
        with suppress(AttributeError, OSError, ValueError):  # missing or closed
            stream.flush()


def _reset() -> None:
    global _state  # noqa: PLW0603 - a forked child has neither the loop nor the thread that hangs
    _state = _State()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset)
