"""Child processes of the broker benchmarks: a relay and two kinds of consumer."""

import asyncio
import sys
from pathlib import Path

import asyncpg

from bench import fixtures
from bench.brokers.latency import CONFIRMED, CONSUMER, HANDLING, PUBLISHING, READ, RELAY
from bench.brokers.partitions import HANDLER_SECONDS, PARTITIONS, SLOW_CONSUMER
from bench.brokers.suite import BENCHMARKS
from bench.database import opened
from bench.end_to_end import EFFECTS
from bench.postgresql.database import PostgresqlDatabase
from bench.processes import stop_on_sigterm
from bench.timestamps import TimestampLog
from postroom import AsyncContext, Consumer, Message, events
from postroom.broker import Broker
from postroom.connections import asyncpg_transactions
from postroom.relay import Relay


class TimestampObserver:
    """An observer that writes down when a message has come how far."""

    def __init__(self, directory: Path) -> None:
        """Write to files there."""
        self._read, self._publishing, self._confirmed, self._handling, self._effects = (
            TimestampLog(directory / name)
            for name in (READ, PUBLISHING, CONFIRMED, HANDLING, EFFECTS)
        )

    def __call__(self, event: events.Event) -> None:
        """Look at what relay and consumer tell."""
        match event:
            case events.Read(entries=entries):
                self._read.add(entry.message for entry in entries)
            case events.Publishing(entries=entries):
                self._publishing.add(entry.message for entry in entries)
            case events.Published(entries=entries):
                self._confirmed.add(entry.message for entry in entries)
            case events.Handling(message=message):
                self._handling.add([message])
            case events.Committed(message=message):
                self._effects.add([message])
            case _:
                pass


async def relay(database: PostgresqlDatabase, broker: Broker) -> None:
    """Relay until SIGTERM."""
    async with opened(database.store()) as store:
        await Relay(store, broker, observers=[TimestampObserver(database.directory)]).run(
            stop_on_sigterm()
        )


async def consume(database: PostgresqlDatabase, broker: Broker) -> None:
    """Write an invoice for each order until SIGTERM."""
    settings = {"search_path": database.schema}
    async with (
        opened(database.store()) as store,
        asyncpg.create_pool(database.url, server_settings=settings) as pool,
    ):
        consumer = Consumer(
            fixtures.GROUP,
            begin=asyncpg_transactions(pool),
            store=store,
            observers=[TimestampObserver(database.directory)],
        )

        @consumer.on(fixtures.OrderPlaced)
        async def invoice(
            order: fixtures.OrderPlaced, context: AsyncContext[asyncpg.Connection]
        ) -> None:
            await context.connection.execute(
                "insert into invoices values ($1, $2)", order.number, str(order.amount)
            )

        await consumer.run(broker, stop_on_sigterm())


async def consume_slowly(database: PostgresqlDatabase, broker: Broker) -> None:
    """Wait, then write a row, for each message until SIGTERM."""
    settings = {"search_path": database.schema}
    async with (
        opened(database.store()) as store,
        asyncpg.create_pool(database.url, server_settings=settings) as pool,
    ):
        consumer = Consumer(fixtures.GROUP, begin=asyncpg_transactions(pool), store=store)

        @consumer.on(fixtures.topic())
        async def handle(message: Message, context: AsyncContext[asyncpg.Connection]) -> None:
            await asyncio.sleep(HANDLER_SECONDS)
            await context.connection.execute("insert into effects values ($1)", message.id)

        await consumer.run(broker, stop_on_sigterm())


async def _run(role: str, database: PostgresqlDatabase, broker: Broker) -> None:
    await broker.open()
    try:
        await {RELAY: relay, CONSUMER: consume, SLOW_CONSUMER: consume_slowly}[role](
            database, broker
        )
    finally:
        await broker.close()


def main(role: str, title: str, url: str, name: str, *where: str) -> None:
    """Run one role."""
    benchmark = next(benchmark for benchmark in BENCHMARKS.values() if benchmark.title == title)
    database_url, schema, directory = where
    database = PostgresqlDatabase(database_url, schema, Path(directory))
    options = {"partitions": PARTITIONS} if role == SLOW_CONSUMER else {}
    asyncio.run(_run(role, database, benchmark.broker(url, name, **options)))


if __name__ == "__main__":
    main(*sys.argv[1:])
