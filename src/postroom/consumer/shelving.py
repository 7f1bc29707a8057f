"""Implement the mode `store-first`: store deliveries in batches, in arrival order."""

import asyncio
from collections import deque
from collections.abc import Sequence

from postroom import events
from postroom.broker import Delivery
from postroom.connections import outage
from postroom.consumer.active import ActiveTasks
from postroom.consumer.applying import Applying
from postroom.consumer.declaration import Declaration
from postroom.consumer.failing import reason_of
from postroom.consumer.naming import refused, with_position
from postroom.consumer.sighting import Sighting
from postroom.consumer.telling import Telling
from postroom.store import Kept

_MOST = 500
"""The maximum number of messages per transaction."""


class Shelving:
    """Stores deliveries in the inbox, one transaction at a time, and acknowledges them."""

    def __init__(
        self, declared: Declaration, applying: Applying, telling: Telling, active: ActiveTasks
    ) -> None:
        """Use `telling` to acknowledge, and to end the subscription if writes fail."""
        self._declared = declared
        self._active = active
        self._applying = applying
        self._telling = telling
        self._sighting = Sighting(declared, telling)
        self._arrived: deque[Delivery] = deque()
        self._work: asyncio.Task[None] | None = None
        self._stopping = False

    def add(self, delivery: Delivery) -> None:
        """Accept a delivery."""
        self._arrived.append(delivery)
        if self._work is None:
            self._work = self._active.start(self._store_all())

    async def end(self, *, within: float | None = None) -> None:
        """Finish the current transaction and start no other; the broker redelivers the rest."""
        del within  # the next subscription's messages must not be stored before these
        self._stopping = True
        if self._work is not None:
            await asyncio.wait((self._work,))

    async def _store_all(self) -> None:
        try:
            while self._arrived and not self._stopping:
                many = [self._arrived.popleft() for _ in range(min(len(self._arrived), _MOST))]
                await self._store_some(many)
        except Exception as error:
            # Later deliveries of this subscription must not be stored ahead of these.
            self._stopping = True
            reason = outage(error)
            if reason is None:
                self._telling.trouble.fail(error)
            else:
                self._telling.trouble.leave(reason)
        finally:
            self._work = None

    async def _store_some(self, deliveries: Sequence[Delivery]) -> None:
        try:
            stored = await self._keep(deliveries)
        except Exception as error:
            if outage(error) is not None:
                raise
            if len(deliveries) > 1:
                for delivery in deliveries:
                    await self._store_some([delivery])
                return
            # The database works but rejects this row, so dead-letter it in the broker.
            await self._reject(deliveries[0], error)
            return
        if stored == len(deliveries):  # otherwise the first may be a duplicate with no row
            await self._sighting.look(deliveries[0].message)
        for delivery in deliveries:
            self._telling.trouble.worked = True
            self._telling.observers.emit(event_of(self._declared.name, delivery))
            await self._telling.done(delivery)

    async def _reject(self, delivery: Delivery, error: Exception) -> None:
        reason = reason_of(error)
        if await self._telling.tell(delivery, delivery.reject(reason)):
            self._telling.observers.emit(
                events.DeadLettered(
                    consumer=self._telling.consumer,
                    message=delivery.message,
                    error=reason,
                    exception=error,
                )
            )

    async def _keep(self, deliveries: Sequence[Delivery]) -> int:
        kept = [row_of(self._declared, delivery) for delivery in deliveries]
        return await self._applying.store_messages(kept)


def row_of(declared: Declaration, delivery: Delivery) -> Kept:
    """Return the row for an unattempted delivery; one without an id is dead."""
    refusal = refused(delivery)
    outcome = None if refusal is None else declared.failures.store(refusal, 1)
    return Kept(declared.name, with_position(delivery), outcome)


def event_of(consumer: str, delivery: Delivery) -> events.Event:
    """Return the event for a delivery that was stored with `row_of`."""
    refusal = refused(delivery)
    if refusal is None:
        return events.Stored(consumer=consumer, message=delivery.message)
    return events.DeadLettered(
        consumer=consumer, message=delivery.message, error=refusal.reason, exception=refusal
    )
