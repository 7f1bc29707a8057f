"""The processes of a run: `python -m bench.brokers.actors PART COURSE BROKER NAME DATABASE ...`."""

import asyncio
import sys
from pathlib import Path

import asyncpg

from bench import stage
from bench.actors import stop_on_sigterm
from bench.brokers.latency import CONFIRMED, CONSUMER, HANDLING, PUBLISHING, READ, RELAY
from bench.brokers.partitions import HANDLER_SECONDS, PARTITIONS, SLOW_CONSUMER
from bench.brokers.suite import COURSES
from bench.notes import Notes
from bench.postgresql.ground import Ground
from bench.postgresql.running import opened
from bench.shop import EFFECTS
from postroom import AsyncContext, Consumer, Message, events
from postroom.broker import Broker
from postroom.connections import asyncpg_transactions
from postroom.relay import Relay


class Noting:
    """An observer that writes down when a message has come how far."""

    def __init__(self, directory: Path) -> None:
        """Write to files there."""
        self._read, self._publishing, self._confirmed, self._handling, self._effects = (
            Notes(directory / name) for name in (READ, PUBLISHING, CONFIRMED, HANDLING, EFFECTS)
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


async def relay(ground: Ground, broker: Broker) -> None:
    """Relay until SIGTERM."""
    async with opened(ground.store()) as store:
        await Relay(store, broker, observers=[Noting(ground.directory)]).run(stop_on_sigterm())


async def consume(ground: Ground, broker: Broker) -> None:
    """Write an invoice for each order until SIGTERM."""
    settings = {"search_path": ground.schema}
    async with (
        opened(ground.store()) as store,
        asyncpg.create_pool(ground.url, server_settings=settings) as pool,
    ):
        consumer = Consumer(
            stage.GROUP,
            begin=asyncpg_transactions(pool),
            store=store,
            observers=[Noting(ground.directory)],
        )

        @consumer.on(stage.OrderPlaced)
        async def invoice(
            order: stage.OrderPlaced, context: AsyncContext[asyncpg.Connection]
        ) -> None:
            await context.connection.execute(
                "insert into invoices values ($1, $2)", order.number, str(order.amount)
            )

        await consumer.run(broker, stop_on_sigterm())


async def consume_slowly(ground: Ground, broker: Broker) -> None:
    """Wait, then write a row, for each message until SIGTERM."""
    settings = {"search_path": ground.schema}
    async with (
        opened(ground.store()) as store,
        asyncpg.create_pool(ground.url, server_settings=settings) as pool,
    ):
        consumer = Consumer(stage.GROUP, begin=asyncpg_transactions(pool), store=store)

        @consumer.on(stage.topic())
        async def handle(message: Message, context: AsyncContext[asyncpg.Connection]) -> None:
            await asyncio.sleep(HANDLER_SECONDS)
            await context.connection.execute("insert into effects values ($1)", message.id)

        await consumer.run(broker, stop_on_sigterm())


async def _play(part: str, ground: Ground, broker: Broker) -> None:
    await broker.open()
    try:
        await {RELAY: relay, CONSUMER: consume, SLOW_CONSUMER: consume_slowly}[part](ground, broker)
    finally:
        await broker.close()


def main(part: str, title: str, url: str, name: str, *where: str) -> None:
    """Play one part."""
    course = next(course for course in COURSES.values() if course.title == title)
    database, schema, directory = where
    ground = Ground(database, schema, Path(directory))
    options = {"partitions": PARTITIONS} if part == SLOW_CONSUMER else {}
    asyncio.run(_play(part, ground, course.broker(url, name, **options)))


if __name__ == "__main__":
    main(*sys.argv[1:])
