"""Handle a batch of deliveries in one transaction."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from postroom import events
from postroom.broker import Delivery
from postroom.connections import persistently_async
from postroom.consumer.applying import Applied, Applying, AtFault, Call
from postroom.consumer.declaration import Declaration
from postroom.consumer.failing import reason_of
from postroom.consumer.naming import lasting_name, refused
from postroom.consumer.telling import Telling
from postroom.consumer.trying import Trying, is_cancelled

_SEEN = "one of them was seen before, or stands behind one that is stored"


class Together:
    """Handles a batch atomically: all of its deliveries take effect, or none."""

    def __init__(
        self, declared: Declaration, applying: Applying, trying: Trying, telling: Telling
    ) -> None:
        """Check for earlier stored messages of each key, except in the mode `broker`."""
        self._handlers = declared.handlers
        self._max_bytes = declared.max_payload_bytes
        self._clock = declared.clock
        self._in_turn = declared.mode == "broker"
        self._applying = applying
        self._trying = trying
        self._telling = telling

    async def handle(self, deliveries: Sequence[Delivery]) -> int | None:
        """Handle and acknowledge the deliveries, and return None.

        If the batch fails, nothing has taken effect, and the result is the index of the delivery
        that must be handled alone.
        """
        trouble = self._telling.trouble
        with trouble.watching():
            place = await self._handle(deliveries)
        trouble.worked |= place is None
        return place

    async def _handle(self, deliveries: Sequence[Delivery]) -> int | None:
        began = self._clock.elapsed()
        calls: dict[str, Call] = {}
        for place, delivery in enumerate(deliveries):
            call = self._fit(delivery)
            if call is None or call.message.id in calls:
                return place
            calls[call.message.id] = call
        divided = await self._begun(deliveries, lambda: self._apply([*calls.values()]))
        if divided is not None:
            return divided
        seconds = self._clock.elapsed() - began
        for call in calls.values():
            self._trying.committed(Applied.NOW, call.message, seconds)
        async with asyncio.TaskGroup() as group:
            for delivery in deliveries:
                group.create_task(self._telling.done(delivery))
        return None

    async def _begun(
        self, deliveries: Sequence[Delivery], work: Callable[[], Awaitable[int | None]]
    ) -> int | None:
        """Run `work` after recording a start for each delivery that may crash the process."""
        suspects = {
            place: delivery.message.id
            for place, delivery in enumerate(deliveries)
            if delivery.redelivered
        }
        return await (self._trying.starts.together(suspects, work) if suspects else work())

    def _fit(self, delivery: Delivery) -> Call | None:
        """Return the call for a delivery; None if it is likely to fail the whole batch."""
        if refused(delivery) is not None:
            return None
        if delivery.redelivered and (
            # It may have failed before, if the broker does the retries or once did.
            self._in_turn or delivery.attempt not in {None, 1} or lasting_name(delivery)
        ):
            return None
        # Its version can only be checked when it is handled alone.
        if self._trying.versions.minds(delivery.message):
            return None
        try:
            handler, event = self._handlers.of(delivery.message, self._max_bytes)
        except Exception:
            return None
        return Call(handler, event, delivery.message, 1)

    async def _apply(self, calls: Sequence[Call]) -> int | None:
        try:
            done = await persistently_async(
                lambda: self._applying.apply_all(calls, in_turn=self._in_turn), self._clock
            )
        except AtFault as fault:
            error = fault.__cause__ or fault
            if is_cancelled() or isinstance(error, KeyboardInterrupt):
                raise error from None
            return self._divided(calls, reason_of(error), fault.place)
        return None if done else self._divided(calls, _SEEN, len(calls) // 2)

    def _divided(self, calls: Sequence[Call], reason: str, place: int) -> int:
        self._telling.observers.emit(
            events.BatchDivided(consumer=self._telling.consumer, count=len(calls), error=reason)
        )
        return place
