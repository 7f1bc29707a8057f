"""Start-up and shutdown helpers shared by the lab's child processes."""

import asyncio
import signal
from datetime import timedelta

from postroom.broker import Broker
from postroom.errors import StoreUnavailable
from postroom.lab.roles.config import ProcessConfig
from postroom.retry import Backoff
from postroom.store import Store

PROBE = Backoff(initial=timedelta(milliseconds=100), maximum=timedelta(seconds=0.5))
"""Backoff for probing an unavailable broker or database; short, to keep scenarios fast."""
_PAUSE = 0.1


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
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    return stop
