"""Make a consumer's handlers or deliveries fail, and inspect the results."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

from postroom import Query, events
from postroom.errors import BrokerUnavailable
from postroom.message import Entry, Message, State
from tests.consumer.conftest import Billing, OrderPlaced

Invoked = Callable[[OrderPlaced, Any], None]


def record_calls(monkeypatch, cls, name):
    """Return a list that receives the arguments of each call of the method."""
    method, calls = getattr(cls, name), []

    def record(*arguments):
        calls.append(arguments)
        return method(*arguments)

    monkeypatch.setattr(cls, name, record)
    return calls


async def invoices(billing):
    return [row.message for row in await billing.store.find(Query(route="default"), limit=999)]


def errors(billing):
    return [event.error for event in billing.events if isinstance(event, events.HandlerFailed)]


class FlakyDelivery:
    """A delivery whose broker hears only some answers."""

    def __init__(
        self, message: Message, *, attempt: int | None = 1, hears: tuple[str, ...] = ()
    ) -> None:
        self.message = message
        self.attempt = attempt
        self.redelivered = False
        self.native_id = None
        self.hears = hears
        self.heard: list[str] = []

    def _hear(self, what: str) -> None:
        if what not in self.hears:
            raise BrokerUnavailable("gone")
        self.heard.append(what)

    async def ack(self) -> None:
        """Acknowledge."""
        self._hear("ack")

    async def retry(self, delay: object, reason: str) -> None:
        """Ask for it again."""
        del delay, reason
        self._hear("retry")

    async def release(self) -> None:
        """Give it back."""
        self._hear("release")

    async def reject(self, reason: str) -> None:
        """Dead-letter it."""
        del reason
        self._hear("reject")


QUICK: dict[str, Any] = {"lease": timedelta(seconds=5), "poll": timedelta(milliseconds=20)}


def failing(times: int, customer: str = "ann", number: int = 1) -> Invoked:
    """Return what lets one order fail so many times."""
    left = [times]

    def fail(order: OrderPlaced, _context: Any) -> None:
        if (order.customer, order.number) == (customer, number) and left[0]:
            left[0] -= 1
            raise ValueError(f"not yet: {left[0]}")

    return fail


async def rows(billing: Billing, *states: State) -> list[Entry]:
    """Return what is stored, in order."""
    return list(await billing.store.find(Query(states=states, route="inbox:billing"), limit=1000))
