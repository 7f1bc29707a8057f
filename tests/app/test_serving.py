"""Serving: a relay and consumers in one process, until a signal ends them."""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from textwrap import dedent

import pytest

from postroom import events
from postroom.app import Postroom, require_unique_names
from postroom.consumer import Consumer
from postroom.errors import SettingsError
from postroom.settings import Settings
from postroom.stores.memory import MemoryStore
from tests.support.application import Arrival, OrderPlaced, settings
from tests.support.waiting import until

__all__ = ["settings"]


@pytest.fixture
def own_signals() -> Iterator[None]:
    """Have the handlers of signals back when the test is over."""
    before = {kind: signal.getsignal(kind) for kind in (signal.SIGTERM, signal.SIGINT)}
    yield
    for kind, earlier in before.items():
        signal.signal(kind, earlier)


@pytest.mark.usefixtures("own_signals")
async def test_serve_ends_in_order_at_a_signal(settings: Settings) -> None:
    """Health is told first, while everything still runs."""
    stopped, started = Arrival(events.RelayStopped), Arrival(events.ConsumerStarted)
    told: list[tuple[type[events.Event], str]] = []
    ends = (events.Stopping, events.LanesGiven, events.ConsumerStopped, events.RelayStopped)

    def note(event: events.Event) -> None:
        if isinstance(event, ends):
            told.append((type(event), postroom.health.report().reasons[0]))

    postroom = Postroom(settings, observers=[stopped, started, note])
    assert isinstance(postroom.store, MemoryStore)
    consumer = Consumer("billing", begin=postroom.store.begin, store=postroom.store)
    consumer.on(OrderPlaced)(lambda _order, _context: None)

    async with postroom:
        serving = asyncio.ensure_future(postroom.serve(consumer))
        await started.wait()
        os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.wait_for(serving, 60)

    await stopped.wait()
    assert told[0][0] is events.Stopping
    assert told[-1][0] in (events.ConsumerStopped, events.RelayStopped)
    assert {reason for _, reason in told} == {"the process was told to stop"}


async def test_two_consumers_of_one_name_are_refused(settings: Settings) -> None:
    """Each would get only a part of the messages; at two brokers they are one that moves."""
    postroom = Postroom(settings)

    def made(name: str, broker: str = "default") -> Consumer:
        return Consumer(name, begin=MemoryStore().begin, store=postroom.store, broker=broker)

    with pytest.raises(SettingsError, match="two consumers are called 'billing'"):
        await postroom.serve(made("billing"), made("billing"))

    require_unique_names([made("billing"), made("billing", "new"), made("mail")])


async def test_serve_gives_the_signals_back_where_none_came(settings: Settings) -> None:
    before = signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)

    async with Postroom(settings) as postroom:
        serving = asyncio.create_task(postroom.serve())
        await until(lambda: signal.getsignal(signal.SIGTERM) is not before[0])
        serving.cancel()
        await asyncio.gather(serving, return_exceptions=True)

    assert (signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)) == before


SERVING = dedent("""
    import asyncio, signal, sys
    from postroom.process import signals
    from postroom import events
    from postroom.app import Postroom
    from postroom.settings import Settings

    signals._DUPLICATE_WINDOW = float(sys.argv[1])

    def interrupt(event: events.Event) -> None:
        if isinstance(event, events.RelayStarted):
            signal.raise_signal(signal.SIGINT)

    async def main() -> None:
        settings = Settings(store="memory:", broker="memory:")
        async with Postroom(settings, observers=[interrupt]) as postroom:
            await postroom.serve()
            signal.raise_signal(signal.SIGINT)

    asyncio.run(main())
    signal.raise_signal(signal.SIGINT)
    print("ended")
""")


@pytest.mark.soak
@pytest.mark.parametrize(("wish", "code", "said"), [(1000, 0, "ended\n"), (0, -2, "")])
def test_serve_takes_two_signals_at_once_for_one(wish: int, code: int, said: str) -> None:
    """Also where it has returned by then; a later one has its usual effect."""
    process = subprocess.run(
        [sys.executable, "-c", SERVING, str(wish)],
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )

    assert (process.returncode, process.stdout) == (code, said), process.stderr
    assert ("KeyboardInterrupt" in process.stderr) is bool(code)
