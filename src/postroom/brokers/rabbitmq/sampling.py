"""Read the first messages of a queue, and requeue them.

The sampler never subscribes to a classic queue, so that an auto-delete queue is not deleted.
"""

import asyncio
from contextlib import suppress
from dataclasses import replace

from pamqp import commands

from postroom.broker import Sample
from postroom.brokers.rabbitmq import frames, mapping
from postroom.brokers.rabbitmq.channel import ChannelLost, Closed, GetOk, RawMessage
from postroom.brokers.rabbitmq.client import (
    MAX_PREFETCH,
    QueueInUse,
    call_all,
    consume,
    passive,
    queue_missing,
    queue_type,
    stream_problem,
)
from postroom.brokers.rabbitmq.connection import Connection
from postroom.brokers.rabbitmq.topology import Names
from postroom.errors import BrokerUnavailable

_IDLE_SECONDS = 2.0


class _Arrivals(asyncio.Queue[RawMessage]):
    """A channel listener that only collects deliveries."""

    def arrived(self, content: RawMessage) -> None:
        self.put_nowait(content)

    def acknowledged(self, tag: int, *, multiple: bool, positive: bool) -> None:
        pass

    def cancelled(self) -> None:
        pass

    def channel_closed(self, how: Closed) -> None:
        pass


async def sample(connection: Connection, names: Names, group: str, limit: int) -> list[Sample]:
    """Return up to `limit` ready messages of a group. Raises BrokerUnavailable."""
    queues = names.partition_queues(group)
    counts = await passive(connection, *queues)
    if not counts:
        raise queue_missing(names, group)
    contents: list[RawMessage] = []
    for queue, status in zip(queues, counts, strict=False):
        count = min(limit - len(contents), status.message_count or 0, MAX_PREFETCH)
        if count == 0 and not names.has_foreign_queue(group):
            continue
        kind = await queue_type(connection, queue)
        if kind == "stream":
            problem = stream_problem(queue)
            raise BrokerUnavailable(f"{problem.problem}; {problem.fix}")
        if count > 0:
            # A classic queue may be auto-delete, and would be deleted when this consumer leaves.
            consumed = await _consume(connection, queue, count) if kind == "quorum" else []
            contents += consumed or await _get(connection, queue, count)
    return [_sample_of(content, names.queues(group)) for content in contents]


async def _consume(connection: Connection, queue: str, count: int) -> list[RawMessage]:
    """A quorum queue requeues one consumer's messages in order, but not those of `basic.get`."""
    arrivals = _Arrivals()
    contents: list[RawMessage] = []
    channel = await connection.channel(arrivals)
    try:
        with suppress(QueueInUse, TimeoutError):
            await consume(channel, queue, count)
            while len(contents) < count:
                async with asyncio.timeout(_IDLE_SECONDS):
                    contents.append(await arrivals.get())
    finally:
        await channel.close()
    return contents


async def _get(connection: Connection, queue: str, count: int) -> list[RawMessage]:
    """A classic queue allows this beside an exclusive or a single active consumer."""
    try:
        answers = await call_all(connection, *[commands.Basic.Get(queue=queue)] * count)
    except ChannelLost as lost:
        raise BrokerUnavailable(
            f"the queue {queue!r} cannot be sampled while its consumer runs: {lost.closed.reason}"
        ) from lost
    return [answer.content for answer in answers if isinstance(answer, GetOk)]


def _sample_of(content: RawMessage, queues: tuple[str, ...]) -> Sample:
    try:
        properties = mapping.read_properties(content, queues)
        message = mapping.message_of(properties, content.routing_key, content.body, queues)
    except frames.Malformed:
        properties = mapping.read_properties(replace(content, header=frames.NO_PROPERTIES), queues)
        message = mapping.message_of(properties, content.routing_key, content.body)
    return Sample(message=message)
