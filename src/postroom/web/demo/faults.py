"""The failures and delays of the shop's imaginary external services."""

import threading
from typing import Literal

Service = Literal["cards", "carrier", "warehouse"]


class CardProcessorError(Exception):
    """The card processor did not answer."""


class CarrierError(Exception):
    """The carrier refused to print a label."""


class OutOfStockError(Exception):
    """The warehouse cannot pack an order yet."""


class Faults:
    """Planned failures. Each is used up by its calls, so a later replay or retry succeeds."""

    def __init__(self) -> None:
        self._remaining: dict[tuple[Service, str], int] = {}
        self._stopping = threading.Event()
        self.billing_delay = 0.0
        """Seconds that billing waits before each transaction."""
        self.publish_delay = 0.0
        """Seconds that the broker waits before each publish."""

    @property
    def used_up(self) -> bool:
        """Whether all planned failures have happened."""
        return not self._remaining

    def plan(self, service: Service, order_id: str, *, times: int) -> None:
        """Make the service's next calls for this order fail."""
        self._remaining[service, order_id] = times

    def fails(self, service: Service, order_id: str) -> bool:
        """Count a call, and return whether it fails."""
        remaining = self._remaining.pop((service, order_id), 0)
        if remaining > 1:
            self._remaining[service, order_id] = remaining - 1
        return remaining > 0

    def wait(self, seconds: float) -> None:
        """Block for that long, or until `stop`."""
        self._stopping.wait(seconds)

    def stop(self) -> None:
        """End all current and future waits."""
        self._stopping.set()
