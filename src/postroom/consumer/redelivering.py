"""Return a failed message to the broker, to be redelivered or dead-lettered."""

from typing import assert_never

from postroom import events
from postroom.broker import Delivery
from postroom.consumer.excuses import UnclearError
from postroom.consumer.failing import Failures, failed, reason_of
from postroom.consumer.result import Result
from postroom.consumer.telling import Telling
from postroom.errors import DeliveryLost
from postroom.outcome import Dead, Retry


class Redelivering:
    """Handles failures in the mode `broker`."""

    def __init__(self, failures: Failures, telling: Telling) -> None:
        """Apply the policy in `failures`."""
        self._failures = failures
        self._telling = telling

    async def failed(self, delivery: Delivery, error: BaseException, attempt: int) -> Result:
        """Retry, requeue or reject a delivery whose handler failed."""
        if isinstance(error, UnclearError):
            # Most brokers would count anything but a release as an attempt.
            await self._telling.give_back(delivery, str(error))
            return Result.RETURNED
        decision = self._failures.decide(error, attempt, reason_of(error))
        match decision:
            case Dead(error=reason):
                return await self._give_up(delivery, reason, error)
            case Retry(delay=delay, error=reason):
                message = delivery.message
                self._telling.observers.emit(
                    failed(self._telling.consumer, message, attempt, decision, error)
                )
                await self._telling.tell(delivery, delivery.retry(delay, reason))
                return Result.FAILED
            case _:
                assert_never(decision)

    async def _give_up(self, delivery: Delivery, reason: str, cause: BaseException) -> Result:
        """Dead-letter the message; if that fails, it stays unacknowledged and is redelivered."""
        consumer, message = self._telling.consumer, delivery.message
        try:
            await delivery.reject(reason)
        except DeliveryLost as error:
            self._telling.missed(delivery, error)
            return Result.FAILED
        except Exception as error:
            self._telling.observers.emit(
                events.DeadLetterFailed(consumer=consumer, message=message, error=reason_of(error))
            )
            retry = self._failures.retry
            delay = retry.backoff.delay(retry.max_attempts)
            await self._telling.tell(delivery, delivery.retry(delay, reason))
            return Result.FAILED
        self._telling.observers.emit(
            events.DeadLettered(consumer=consumer, message=message, error=reason, exception=cause)
        )
        return Result.DEAD
