"""Store a failed message in the inbox, so that retries do not involve the broker."""

from datetime import timedelta

from postroom import events
from postroom.broker import Delivery
from postroom.connections import outage
from postroom.consumer.active import ActiveTasks
from postroom.consumer.applying import Applying
from postroom.consumer.declaration import Declaration
from postroom.consumer.failing import failed, reason_of
from postroom.consumer.naming import with_position
from postroom.consumer.redelivering import Redelivering
from postroom.consumer.result import Result
from postroom.consumer.sighting import Sighting
from postroom.consumer.telling import Telling
from postroom.consumer.versions import EarlyError, Versions
from postroom.errors import NoTransaction, printable
from postroom.outcome import Retry
from postroom.store import Kept


class Storing:
    """Handles failures in the mode `direct`."""

    def __init__(
        self,
        declared: Declaration,
        applying: Applying,
        telling: Telling,
        versions: Versions,
        active: ActiveTasks,
    ) -> None:
        """Apply the consumer's failure policy."""
        self._active = active
        self._failures = declared.failures
        self._applying = applying
        self._telling = telling
        self._versions = versions
        self._otherwise = Redelivering(declared.failures, telling)
        self._sighting = Sighting(declared, telling)

    async def failed(self, delivery: Delivery, error: BaseException, attempt: int) -> Result:
        """Store the message with its outcome, and acknowledge the delivery.

        If a concurrent delivery of it took effect meanwhile, it counts as a duplicate. If the
        database rejects the row, the broker retries or dead-letters the message instead.
        """
        consumer, message = self._telling.consumer, delivery.message
        outcome = self._failures.store(error, attempt)
        kept = Kept(consumer, with_position(delivery), outcome, attempt - 1 + outcome.attempted)
        try:
            stored = await self._applying.store_messages([kept])
        except Exception as failure:
            if (reason := outage(failure)) is None:
                return await self._otherwise.failed(delivery, error, attempt)
            await self._telling.give_back(delivery, printable(reason))
            return Result.RETURNED
        if not stored and message.id in self._active.stored:
            # It was stored while it ran, so the inbox worker makes the next attempt at once.
            outcome = Retry(delay=timedelta(0), error=outcome.error)
        elif not stored:
            if isinstance(error, NoTransaction):
                self._telling.observers.emit(
                    events.Warned(
                        about=f"consumer {consumer}",
                        problem=f"a handler ended its transaction and returned: {error.reason}",
                        cure="leave the commit to the consumer",
                    )
                )
            self._telling.observers.emit(events.Duplicate(consumer=consumer, message=message))
            await self._telling.done(delivery)
            return Result.DUPLICATE
        await self._sighting.look(message)
        if isinstance(outcome, Retry):
            self._telling.observers.emit(failed(consumer, message, attempt, outcome, error))
            if isinstance(error, EarlyError):
                self._versions.stored(message)
            await self._telling.done(delivery)
            return Result.STORED
        given_up = events.DeadLettered(
            consumer=consumer, message=message, error=reason_of(error), exception=error
        )
        self._telling.observers.emit(given_up)
        await self._telling.done(delivery)
        return Result.DEAD
