"""What the benchmark tells its programs."""

import json
import os
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any, Literal, Self

if TYPE_CHECKING:
    from postroom import Message, Route

_VARIABLE = "BENCH_WORKLOAD"
CALLS_FILE = "calls"
"""Gets a byte for each call of an empty task."""


@dataclass
class Order:
    """The event; `cents` is also its number in the backlog."""

    order_id: str
    cents: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Workload:
    """The messages, their handler, and where they are."""

    stack: Literal["async", "sync", "django", "faststream"] = "async"
    messages: int = 2_000
    keys: int = 1_000
    padding: int = 0
    """Extra bytes in each payload."""
    wait: float = 0
    """Seconds for which the handler sleeps."""
    batch: int = 1
    concurrency: int = 8
    is_default: bool = False
    """Whether Postroom's consumer has no `concurrency`."""
    processes: int = 1
    partitions: int = 0
    is_bulk: bool = False
    """Whether the handler takes a whole batch."""
    is_empty: bool = False
    """Whether the task writes nothing to the database."""
    is_baseline: bool = False
    database: str = ""
    broker: str = ""
    topic: str = ""
    """Also the name of the message type and of the consumer."""

    @classmethod
    def from_environment(cls) -> Self:
        """Return the workload of this process."""
        return cls(**json.loads(os.environ[_VARIABLE]))

    def as_environment(self) -> dict[str, str]:
        """Return the variables for `from_environment`."""
        return {_VARIABLE: json.dumps(asdict(self))}

    @property
    def options(self) -> dict[str, Any]:
        """The options of Postroom's consumer."""
        concurrency = {} if self.is_default else {"concurrency": self.concurrency}
        return {"batch": self.batch, **concurrency}

    @property
    def queue(self) -> str:
        """The consumer's queue in RabbitMQ."""
        return f"postroom.{self.topic}"

    def order(self, number: int) -> Order:
        """Return an event; the keys take turns."""
        return Order(f"k{number % self.keys}", number)

    def message(self, number: int) -> Message:
        """Return an event as a message."""
        from postroom import Message  # noqa: PLC0415 - the peers' processes must not load it

        order = self.order(number)
        payload = json.dumps(vars(order)).encode() + b" " * self.padding
        return Message(type=self.topic, topic=self.topic, key=order.order_id, payload=payload)

    def backlog(self, size: int) -> Iterator[list[Message]]:
        """Yield all messages, in lists of this size."""
        for first in range(0, self.messages, size):
            yield [self.message(number) for number in range(first, self.messages)[:size]]

    def routes(self) -> list[Route]:
        """Return a route to the topic; on RabbitMQ, straight to the queue of that name."""
        from postroom import Route  # noqa: PLC0415 - the peers' processes must not load it

        return [Route(queue=self.topic) if self.broker.startswith("amqp") else Route()]
