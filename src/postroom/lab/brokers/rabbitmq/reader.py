"""Read RabbitMQ queues without removing messages.

Messages are consumed but never acknowledged, so each is delivered once per connection and requeued
when the connection closes.
"""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from pamqp import commands

from postroom.lab.brokers.base import Grave
from postroom.lab.brokers.rabbitmq.amqp import Content, Missing, Wire

MOST = 65_535
"""The maximum prefetch count. Quorum queues cap "unlimited" (0) at 2,000."""
_PATIENCE = 5.0
_GLANCE = 0.01


@dataclass(slots=True)
class Heard:
    """The arrivals and dead letters read so far."""

    arrivals: list[str] = field(default_factory=list)
    graves: list[Grave] = field(default_factory=list)


class Ears:
    """Reads the audit queue, which records arrivals, and the dead-letter queues."""

    def __init__(self, url: str, audit: str) -> None:
        """Read the `audit` queue; set `dead` to add dead-letter queues."""
        self.dead: Mapping[str, str] = {}
        """The group of each dead-letter queue, by queue name."""
        self._audit = audit
        self._wire = Wire(url)
        self._heard = Heard()

    def heard(self) -> Heard:
        """Return everything that is in the queues now. Raises Unusable."""
        queues = (self._audit, *self.dead)
        try:
            if not self._wire.connected:
                self._heard = Heard()
                self._begin(queues)
            for queue in queues:
                empty(self._wire, queue)
        except Missing:
            self.close()  # the closed channel has lost its consumers
            raise
        for content in self._wire.take():
            if content.queue == self._audit:
                self._heard.arrivals.append(content.properties.message_id or "")
            else:
                self._heard.graves.append(_grave(self.dead[content.queue], content))
        return self._heard

    def close(self) -> None:
        """Disconnect."""
        self._wire.close()

    def _begin(self, queues: Sequence[str]) -> None:
        """Consume all queues, once an earlier connection's deliveries have been requeued."""
        until = time.monotonic() + _PATIENCE
        while _consumers(self._wire, self._audit) and time.monotonic() < until:
            time.sleep(_GLANCE)
        for queue in queues:
            most = 0 if queue == self._audit else MOST
            self._wire.call(commands.Basic.Qos(prefetch_count=most), commands.Basic.QosOk)
            consume(self._wire, queue)


def consume(wire: Wire, queue: str) -> None:
    """Start consuming a queue, with its name as the consumer tag. Raises Unusable."""
    wire.call(commands.Basic.Consume(queue=queue, consumer_tag=queue), commands.Basic.ConsumeOk)


def empty(wire: Wire, queue: str) -> None:
    """Wait until all ready messages of a queue have been received.

    A reply can overtake earlier deliveries, but the reply to the next call cannot.
    """
    until = time.monotonic() + _PATIENCE
    while ready(wire, queue) and time.monotonic() < until:
        time.sleep(_GLANCE)
    ready(wire, queue)


def ready(wire: Wire, queue: str) -> int:
    """Return the number of ready messages in a queue."""
    return _declared(wire, queue).message_count or 0


def _consumers(wire: Wire, queue: str) -> int:
    return _declared(wire, queue).consumer_count or 0


def _declared(wire: Wire, queue: str) -> commands.Queue.DeclareOk:
    return wire.call(commands.Queue.Declare(queue=queue, passive=True), commands.Queue.DeclareOk)


def ids(contents: Sequence[Content]) -> set[str]:
    """Return the ids of messages."""
    return {content.properties.message_id or "" for content in contents}


def _grave(group: str, content: Content) -> Grave:
    headers = content.properties.headers or {}
    deaths = headers.get("x-death")
    death = deaths[0] if isinstance(deaths, list) and deaths else {}
    moved = death if isinstance(death, dict) else {}
    died, at = headers.get("postroom-died-at"), moved.get("time")
    seconds = at.timestamp() if isinstance(at, datetime) else 0.0
    key = headers.get("postroom-key")
    return Grave(
        group=group,
        message_id=content.properties.message_id or "",
        key=None if key is None else str(key),
        reason=str(headers.get("postroom-reason") or moved.get("reason") or ""),
        died_at=died / 1_000_000 if isinstance(died, int) else seconds,
    )
