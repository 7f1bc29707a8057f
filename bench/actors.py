"""The processes of a run: `python -m bench.actors relay|consumer|drain DIRECTORY`."""

import asyncio
import signal
import sys
from pathlib import Path

from bench import stage
from bench.notes import Notes
from bench.shop import EFFECTS
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.connections import sqlite3_transactions
from postroom.connections.sqlite import SqliteConnection
from postroom.consumer import Consumer, Context
from postroom.events import Committed, Event
from postroom.relay import Relay
from postroom.stores.sqlite import SqliteStore


async def relay(directory: Path) -> None:
    """Relay until SIGTERM."""
    store, broker = SqliteStore(directory / "shop.db"), EmbeddedBroker(directory / "broker.db")
    await store.open()
    await broker.open()
    await Relay(store, broker).run(stop_on_sigterm())
    await broker.close()
    await store.close()


async def consume(directory: Path) -> None:
    """Consume until SIGTERM, and write down when each effect was committed."""
    path = directory / "billing.db"
    store, broker = SqliteStore(path), EmbeddedBroker(directory / "broker.db")
    await store.open()
    await broker.open()
    effects = Notes(directory / EFFECTS)

    def observe(event: Event) -> None:
        if isinstance(event, Committed):
            effects.add([event.message])

    consumer = Consumer(
        stage.GROUP,
        begin=sqlite3_transactions(path),
        store=store,
        observers=[observe],
    )

    @consumer.on(stage.OrderPlaced)
    def invoice(order: stage.OrderPlaced, context: Context[SqliteConnection]) -> None:
        context.connection.execute(
            "insert into invoice values (?, ?)", (order.number, str(order.amount))
        )

    await consumer.run(broker, stop_on_sigterm())
    await broker.close()
    await store.close()


async def drain(directory: Path, count: int) -> None:
    """Relay so many messages, then print the most memory that this process ever had, in MB."""
    await stage.relayed(directory / "outbox.db", count)
    print(peak_megabytes())


def peak_megabytes(pid: int | str = "self") -> float:
    """Return the peak of a process's resident memory."""
    # Not getrusage: its peak begins with that of the parent at the moment of the fork.
    for line in Path(f"/proc/{pid}/status").read_text("utf-8").splitlines():
        if line.startswith("VmHWM:"):
            return int(line.split()[1]) * 1024 / 1_000_000
    raise RuntimeError("the peak of memory is read from /proc, which only Linux has")


def stop_on_sigterm() -> asyncio.Event:
    """Return what SIGTERM sets."""
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    return stop


def main(part: str, directory: str, *more: str) -> None:
    """Play one part."""
    place = Path(directory)
    match part:
        case "relay":
            asyncio.run(relay(place))
        case "consumer":
            asyncio.run(consume(place))
        case _:
            asyncio.run(drain(place, *map(int, more)))


if __name__ == "__main__":
    main(*sys.argv[1:])
