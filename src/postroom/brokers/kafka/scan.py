"""Read a topic's records without joining a group."""

import asyncio
import heapq
import time
from collections.abc import AsyncGenerator, Generator, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

from confluent_kafka import OFFSET_END, Consumer, KafkaException, TopicPartition
from confluent_kafka import Message as KafkaRecord

from postroom.broker import Sample
from postroom.brokers.kafka.errors import describe, error_of
from postroom.brokers.kafka.mapping import (
    GROUP,
    ID,
    PART,
    headers_of,
    message_of,
    native_id_of,
    without_copied_identity,
)
from postroom.brokers.kafka.offsets import PartitionId, offsets_at, retained_offsets
from postroom.brokers.kafka.topics import Topic
from postroom.errors import BrokerUnavailable
from postroom.message.chain import OUTBOX
from postroom.store.external import Published

_BATCH, _BATCH_BYTES = 2000, 16_777_216
_POLL_TIMEOUT = 0.05
_STALL_TIMEOUT = 30.0
"""Seconds without a record after which an unfinished scan fails."""
_SCANNING = {"enable.partition.eof": True, "fetch.wait.max.ms": 10, "fetch.queue.backoff.ms": 10}
_SAMPLE_READS = 5_000
"""Shared among the partitions of a sample, which bounds its time if there are many."""
_SEQ_DIGITS = 18
"""Any number of this length fits the column."""


async def scan(
    config: Mapping[str, Any], topic: Topic, since_ms: int, timeout: float
) -> AsyncGenerator[list[Published]]:
    """Yield the records from that time to the topic's current end. Raises BrokerUnavailable."""
    loop, batches = asyncio.get_running_loop(), _batches(config, topic, since_ms, timeout)
    # One thread, so that after a cancellation the client is closed only once its poll has ended.
    with ThreadPoolExecutor(1) as thread:
        try:
            while (batch := await loop.run_in_executor(thread, next, batches, None)) is not None:
                yield batch
        except KafkaException as error:
            raise BrokerUnavailable(describe(error_of(error))) from error
        finally:
            await loop.run_in_executor(thread, batches.close)


def is_truncated(config: Mapping[str, Any], topic: Topic, since_ms: int, timeout: float) -> bool:
    """Return whether a partition has lost all records before that time, and so maybe later ones."""
    recent, retained = (_offset_ranges(config, topic, ms, timeout) for ms in (since_ms, 0))
    return any(0 < recent[key].start <= retained[key].start for key in recent.keys() & retained)


def count_dead_letters(
    config: Mapping[str, Any], topic: Topic, group: str, timeout: float
) -> int | None:
    """Return the topic's size, or None unless its first records are the group's dead letters."""
    with closing(Consumer(dict(config))) as consumer:
        retained = retained_offsets(consumer, topic.keys, timeout)
    for record in read_records(config, {key: offsets[:1] for key, offsets in retained.items()}):
        headers = dict(headers_of(record.headers))
        if headers.get(GROUP) != group.encode() and PART not in headers:
            return None
    return sum(map(len, retained.values()))


def read_samples(
    config: Mapping[str, Any],
    topics: Mapping[str, Topic],
    limit: int,
    timeout: float,
    has_source: bool,
) -> list[Sample]:
    """Return the newest records of these topics, oldest first. Raises KafkaException."""
    with closing(Consumer(dict(config))) as consumer:
        keys = [key for topic in topics.values() for key in topic.keys]
        retained = retained_offsets(consumer, keys, timeout)
    partitions = sum(1 for offsets in retained.values() if offsets) or 1
    depth = min(limit, max(limit, _SAMPLE_READS) // partitions + 1)
    # A transaction marker may follow each record.
    ranges = {key: offsets[-2 * depth :] for key, offsets in retained.items()}
    newest = heapq.nlargest(limit, _dated(read_records(config, ranges)))
    return [_sample(record, topics, has_source=has_source) for *_, record in reversed(newest)]


def _dated(records: Iterator[KafkaRecord]) -> Iterator[tuple[int, int, KafkaRecord]]:
    """Prefix a sort key that keeps each partition's order, even if its timestamps go back."""
    latest: dict[PartitionId, int] = {}
    for number, record in enumerate(records):
        key = _partition_of(record)
        latest[key] = max(latest.get(key, 0), record.timestamp()[1])
        yield latest[key], number, record


def read_records(
    config: Mapping[str, Any], ranges: Mapping[PartitionId, range]
) -> Iterator[KafkaRecord]:
    """Yield the records at these offsets. It blocks, and raises KafkaException."""
    if unread := {key: offsets for key, offsets in ranges.items() if offsets}:
        for batch in record_batches(config, unread):
            yield from (
                record for record in batch if record.offset() in ranges[_partition_of(record)]
            )


def _sample(record: KafkaRecord, topics: Mapping[str, Topic], *, has_source: bool) -> Sample:
    topic, partition = _partition_of(record)
    headers = headers_of(record.headers)
    if has_source:
        headers = without_copied_identity(headers, record.value())
    return Sample(
        message=message_of(topic, record.key(), record.value(), headers),
        native_id=native_id_of(topic, partition, record.offset() or 0, record.timestamp()[1]),
        is_partitioned=topics[topic].partitions > 1,
    )


def _partition_of(record: KafkaRecord) -> PartitionId:
    return record.topic() or "", record.partition() or 0


def _batches(
    config: Mapping[str, Any], topic: Topic, since_ms: int, timeout: float
) -> Generator[list[Published]]:
    unread = _offset_ranges(config, topic, since_ms, timeout)
    with closing(record_batches(config, unread)) as batches:
        for batch in batches:
            yield [published for record in batch if (published := _published(record))]


def record_batches(
    config: Mapping[str, Any], unread: dict[PartitionId, range]
) -> Generator[list[KafkaRecord]]:
    """Yield batches, which may be empty, and remove each finished partition from `unread`."""
    with closing(Consumer({**config, **_SCANNING})) as consumer:
        consumer.assign([TopicPartition(*key, offsets.start) for key, offsets in unread.items()])
        deadline = time.monotonic() + _STALL_TIMEOUT
        while unread:
            if time.monotonic() > deadline:
                raise BrokerUnavailable("the end of the topic was not reached in time")
            batch, advanced = _read_batch(consumer, unread)
            yield batch
            if advanced:
                deadline = time.monotonic() + _STALL_TIMEOUT


def _offset_ranges(
    config: Mapping[str, Any], topic: Topic, since_ms: int, timeout: float
) -> dict[tuple[str, int], range]:
    # With read_committed, another producer's open transaction would hide the records after it.
    with closing(Consumer({**config, "isolation.level": "read_uncommitted"})) as consumer:
        starts = offsets_at(consumer, topic.keys, since_ms, timeout)
        ends = offsets_at(consumer, topic.keys, OFFSET_END, timeout)
    return {key: range(start, ends[key]) for key, start in starts.items() if 0 <= start < ends[key]}


def _read_batch(
    consumer: Consumer, unread: dict[tuple[str, int], range]
) -> tuple[list[KafkaRecord], bool]:
    """Return the next records, and whether any partition advanced; remove finished partitions."""
    batch, advanced, size = [], False, 0
    for _ in range(_BATCH):
        if not unread or size > _BATCH_BYTES or (record := consumer.poll(_POLL_TIMEOUT)) is None:
            break
        error = record.error()
        # The client looks up its group, although it does not need one.
        if error and error.name() not in {"_PARTITION_EOF", "GROUP_AUTHORIZATION_FAILED"}:
            raise KafkaException(error)
        if (key := _partition_of(record)) not in unread:
            continue
        advanced = True
        if not error:
            batch.append(record)
            size += len(record)
        next_offset = (record.offset() or 0) + (0 if error else 1)
        if next_offset >= unread[key].stop:
            del unread[key]
            consumer.pause([TopicPartition(*key)])
    return batch, advanced


def _published(record: KafkaRecord) -> Published | None:
    """Return None for a record of another producer, which may have any headers."""
    headers = dict(headers_of(record.headers))
    seq, message_id, outbox = (
        (headers.get(name) or b"").decode(errors="replace") for name in ("postroom-seq", ID, OUTBOX)
    )
    if not seq.isdecimal() or len(seq) > _SEQ_DIGITS or "\0" in message_id:
        return None
    return Published(int(seq), message_id, outbox or None)
