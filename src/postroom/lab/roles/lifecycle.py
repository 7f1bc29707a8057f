"""Start-up and shutdown helpers shared by the lab's child processes."""

import asyncio
import signal
import sys
from collections.abc import Iterator
from datetime import timedelta

from postroom.broker import Broker
from postroom.errors import StoreUnavailable
from postroom.lab.roles.config import ProcessConfig
from postroom.policies.retry import Backoff
from postroom.store import Store

PROBE = Backoff(initial=timedelta(milliseconds=100), maximum=timedelta(seconds=0.5))
"""Backoff for probing an unavailable broker or database; short, to keep scenarios fast."""
_PAUSE = 0.1
_SLOW_STOP = 20.0


def make_broker(config: ProcessConfig) -> Broker:
    """Return the shop's broker, not opened."""
    return config.env.broker.client(max_message_bytes=config.max_message_bytes)


async def open_store(store: Store, stop: asyncio.Event) -> bool:
    """Open the store, retrying while it is unavailable; return False if `stop` is set first."""
    while not stop.is_set():
        try:
            await store.open()
        except StoreUnavailable:
            await asyncio.sleep(_PAUSE)
        else:
            return True
    return False


def stop_on_sigterm() -> asyncio.Event:
    """Return an event of the running loop that SIGTERM sets."""
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()

    def on_sigterm() -> None:
        stop.set()
        loop.call_later(_SLOW_STOP, _report_tasks)

    loop.add_signal_handler(signal.SIGTERM, on_sigterm)
    return stop


def _report_tasks() -> None:
    """Write one line with what each task awaits, which the lab shows if the process never exits."""
    waits = {" > ".join(_awaited_by(task.get_coro())) for task in asyncio.all_tasks()}
    sys.stderr.write(f"still stopping: {'; '.join(sorted(waits))}\n")


def _awaited_by(coroutine: object) -> Iterator[str]:
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield f"{frame.f_code.co_qualname}:{frame.f_lineno}"
        coroutine = getattr(coroutine, "cr_await", None)
