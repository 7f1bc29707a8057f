"""Work on each of many outboxes, and assign consumers to them."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import cast

from postroom.app import Postroom
from postroom.consumer import Consumer
from postroom.outboxes import Outboxes, TenantConsumer
from postroom.outboxes.member import Member

AnyConsumer = Consumer | TenantConsumer

CONCURRENCY = 8
"""How many outboxes are worked on at once; half of a shared connection pool."""


class Slots:
    """Bounds the concurrency. Slow work gives up its slot, so that it cannot block the rest."""

    def __init__(self, seconds: float) -> None:
        """Let work keep its slot for at most this long."""
        self._seconds = seconds
        self._free = asyncio.Semaphore(CONCURRENCY)

    @asynccontextmanager
    async def taken(self) -> AsyncIterator[None]:
        """Wait for a slot, and hold it during the block."""
        await self._free.acquire()
        held = True

        def release() -> None:
            nonlocal held
            if held:
                held = False
                self._free.release()

        timer = asyncio.get_running_loop().call_later(self._seconds, release)
        try:
            yield
        finally:
            timer.cancel()
            release()


def members_of(outboxes: Outboxes) -> dict[str, Member]:
    """Return the current outboxes, sorted by name."""
    return {name: cast("Member", outboxes[name]) for name in sorted(outboxes)}


def for_outbox(postroom: Postroom, consumers: Iterable[AnyConsumer]) -> list[Consumer]:
    """Replace each `TenantConsumer` with its consumer for this outbox."""
    return [one if isinstance(one, Consumer) else one.for_outbox(postroom) for one in consumers]


def belonging_to(
    outboxes: Outboxes, name: str | None, consumers: Iterable[AnyConsumer]
) -> list[AnyConsumer]:
    """Return the consumers with an inbox in this outbox's database; for None, in none of them."""
    return [
        one
        for one in consumers
        if (outboxes.name_of(one.store) == name if isinstance(one, Consumer) else name is not None)
    ]


def for_reading(postroom: Postroom, consumer: AnyConsumer) -> Consumer:
    """Return a consumer of this outbox on the outbox's own store, without calling `begin_for`."""
    if isinstance(consumer, TenantConsumer):
        if postroom.name is None:
            return consumer.for_outbox(postroom)  # raises the error that explains it
        consumer = consumer.template(postroom.name)
    return replace(consumer, store=postroom.store).within(postroom.routes)


def receiving_from(postroom: Postroom, consumers: Iterable[AnyConsumer]) -> list[Consumer]:
    """Return all consumers that this outbox can send to, without calling `begin_for`."""
    return [
        consumer if isinstance(consumer, Consumer) else for_reading(postroom, consumer)
        for consumer in consumers
    ]
