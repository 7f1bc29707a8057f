"""Child processes of the store benchmarks: `python -m bench.child ROLE ADDRESS [ARGUMENT]`."""

import asyncio
import json
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

from bench import fixtures
from bench.database import Database, opened, relay_rate
from bench.end_to_end import EFFECTS
from bench.fake_brokers import RecordingBroker
from bench.processes import peak_megabytes, stop_on_sigterm
from bench.timestamps import TimestampLog
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.connections import sqlite3_transactions
from postroom.connections.sqlite import SqliteConnection
from postroom.consumer import Consumer, Context
from postroom.events import Committed, Event
from postroom.relay import Relay
from postroom.stores.sqlite import SqliteStore


async def relay_embedded(database: Database) -> None:
    """Relay to the embedded broker until SIGTERM."""
    store, broker = database.store(), EmbeddedBroker(database.directory / "broker.db")
    await store.open()
    await broker.open()
    await Relay(store, broker).run(stop_on_sigterm())
    await broker.close()
    await store.close()


async def consume_embedded(directory: Path) -> None:
    """Consume until SIGTERM, and write down when each effect was committed."""
    path = directory / "billing.db"
    store, broker = SqliteStore(path), EmbeddedBroker(directory / "broker.db")
    await store.open()
    await broker.open()
    effects = TimestampLog(directory / EFFECTS)

    def observe(event: Event) -> None:
        if isinstance(event, Committed):
            effects.add([event.message])

    consumer = Consumer(
        fixtures.GROUP,
        begin=sqlite3_transactions(path),
        store=store,
        observers=[observe],
    )

    @consumer.on(fixtures.OrderPlaced)
    def invoice(order: fixtures.OrderPlaced, context: Context[SqliteConnection]) -> None:
        context.connection.execute(
            "insert into invoice values (?, ?)", (order.number, str(order.amount))
        )

    await consumer.run(broker, stop_on_sigterm())
    await broker.close()
    await store.close()


async def relay(database: Database, path: Path) -> None:
    """Relay until SIGTERM; record what was published."""
    async with opened(database.store()) as store:
        await Relay(store, RecordingBroker(path)).run(stop_on_sigterm())


async def drain(database: Database, count: int) -> None:
    """Relay so many messages, then print the most memory that this process ever had, in MB."""
    await relay_rate(database, count)
    print(peak_megabytes())


def _database(store: str, location: str, schema: str = "") -> Any:
    """Import only this store's client, so that the others do not count as the relay's memory."""
    module = import_module(f"bench.{store}.database")
    if store == "sqlite":
        return module.SqliteDatabase(Path(location))
    database_class = module.MysqlDatabase if store == "mysql" else module.PostgresqlDatabase
    return database_class(location, schema, Path())


def main(role: str, address: str, argument: str = "") -> None:
    """Run one role."""
    database = _database(*json.loads(address))
    match role:
        case "relay":
            asyncio.run(relay(database, Path(argument)))
        case "drain":
            asyncio.run(drain(database, int(argument)))
        case "embedded-relay":
            asyncio.run(relay_embedded(database))
        case "embedded-consumer":
            asyncio.run(consume_embedded(database.directory))
        case "sleep":
            from bench.postgresql.sleeper import sleep  # noqa: PLC0415 - see _database

            Path(argument).write_text(str(asyncio.run(sleep(database))))
        case _:
            sys.exit(f"unknown role {role!r}")


if __name__ == "__main__":
    main(*sys.argv[1:])
