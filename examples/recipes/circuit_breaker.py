"""Pause a consumer for a fixed time when several messages in a row have failed.

Copy this file into your project. Postroom's guide "Recipes" describes its use and its limits.
"""

import threading
import time
from collections.abc import Callable, Iterator
from datetime import timedelta

from postroom import Consumer, Context


class CircuitOpen(Exception):
    """The handler was not called, because the circuit is open."""


class CircuitBreaker:
    """Opens for `open_for` once `threshold` different messages have failed without a success."""

    def __init__(
        self,
        *errors: type[Exception],
        threshold: int = 5,
        open_for: timedelta = timedelta(seconds=30),
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Count only these errors as failures, or all if none is given."""
        self._errors = errors or (Exception,)
        self._threshold = threshold
        self._open_seconds = open_for.total_seconds()
        self._clock = clock
        self._lock = threading.Lock()  # plain handlers run in threads
        self._failed_ids: set[str] = set()
        self._closes_at = clock()

    def protect(self, consumer: Consumer) -> None:
        """Add the breaker to the consumer's middleware."""
        if consumer.errors.get(CircuitOpen) != "pause":
            # An open circuit would otherwise use up the attempts of every message.
            raise ValueError(f'give {consumer.name} the option errors={{CircuitOpen: "pause"}}')
        consumer.middleware(self._around_handler)

    def _around_handler(self, context: Context) -> Iterator[None]:
        if self._clock() < self._closes_at:
            raise CircuitOpen(f"{self._threshold} messages in a row have failed")
        try:
            yield
        except self._errors:
            # A batch handler's context has no single message.
            first = context.each[0] if hasattr(context, "each") else context
            self._record_failure(first.message.id)
            # The handler's own error counts an attempt, so a bad message dies in the end.
            raise
        with self._lock:
            self._failed_ids.clear()

    def _record_failure(self, message_id: str) -> None:
        with self._lock:
            self._failed_ids.add(message_id)  # a set, so that one message's retries count once
            if len(self._failed_ids) >= self._threshold:
                self._closes_at = self._clock() + self._open_seconds
                self._failed_ids.clear()
