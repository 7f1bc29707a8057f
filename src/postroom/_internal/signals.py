"""Shut down gracefully on SIGTERM or Ctrl-C."""

import asyncio
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType

_DUPLICATE_WINDOW = 1.0
"""Seconds within which a second signal counts as a duplicate of the first."""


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
            loop.call_soon_threadsafe(_request_stop, stop, notify, signal.Signals(number))
        elif time.monotonic() - first[0] > _DUPLICATE_WINDOW:
            earlier = signal.SIG_DFL if kill_on_repeat else before[signal.Signals(number)]
            signal.signal(number, earlier)
            signal.raise_signal(number)

    before = {kind: signal.signal(kind, on_signal) for kind in (signal.SIGTERM, signal.SIGINT)}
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
