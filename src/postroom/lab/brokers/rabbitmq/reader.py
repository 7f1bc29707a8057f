"""Read RabbitMQ queues without removing messages.

Messages are consumed but never acknowledged, so each is delivered once per connection and requeued
when the connection closes.
"""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from pamqp import commands

from postroom.lab.brokers.base import DeadLetter
from postroom.lab.brokers.rabbitmq.amqp import AmqpClient, Delivered, NotFound

MAX_PREFETCH = 65_535
"""The maximum prefetch count. Quorum queues cap "unlimited" (0) at 2,000."""
_TIMEOUT = 5.0
_POLL_INTERVAL = 0.01


@dataclass(slots=True)
class Recorded:
    """The arrivals and dead letters read so far."""

    arrivals: list[str] = field(default_factory=list)
    dead_letters: list[DeadLetter] = field(default_factory=list)


class AuditReader:
    """Reads the audit queue, which records arrivals, and the dead-letter queues."""

    def __init__(self, url: str, audit: str, *, quorum: bool) -> None:
        """Read the `audit` queue, quorum or classic; set `dead` to add dead-letter queues."""
        self.dead: Mapping[str, str] = {}
        """The group of each dead-letter queue, by queue name."""
        self._audit = audit
        self._quorum = quorum
        self._client = AmqpClient(url)
        self._recorded = Recorded()

    def read(self) -> Recorded:
        """Return everything that is in the queues now. Raises Unavailable."""
        queues = (self._audit, *self.dead)
        try:
            if not self._client.connected:
                self._recorded = Recorded()
                self._begin(queues)
            for queue in queues:
                receive_all(self._client, queue)
        except NotFound:
            self.close()  # the closed channel has lost its consumers
            raise
        for content in self._client.take():
            if content.queue == self._audit:
                self._recorded.arrivals.append(content.properties.message_id or "")
            else:
                self._recorded.dead_letters.append(_dead_letter(self.dead[content.queue], content))
        return self._recorded

    def close(self) -> None:
        """Disconnect."""
        self._client.close()

    def _begin(self, queues: Sequence[str]) -> None:
        """Consume all queues, once an earlier connection's deliveries have been requeued."""
        deadline = time.monotonic() + _TIMEOUT
        while _consumers(self._client, self._audit) and time.monotonic() < deadline:
            time.sleep(_POLL_INTERVAL)
        for queue in queues:
            prefetch = 0 if queue == self._audit and not self._quorum else MAX_PREFETCH
            self._client.call(commands.Basic.Qos(prefetch_count=prefetch), commands.Basic.QosOk)
            consume(self._client, queue)


def consume(client: AmqpClient, queue: str) -> None:
    """Start consuming a queue, with its name as the consumer tag. Raises Unavailable."""
    client.call(commands.Basic.Consume(queue=queue, consumer_tag=queue), commands.Basic.ConsumeOk)


def receive_all(client: AmqpClient, queue: str) -> None:
    """Wait until all ready messages of a queue have been received.

    A reply can overtake earlier deliveries, but the reply to the next call cannot.
    """
    deadline = time.monotonic() + _TIMEOUT
    while ready(client, queue) and time.monotonic() < deadline:
        time.sleep(_POLL_INTERVAL)
    ready(client, queue)


def ready(client: AmqpClient, queue: str) -> int:
    """Return the number of ready messages in a queue."""
    return _declared(client, queue).message_count or 0


def _consumers(client: AmqpClient, queue: str) -> int:
    return _declared(client, queue).consumer_count or 0


def _declared(client: AmqpClient, queue: str) -> commands.Queue.DeclareOk:
    return client.call(commands.Queue.Declare(queue=queue, passive=True), commands.Queue.DeclareOk)


def ids(contents: Sequence[Delivered]) -> set[str]:
    """Return the ids of messages."""
    return {content.properties.message_id or "" for content in contents}


def _dead_letter(group: str, content: Delivered) -> DeadLetter:
    headers = content.properties.headers or {}
    deaths = headers.get("x-death")
    death = deaths[0] if isinstance(deaths, list) and deaths else {}
    moved = death if isinstance(death, dict) else {}
    died, at = headers.get("postroom-died-at"), moved.get("time")
    seconds = at.timestamp() if isinstance(at, datetime) else 0.0
    key = headers.get("postroom-key")
    return DeadLetter(
        group=group,
        message_id=content.properties.message_id or "",
        key=None if key is None else str(key),
        reason=str(headers.get("postroom-reason") or moved.get("reason") or ""),
        died_at=died / 1_000_000 if isinstance(died, int) else seconds,
    )
