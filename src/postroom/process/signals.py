"""Shut down gracefully on SIGTERM or Ctrl-C."""

import asyncio
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from weakref import WeakSet

from postroom.process.replacement import note_stop_signal

_DUPLICATE_WINDOW = 1.0
"""Seconds within which a second signal counts as a duplicate of the first."""
_STOPPING = [kind for kind in signal.Signals if kind.name in {"SIGTERM", "SIGINT", "SIGBREAK"}]
"""SIGBREAK is Windows' Ctrl-Break, with which one program stops another there."""
_Handler = Callable[[int, FrameType | None], object]
_own_handlers = WeakSet[_Handler]()
_forking = threading.local()


def install(kind: signal.Signals, handler: _Handler) -> _Handler | int | None:
    """Like `signal.signal`, but a forked child gets Python's default action back."""
    _own_handlers.add(handler)
    return signal.signal(kind, handler)


def deliver(number: int) -> None:
    """Raise a signal in this process."""
    if sys.platform == "win32" and signal.getsignal(number) is signal.SIG_DFL:
        os._exit(128 + number)  # the default action exits with 3, which means something else here
    signal.raise_signal(number)


@contextmanager
def stopped_by_signals(
    stop: asyncio.Event,
    notify: Callable[[signal.Signals], object] = lambda _kind: None,
    *,
    kill_on_repeat: bool = False,
) -> Iterator[None]:
    """Set `stop` on SIGTERM or Ctrl-C; a later second signal has its usual effect.

    Two signals within a second count as one, because `timeout` signals both the process and its
    group. After a signal, the handlers stay installed beyond the block, since the program may take
    a while to exit. With `kill_on_repeat`, a second signal kills the process immediately; the
    usual `KeyboardInterrupt` would wait for handler threads.
    """
    loop = asyncio.get_running_loop()
    first: list[float] = []

    def on_signal(number: int, _: FrameType | None) -> None:
        if not first:
            first.append(time.monotonic())
            note_stop_signal()  # here, because the event loop may be blocked
            loop.call_soon_threadsafe(_request_stop, stop, notify, signal.Signals(number))
        elif time.monotonic() - first[0] > _DUPLICATE_WINDOW:
            earlier = signal.SIG_DFL if kill_on_repeat else before[signal.Signals(number)]
            signal.signal(number, earlier)
            deliver(number)

    before = {kind: install(kind, on_signal) for kind in _STOPPING}
    try:
        yield
    finally:
        if not first:
            for kind, earlier in before.items():
                signal.signal(kind, earlier)


def _request_stop(
    stop: asyncio.Event, notify: Callable[[signal.Signals], object], kind: signal.Signals
) -> None:
    if not stop.is_set():
        try:
            notify(kind)
        finally:
            stop.set()


def _handled_signals() -> set[signal.Signals]:
    handlers = list(_own_handlers)
    kinds = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
    return {kind for kind in kinds if signal.getsignal(kind) in handlers}


def _block_before_fork() -> None:
    """Python drops a signal that reaches a child before its fork hooks have run."""
    kinds = _handled_signals()
    _forking.blocked = kinds - signal.pthread_sigmask(signal.SIG_BLOCK, kinds)


def _unblock_after_fork() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, vars(_forking).pop("blocked", ()))


def _reset_in_child() -> None:
    """No loop serves the handlers here, so the child would ignore `Process.terminate`."""
    for kind in _handled_signals():
        signal.signal(kind, signal.default_int_handler if kind == signal.SIGINT else signal.SIG_DFL)
        signal.set_wakeup_fd(-1)  # it would pass the child's signals to the parent's loop
    _unblock_after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_block_before_fork,
        after_in_parent=_unblock_after_fork,
        after_in_child=_reset_in_child,
    )
