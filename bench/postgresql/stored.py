"""The rate of a consumer's other keys while one failing message holds many of its key back."""

import asyncio
import time
from collections.abc import Iterator
from typing import Any

from bench import fixtures
from bench.database import opened
from bench.fake_brokers import STUCK
from bench.held import ROUTE, add_held_key
from bench.postgresql import clients
from bench.postgresql.database import PostgresqlDatabase, prepared
from bench.postgresql.deliveries import PreloadedBroker
from bench.postgresql.inbox import transactions
from bench.processes import TIMEOUT
from bench.report import Result, compared
from bench.scale import Scale
from postroom import AsyncContext, Consumer
from postroom.codecs import encode
from postroom.events import Committed, Event
from postroom.store import inbox_route

_INBOX = inbox_route(fixtures.GROUP)
_CONCURRENCY = 8


def measure(database: PostgresqlDatabase, scale: Scale) -> Iterator[Result]:
    """Consume the same messages of other keys, in turn beside the stuck key and without it."""
    with prepared(database.url, "free", database.directory) as free:
        for place in (database, free):
            asyncio.run(place.sql(*clients.TABLES))
        asyncio.run(add_held_key(database, scale.kept, route=_INBOX))
        first = scale.kept + 1
        for name, delivered in (("delivered", True), ("worked off", False)):
            pairs = []
            for number in range(scale.kept_rounds + 1):
                count = range(first, first := first + scale.handled)
                rates = {
                    place.schema: asyncio.run(_rate(place, count, delivered=delivered))
                    for place in ((database, free) if number % 2 else (free, database))
                }
                pairs.append((rates[database.schema], rates[free.schema]))
            yield compared(
                f"other keys {name} beside {scale.kept:,} held in the inbox{scale.suffix}",
                pairs[1:],
                unit="messages/s",
                goal=0.9,
                bound="at least",
            )
    held = asyncio.run(database.value("select count(*) from postroom_outbox where state = 'held'"))
    assert held == scale.kept


async def _rate(database: PostgresqlDatabase, numbers: range, *, delivered: bool) -> float:
    """Return how many messages a second take effect: delivered ones, or such as are stored."""
    effects = _Effects(len(numbers))
    broker = None
    if delivered:
        broker = PreloadedBroker(
            [encode(fixtures.order(n), topic=fixtures.topic()) for n in numbers]
        )
    else:
        await database.add(len(numbers), numbers.start, route=_INBOX)
    await database.flush()
    async with (
        transactions(database, _CONCURRENCY + 1) as begin,
        opened(database.store()) as store,
        asyncio.timeout(3 * TIMEOUT),
    ):
        consumer = Consumer(
            fixtures.GROUP,
            begin=begin,
            store=store,
            retry=ROUTE.retry,
            concurrency=_CONCURRENCY,
            observers=[effects.observe],
        )
        consumer.on(fixtures.OrderPlaced)(_take)
        await consumer.run(broker, effects.all)
    return effects.rate


async def _take(_order: fixtures.OrderPlaced, context: AsyncContext[Any]) -> None:
    message = context.message
    if message.key == STUCK:
        raise RuntimeError("stuck")
    await context.connection.execute("insert into lines values ($1, 1, 1)", message.version)


class _Effects:
    """Knows how long it took from the first effect to the last."""

    def __init__(self, wanted: int) -> None:
        self._wanted = self._left = wanted
        self._began = self._ended = 0.0
        self.all = asyncio.Event()

    @property
    def rate(self) -> float:
        return self._wanted / (self._ended - self._began)

    def observe(self, event: Event) -> None:
        if isinstance(event, Committed):
            self._began = self._began or time.perf_counter()
            self._left -= 1
            if not self._left:
                self._ended = time.perf_counter()
                self.all.set()
