"""Estimate how long messages have waited in a broker that reports no age, such as RabbitMQ.

A backlog is reported if no consumer is alive, or if the consumer's inbox shows no commit within
`max_queue_age`, counted from when the outbox sent the messages. Another producer's backlog is
reported if it does not shrink for six seconds, so a check can take that long. The estimated age is
0 for an empty queue, and absent while the queue moves.
"""

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from postroom.app import Postroom
from postroom.broker import ALL_TOPICS, QueueStatus
from postroom.errors import StoreError
from postroom.message import State
from postroom.observe.worker_reports import WATCH
from postroom.operations.groups import consumer_of_group
from postroom.operations.sources import Sources
from postroom.operations.status.model import Status
from postroom.store import Query

_NEVER = datetime(1970, 1, 1, tzinfo=UTC)
_PRECISION = timedelta(seconds=2)
"""An inbox may record whole seconds, and a relay may settle a message after it was handled."""
_LEASE = timedelta(minutes=1)
"""A commit this long after the last heartbeat shows that the consumer runs without heartbeats."""
_BURST = timedelta(hours=1)
"""How long before a consumer's last commit the messages of its backlog may have been sent."""

_Key = tuple[str | None, str, str, str]
"""An outbox, a broker, a group and a topic."""


@dataclass(slots=True)
class _Backlog:
    """What the readings have shown of a queue since its consumer's last commit."""

    handled_at: datetime
    seen_at: datetime
    ready: int
    moved_at: float
    """When it was first seen, shrank or had a report from its consumer, in monotonic seconds."""
    has_moved: bool = False
    sent_at: datetime | None = None
    """Since when its messages wait, if the outbox tells."""


class QueueAges:
    """Dates a backlog only if its consumer makes no progress, so a busy consumer stays healthy."""

    def __init__(self, timeout: float | None) -> None:
        """Wait this many seconds for the databases."""
        self._timeout = timeout
        self._backlogs: dict[_Key, _Backlog] = {}
        self.undecided = False
        """Set when only a later reading can tell whether a backlog moves."""

    async def complete(self, status: Status, sources: Sources, limit: timedelta) -> Status:
        """Return the status with what the databases know about its queues."""
        brokers = []
        for broker in status.brokers:
            queues = [
                await self._complete(queue, broker.name, status, sources, limit)
                for queue in broker.queues or ()
            ]
            stalled = tuple(
                queue for queue in queues if self._is_stalled(queue, broker.name, status, sources)
            )
            brokers.append(replace(broker, queues=queues, stalled=stalled) if queues else broker)
        return replace(status, brokers=tuple(brokers))

    def _is_stalled(
        self, queue: QueueStatus, broker: str, status: Status, sources: Sources
    ) -> bool:
        """An undated backlog may have just reached an idle consumer, so it is watched first."""
        outbox = sources.postroom.name
        backlog = self._backlogs.get((outbox, broker, queue.group, queue.topic))
        if backlog is None or backlog.sent_at:
            return False
        reporting = {
            inbox.name for inbox in status.consumers if inbox.paused or inbox.handling_since
        }
        if queue.ready < backlog.ready or consumer_of_group(outbox, queue.group) in reporting:
            backlog.moved_at, backlog.has_moved = time.monotonic(), True
        backlog.ready = queue.ready
        is_stalled = time.monotonic() - backlog.moved_at >= WATCH
        self.undecided |= not (is_stalled or backlog.has_moved)
        return is_stalled

    async def _complete(
        self, queue: QueueStatus, broker: str, status: Status, sources: Sources, limit: timedelta
    ) -> QueueStatus:
        name = consumer_of_group(sources.postroom.name, queue.group)
        key = sources.postroom.name, broker, queue.group, queue.topic
        earlier = self._backlogs.pop(key, None)
        inbox = next((inbox for inbox in status.consumers if inbox.name == name), None)
        if inbox is None or inbox.operator_pause or queue.oldest_at or queue.consumers == 0:
            return queue
        given = next((consumer for consumer in sources.consumers if consumer.name == name), None)
        has_heartbeat = given is not None and given.mode != "broker"
        if queue.ready and queue.consumers is None and has_heartbeat and not inbox.running:
            return replace(queue, consumers=0)
        # On SQLite, a hung handler stops the heartbeat; its prefetched messages are not `ready`.
        silent_since = inbox.silent_since if queue.consumers and not inbox.paused else None
        # Without inbox rows, progress leaves no trace.
        if not (queue.ready or silent_since) or (given and given.handlers.skips_inbox):
            return queue
        since = None
        with suppress(StoreError, TimeoutError):
            async with asyncio.timeout(self._timeout):
                inboxes = await sources.inbox(name).store.inboxes(window=_BURST)
                handled_at = next((row.last_at for row in inboxes if row.consumer == name), _NEVER)
                if status.at - handled_at <= limit:
                    return queue
                if silent_since and handled_at < silent_since + _LEASE:
                    since = silent_since
                elif not queue.ready:
                    return queue
                elif earlier and earlier.handled_at == handled_at:
                    since, self._backlogs[key] = earlier.sent_at or earlier.seen_at, earlier
                else:
                    backlog = _Backlog(handled_at, status.at, queue.ready, time.monotonic())
                    self._backlogs[key] = backlog  # even if the search times out
                    topics = given.topics if given and queue.topic == ALL_TOPICS else [queue.topic]
                    backlog.sent_at = await _first_unhandled(sources.postroom, topics, handled_at)
                    since = backlog.sent_at
        return replace(queue, oldest_at=since)


async def _first_unhandled(
    postroom: Postroom, topics: Sequence[str], handled_at: datetime
) -> datetime | None:
    """Return since when the outbox's messages wait: the consumer may just have been idle."""
    for start in (handled_at + _PRECISION, max(handled_at - _BURST, _NEVER)):
        sent = []
        for topic in topics:
            own = None if topic == ALL_TOPICS else topic.removeprefix(f"{postroom.name}.")
            query = Query(states=(State.SENT,), topic=own, settled_from=start)
            sent += [row.settled_at or start for row in await postroom.store.find(query, limit=1)]
        if sent:
            return max(min(sent), handled_at)
    return None
