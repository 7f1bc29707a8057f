"""Read how far a consumer group is behind, without joining it.

The admin client is not used: `list_consumer_group_offsets` can crash the process for a new group
(confluent-kafka-python issue 1982).

Kafka does not tell whether a deleted offset was a message, a transaction's marker or an aborted
record. A worker commits past markers and aborted transactions, and notes in its commit's metadata
whether it has found any. It commits its start even in an empty partition. A gap is a problem if the
workers had read only messages in the partition. It is also a problem if they noted nothing on
Postroom's own topic, because a relay uses no transactions. It is only the warning `possible_gap` in
these cases:

- The workers had found a marker, an aborted transaction or a compacted offset in the partition.
- They noted nothing, and the consumer has a `Source` or another program made the last commit.
- The gap is one offset, other than offset 0, because many clients stop just before a marker.
- No consumer has recorded the gap, `status` does not have the consumer, and the group has offsets
  in several topics. The group may no longer read the topic.
- A worker runs unpaused and has not recorded the gap. It may have fetched those records.

So a partition's very first transaction shows as a problem if it is aborted and deleted while no
worker runs. Without the consumer, `status` cannot see its `Source`, and takes the topic for
Postroom's own. If `status` may not read a topic, it notes that the gaps were not checked. Without
Read on the group, it reports the broker as unusable.
"""

import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from datetime import datetime
from typing import Any, NamedTuple

from confluent_kafka import Consumer, KafkaException, TopicPartition

from postroom._internal.clock import nearest_moment
from postroom.broker import ALL_TOPICS, QueueStatus
from postroom.brokers.kafka.errors import describe, error_of
from postroom.brokers.kafka.offsets import PartitionId, commits_of, retained_offsets
from postroom.errors import BrokerUnavailable

_PEEK_TIMEOUT = 1.5
"""Seconds to wait for the first unread records; half of what a monitor allows a broker."""
_PEEKING = {
    "enable.partition.eof": True,
    "max.partition.fetch.bytes": 16_384,
    "fetch.wait.max.ms": 10,
}


class Deleted(NamedTuple):
    """The offsets between a group's commit and the first record that the partition still has."""

    key: PartitionId
    offsets: range
    metadata: str | None
    """That of the commit."""


def read_lag(
    config: Mapping[str, Any],
    partitions: Mapping[str, int],
    starts: Mapping[PartitionId, int],
    timeout: float,
) -> int | None:
    """Return the records after the group's committed offsets; None if it may not read them.

    `partitions` maps topics to their number of partitions, and `starts` has the offsets that a
    new group will commit. It blocks, so run it in a thread.
    """
    with _reading(config, timeout) as reader:
        return sum(map(len, reader.unread({**reader.committed(partitions), **starts}).values()))
    return None  # `_reading` suppresses a denied read


def read_backlog(
    config: Mapping[str, Any],
    group: str,
    partitions: Mapping[str, int] | None,
    dead_topic: str,
    *,
    starts: Mapping[PartitionId, int],
    timeout: float,
) -> tuple[list[QueueStatus], list[Deleted]] | None:
    """Like `read_lag`, by topic; without `partitions`, for the topics with a committed offset."""
    queues = []
    deleted = []
    with _reading({**config, **_PEEKING}, timeout) as reader:
        committed = reader.committed(reader.all_topics() if partitions is None else partitions)
        was_read = any(offset >= 0 for offset in committed.values())
        committed.update(starts)
        topics = {topic for (topic, _), offset in committed.items() if partitions or offset >= 0}
        wanted = {*topics, dead_topic} if topics else set()
        unread = reader.unread({key: committed[key] for key in committed if key[0] in wanted})
        times = reader.first_times({key: unread[key] for key in unread if key[0] != dead_topic})
        for key, metadata in reader.metadata.items():
            if key in unread and key[0] != dead_topic and committed[key] < unread[key].start:
                deleted.append(Deleted(key, range(committed[key], unread[key].start), metadata))
        for topic in sorted(wanted):
            is_dead = topic == dead_topic
            keys = [key for key in (unread if is_dead else times) if key[0] == topic]
            count = sum(len(unread[key]) for key in keys)
            queue = QueueStatus(
                group=group,
                topic=ALL_TOPICS if is_dead else topic,
                ready=0 if is_dead else count,
                out=0,
                was_read=was_read,
                delayed=0,
                dead=count if is_dead else 0,
                oldest_at=min(filter(None, map(times.get, keys)), default=None),
            )
            queues += [queue] if count or not is_dead else []
        return queues, deleted
    return None  # `_reading` suppresses a denied read


class _Reader:
    """Reads offsets and records within one deadline, and commits nothing."""

    def __init__(self, consumer: Consumer, timeout: float) -> None:
        self.metadata: dict[PartitionId, str | None] = {}
        """That of each commit that `committed` has found."""
        self._consumer = consumer
        self._until = time.monotonic() + timeout

    @property
    def _left(self) -> float:
        return max(self._until - time.monotonic(), 0.1)

    def all_topics(self) -> dict[str, int]:
        topics = self._consumer.list_topics(timeout=self._left).topics
        return {name: len(topics[name].partitions) for name in topics if not name.startswith("__")}

    def committed(self, partitions: Mapping[str, int]) -> dict[PartitionId, int]:
        keys = [(topic, number) for topic, count in partitions.items() for number in range(count)]
        commits = commits_of(self._consumer, keys, self._left)
        for commit in commits:
            if commit.offset >= 0:
                self.metadata[commit.topic, commit.partition] = commit.metadata
        return {(commit.topic, commit.partition): commit.offset for commit in commits}

    def unread(self, committed: Mapping[PartitionId, int]) -> dict[PartitionId, range]:
        """Return the offsets after the committed ones."""
        retained = retained_offsets(self._consumer, committed, self._left)
        return {
            key: range(max(committed[key], offsets.start), offsets.stop)
            for key, offsets in retained.items()
        }

    def first_times(
        self, unread: Mapping[PartitionId, range]
    ) -> dict[PartitionId, datetime | None]:
        """Return the time of each partition's first unread record, or None if it is unknown.

        A partition with nothing unread but transaction markers is left out.
        """
        waiting = {key for key, offsets in unread.items() if offsets}
        times: dict[PartitionId, datetime | None] = dict.fromkeys(waiting)
        self._consumer.assign([TopicPartition(*key, unread[key].start) for key in waiting])
        until = min(self._until, time.monotonic() + _PEEK_TIMEOUT)
        while waiting and time.monotonic() < until:
            if (record := self._consumer.poll(0.05)) is None:
                continue
            if (key := (record.topic() or "", record.partition() or 0)) not in waiting:
                continue
            waiting.remove(key)
            self._consumer.pause([TopicPartition(*key)])
            error, milliseconds = record.error(), record.timestamp()[1]
            if error is None and milliseconds > 0:
                times[key] = nearest_moment(milliseconds * 1000)
            elif error is not None and error.name() == "_PARTITION_EOF":
                del times[key]
        return times


@contextmanager
def _reading(config: Mapping[str, Any], timeout: float) -> Iterator[_Reader]:
    """Yield a reader; a missing permission ends the block without an error."""
    try:
        with closing(Consumer(dict(config))) as consumer:
            yield _Reader(consumer, timeout)
    except KafkaException as error:
        if "AUTHORIZATION" not in error_of(error).name():
            raise BrokerUnavailable(f"cannot read the lag: {describe(error_of(error))}") from error
