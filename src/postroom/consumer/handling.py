"""Handle one delivery, and report the result to the broker."""

from typing import Protocol, assert_never

from postroom.broker import Delivery
from postroom.consumer.applying import Applied
from postroom.consumer.naming import lasting_name, refused
from postroom.consumer.outcome import Away, Failed
from postroom.consumer.remembered import Remembered
from postroom.consumer.result import Result
from postroom.consumer.telling import Telling
from postroom.consumer.trying import Trying


class Aftermath(Protocol):
    """The strategy for a delivery whose handler failed."""

    async def failed(self, delivery: Delivery, error: BaseException, attempt: int) -> Result:
        """Settle the delivery with the broker, and return the result."""
        ...


class Handling:
    """Runs the handler for a delivery, and passes failures to the `Aftermath`."""

    def __init__(
        self, trying: Trying, telling: Telling, aftermath: Aftermath, *, in_turn: bool
    ) -> None:
        """With `in_turn`, skip the check for earlier stored messages of the same key."""
        self._trying = trying
        self._telling = telling
        self._aftermath = aftermath
        self._in_turn = in_turn
        self._counted = Remembered[str, int]()

    async def work(self, delivery: Delivery) -> bool:
        """Handle a delivery of the current subscription; return whether its key may continue."""
        trouble = self._telling.trouble
        with trouble.watching():
            result = await self.handle(delivery)
        trouble.worked |= result is not Result.RETURNED
        return result not in (Result.FAILED, Result.RETURNED)

    async def handle(self, delivery: Delivery) -> Result:
        """Handle the delivery, and return the result."""
        message = delivery.message
        attempt = self._attempt(delivery)
        refusal = refused(delivery)
        tried = (
            Failed(refusal)
            if refusal is not None
            else await self._trying.attempt(
                message,
                attempt,
                suspect=delivery.redelivered,
                name=lasting_name(delivery),
                in_turn=self._in_turn,
            )
        )
        match tried:
            case Away(reason=reason):
                await self._telling.give_back(delivery, reason)
                return Result.RETURNED
            case Failed(error=error):
                result = await self._aftermath.failed(delivery, error, attempt)
                self._count(delivery, attempt, result)
                return result
            case Applied():
                self._counted.pop(message.id, None)
                await self._telling.done(delivery)
                return _RESULTS[tried]
            case _:
                assert_never(tried)

    def _attempt(self, delivery: Delivery) -> int:
        """Return the attempt number: the broker's, or an in-memory count if it has none."""
        if delivery.attempt is not None:
            return delivery.attempt
        return self._counted.get(delivery.message.id, 0) + 1

    def _count(self, delivery: Delivery, attempt: int, result: Result) -> None:
        if result is not Result.FAILED:
            if result is not Result.RETURNED:
                # A stored message is retried from the inbox, so keep its error history.
                if result is not Result.STORED:
                    self._trying.forget(delivery.message)
                self._counted.pop(delivery.message.id, None)
        elif delivery.attempt is None:
            self._counted[delivery.message.id] = attempt


_RESULTS = {
    Applied.NOW: Result.DONE,
    Applied.BEFORE: Result.DUPLICATE,
    Applied.STORED: Result.STORED,
    Applied.STALE: Result.STALE,
}
