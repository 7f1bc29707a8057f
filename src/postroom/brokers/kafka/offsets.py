"""Look up offsets, and wait for a partition's leader or a group's coordinator if necessary.

The client fails these requests at once during an election, or just after a topic was created.
The functions block, and raise KafkaException.
"""

import time
from collections.abc import Callable, Collection, Iterable

from confluent_kafka import (
    OFFSET_BEGINNING,
    OFFSET_END,
    Consumer,
    KafkaError,
    KafkaException,
    TopicPartition,
)

from postroom.broker import Gap
from postroom.brokers.kafka.errors import error_of

PartitionId = tuple[str, int]
"""A topic and a partition number."""
_Request = Callable[[list[TopicPartition], float], list[TopicPartition]]

_RETRY_DELAY = 0.1
_ELECTION_ERRORS = frozenset(
    {
        KafkaError.LEADER_NOT_AVAILABLE,
        KafkaError.NOT_LEADER_FOR_PARTITION,
        KafkaError.OFFSET_NOT_AVAILABLE,
        KafkaError.FENCED_LEADER_EPOCH,
        KafkaError.UNKNOWN_LEADER_EPOCH,
        KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
        KafkaError.COORDINATOR_NOT_AVAILABLE,
        KafkaError.NOT_COORDINATOR,
    }
)


def committed_offsets(
    consumer: Consumer, keys: Iterable[PartitionId], timeout: float
) -> dict[PartitionId, int]:
    """Return the committed offsets of the consumer's group; negative where it has none."""
    return _offsets_of(commits_of(consumer, keys, timeout))


def commits_of(
    consumer: Consumer, keys: Iterable[PartitionId], timeout: float
) -> list[TopicPartition]:
    """Like `committed_offsets`, but with their metadata."""
    partitions = [TopicPartition(*key) for key in keys]
    return _look_up(consumer.committed, partitions, timeout)


def offsets_at(
    consumer: Consumer, keys: Iterable[PartitionId], timestamp_ms: int, timeout: float
) -> dict[PartitionId, int]:
    """Return each partition's first offset at or after that time; negative where it has none."""
    partitions = [TopicPartition(*key, timestamp_ms) for key in keys]
    return _offsets_of(_look_up(consumer.offsets_for_times, partitions, timeout))


def retained_offsets(
    consumer: Consumer, keys: Collection[PartitionId], timeout: float
) -> dict[PartitionId, range]:
    """Return the offsets that each partition still has."""
    deadline = time.monotonic() + timeout
    # As timestamps, these two constants ask for the first and the next offset.
    first = offsets_at(consumer, keys, OFFSET_BEGINNING, timeout)
    end = offsets_at(consumer, keys, OFFSET_END, max(deadline - time.monotonic(), _RETRY_DELAY))
    return {key: range(first[key], end[key]) for key in keys}


def gap_of(group: str, key: PartitionId, topic_id: str, offsets: range, *, is_certain: bool) -> Gap:
    """Return the gap of deleted offsets; `is_certain` if they are messages that the group reads."""
    topic, number = key
    log = f"partition {number} of {topic} (id {topic_id})"
    # Most clients commit the offset after a transaction's last record, which is its marker.
    may_be_marker = len(offsets) == 1 and offsets.start > 0
    return Gap(
        group=group,
        topic=topic,
        log=log,
        start=offsets.start,
        end=offsets.stop,
        is_certain=is_certain and not may_be_marker,
    )


def _look_up(
    request: _Request, partitions: list[TopicPartition], timeout: float
) -> list[TopicPartition]:
    if not partitions:
        return []
    deadline = time.monotonic() + timeout
    while True:
        try:
            return _checked(request(partitions, timeout))
        except KafkaException as error:
            timeout = deadline - time.monotonic() - _RETRY_DELAY
            if timeout <= 0 or error_of(error).code() not in _ELECTION_ERRORS:
                raise
        time.sleep(_RETRY_DELAY)


def _checked(replies: list[TopicPartition]) -> list[TopicPartition]:
    for reply in replies:
        if reply.error is not None:
            raise KafkaException(reply.error)
    return replies


def _offsets_of(replies: list[TopicPartition]) -> dict[PartitionId, int]:
    return {(reply.topic, reply.partition): reply.offset for reply in replies}
