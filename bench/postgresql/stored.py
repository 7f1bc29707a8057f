"""The rate of a consumer's other keys while one failing message holds many of its key back."""

import asyncio
import time
from collections.abc import Iterator
from typing import Any

from bench import stage
from bench.held import ROUTE, STUCK
from bench.postgresql import shops
from bench.postgresql.deliveries import Handing
from bench.postgresql.ground import Ground, prepared
from bench.postgresql.held import stuck
from bench.postgresql.inbox import transactions
from bench.postgresql.running import PATIENCE, opened
from bench.postgresql.scale import Scale
from bench.report import Result, compared
from postroom import AsyncContext, Consumer
from postroom.codecs import encode
from postroom.events import Committed, Event
from postroom.store import inbox_route

_INBOX = inbox_route(stage.GROUP)
_CONCURRENCY = 8


def measure(ground: Ground, scale: Scale) -> Iterator[Result]:
    """Consume the same messages of other keys, in turn beside the stuck key and without it."""
    with prepared(ground.url, "free", ground.directory) as free:
        for place in (ground, free):
            asyncio.run(place.sql(*shops.TABLES))
        asyncio.run(stuck(ground, scale.kept, route=_INBOX))
        first = scale.kept + 1
        for name, delivered in (("delivered", True), ("worked off", False)):
            pairs = []
            for number in range(scale.kept_rounds + 1):
                count = range(first, first := first + scale.handled)
                rates = {
                    place.schema: asyncio.run(_rate(place, count, delivered=delivered))
                    for place in ((ground, free) if number % 2 else (free, ground))
                }
                pairs.append((rates[ground.schema], rates[free.schema]))
            yield compared(
                f"other keys {name} beside {scale.kept:,} held in the inbox{scale.suffix}",
                pairs[1:],
                unit="messages/s",
                goal=0.9,
                bound="at least",
            )
    held = asyncio.run(ground.value("select count(*) from postroom_outbox where state = 'held'"))
    assert held == scale.kept


async def _rate(ground: Ground, numbers: range, *, delivered: bool) -> float:
    """Return how many messages a second take effect: delivered ones, or such as are stored."""
    effects = _Effects(len(numbers))
    broker = None
    if delivered:
        broker = Handing([encode(stage.order(n), topic=stage.topic()) for n in numbers])
    else:
        await ground.add(len(numbers), numbers.start, route=_INBOX)
    await ground.settled_down()
    async with (
        transactions(ground, _CONCURRENCY + 1) as begin,
        opened(ground.store()) as store,
        asyncio.timeout(3 * PATIENCE),
    ):
        consumer = Consumer(
            stage.GROUP,
            begin=begin,
            store=store,
            retry=ROUTE.retry,
            concurrency=_CONCURRENCY,
            observers=[effects.observe],
        )
        consumer.on(stage.OrderPlaced)(_take)
        await consumer.run(broker, effects.all)
    return effects.rate


async def _take(_order: stage.OrderPlaced, context: AsyncContext[Any]) -> None:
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
