"""Sample a topic's keys, to find out whether the configured partitioner would move them.

`topology` and `doctor` read the newest 500 records of up to 32 partitions, without joining a group.
Postroom's own records count only if the sample has no others. If the sample has fewer than 20 keys
of other producers, the oldest 500 records are read too. The comparison allows for one earlier
partition count, so after several increases no partitioner may fit. The commands also warn if none
fits, if there are too few keys, or if they may not read the topic.

Unless the URL names a partitioner, a relay compares before its first keyed record of a topic, and
refuses such records if exactly one other partitioner fits. If it cannot tell, it publishes.
"""

import asyncio
import math
import time
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from typing import Any, NamedTuple

from confluent_kafka import Consumer, KafkaException

from postroom._internal.logs import get_logger
from postroom.brokers.kafka.errors import describe, error_of
from postroom.brokers.kafka.mapping import ID, headers_of
from postroom.brokers.kafka.offsets import PartitionId, retained_offsets
from postroom.brokers.kafka.partitioners import (
    DEFAULT_PARTITIONER,
    ENOUGH_KEYS,
    Comparison,
    compare,
    not_compared,
)
from postroom.brokers.kafka.scan import record_batches
from postroom.brokers.kafka.topics import Topic
from postroom.errors import BrokerUnavailable, RefusedForNow

_log = get_logger("postroom.kafka")
_MAX_PARTITIONS = 32
_MAX_RECORDS = 500
"""From each end of a topic."""
_MAX_KEY_BYTES = 1024
_THREADS = 4
_SAMPLING = {
    # An open transaction would hide the records after it.
    "isolation.level": "read_uncommitted",
    "max.partition.fetch.bytes": 131_072,
}


class _Placement(NamedTuple):
    timestamp: int
    key: bytes
    partition: int
    is_foreign: bool


class PartitionerCheck:
    """Reads topics in its own threads, without joining a group."""

    def __init__(self, consumer_config: Mapping[str, Any], timeout: float) -> None:
        """Spend about `timeout` seconds at most on a topic."""
        self._config = {**consumer_config, **_SAMPLING}
        self._partitioner = consumer_config.get("partitioner", DEFAULT_PARTITIONER)
        self._timeout = timeout
        self._thread = ThreadPoolExecutor(_THREADS, thread_name_prefix="postroom-kafka-sample")
        self._is_chosen = "partitioner" in consumer_config
        self._checks: dict[str, Future[Comparison]] = {}
        self._is_closed = False

    async def close(self) -> None:
        """Abandon the unfinished checks."""
        self._is_closed = True
        await asyncio.to_thread(self._thread.shutdown)

    async def inspect(self, topic: Topic) -> Comparison:
        """Compare a sample of the topic with the configured partitioner."""
        return await asyncio.wrap_future(self._thread.submit(self._compare, topic))

    async def refusals(self, topics: Iterable[Topic], max_wait: float) -> dict[str, RefusedForNow]:
        """Return the topics whose keys would move. Raises BrokerUnavailable until that is known."""
        checks = {}
        for topic in topics:
            if topic.partitions > 1 and not (self._is_chosen or self._is_closed):
                if topic.name not in self._checks:
                    self._checks[topic.name] = self._thread.submit(self._compare_and_log, topic)
                checks[topic.name] = self._checks[topic.name]
        if running := [asyncio.wrap_future(check) for check in checks.values() if not check.done()]:
            await asyncio.wait(running, timeout=max_wait)
        if slow := [name for name, check in checks.items() if not check.done()]:
            raise BrokerUnavailable(f"still comparing the partitioner with the topic {slow[0]}")
        return {
            name: RefusedForNow(
                f"topic {name}: {check.result().text}. To publish anyway, set "
                f"partitioner={DEFAULT_PARTITIONER}",
                count_attempt=False,
            )
            for name, check in checks.items()
            if check.result().better_partitioner
        }

    def _compare_and_log(self, topic: Topic) -> Comparison:
        comparison = self._compare(topic)
        if comparison.moves_keys and not comparison.better_partitioner:
            _log.warning("topic %s: %s", topic.name, comparison.text)
        elif comparison.is_inconclusive and not self._is_closed:
            _log.info("topic %s: %s", topic.name, comparison.text)
        return comparison

    def _compare(self, topic: Topic) -> Comparison:
        if topic.partitions == 1:
            return Comparison("any partitioner fits")
        if not topic.is_readable:
            return not_compared("there is no permission to read the topic")
        try:
            sample = self._sample(topic)
        except KafkaException as error:
            return not_compared(f"reading failed ({describe(error_of(error))})")
        except TimeoutError, BrokerUnavailable:
            return not_compared("its records could not be read in time")
        return self._compare_sample(sample, topic)

    def _compare_sample(self, sample: Sequence[_Placement], topic: Topic) -> Comparison:
        if not sample:
            return Comparison("no records to compare the partitioner with")
        if change := _changed_key_schema(sample):
            return Comparison(change, moves_keys=True)
        if foreign := [record for record in sample if record.is_foreign]:
            if placements := _latest_partitions(foreign):
                return compare(placements, topic.partitions, self._partitioner)
            return not_compared("the sampled records of other producers have no keys")
        # Postroom's own records can only show that the setting has changed.
        comparison = compare(_latest_partitions(sample), topic.partitions, self._partitioner)
        if comparison.better_partitioner:
            return comparison
        return Comparison("no sampled records of other producers to compare the partitioner with")

    def _sample(self, topic: Topic) -> list[_Placement]:
        """Read the newest records, and the oldest if few of those are from other producers."""
        if self._is_closed:
            raise TimeoutError
        deadline = time.monotonic() + self._timeout
        with closing(Consumer(self._config)) as consumer:
            retained = retained_offsets(consumer, topic.keys, self._timeout)
        partitions = [partition for partition, offsets in retained.items() if offsets]
        if not partitions:
            return []
        partitions = partitions[:: math.ceil(len(partitions) / _MAX_PARTITIONS)]
        depth = _MAX_RECORDS // len(partitions)
        newest = {partition: retained[partition][-depth:] for partition in partitions}
        oldest = {partition: retained[partition][:-depth][:depth] for partition in partitions}
        sample = self._read(newest, deadline)
        if len({record.key for record in sample if record.is_foreign}) < ENOUGH_KEYS:
            sample += self._read(oldest, deadline)
        return sample

    def _read(self, ranges: Mapping[PartitionId, range], deadline: float) -> list[_Placement]:
        sample: list[_Placement] = []
        unread = {partition: offsets for partition, offsets in ranges.items() if offsets}
        if not unread:
            return sample
        with closing(record_batches(self._config, unread)) as batches:
            for batch in batches:
                sample += [
                    _Placement(
                        timestamp=record.timestamp()[1],
                        key=record.key() or b"",
                        partition=record.partition() or 0,
                        is_foreign=ID not in dict(headers_of(record.headers)),
                    )
                    for record in batch
                ]
                if unread and (self._is_closed or time.monotonic() > deadline):
                    raise TimeoutError
        return sample


def _changed_key_schema(sample: Sequence[_Placement]) -> str | None:
    """Describe a key whose newest record of ours has another schema id than that of others."""
    ours: dict[bytes, int] = {}
    theirs: dict[bytes, int] = {}
    for record in sorted(sample):
        if record.key.startswith(b"\0") and record.key[5:]:
            schema_ids = theirs if record.is_foreign else ours
            schema_ids.pop(record.key[5:], None)  # keeps the newest last
            schema_ids[record.key[5:]] = int.from_bytes(record.key[1:5])
    shared = [key for key in ours if key in theirs]
    if not shared or ours[shared[-1]] == theirs[shared[-1]]:
        return None
    our_id, their_id = ours[shared[-1]], theirs[shared[-1]]
    return (
        f"Postroom's keys have the schema id {our_id}, and those of other producers {their_id}, "
        f"so Kafka takes them for different keys; give the key serializer the schema {their_id}"
    )


def _latest_partitions(sample: Iterable[_Placement]) -> dict[bytes, int]:
    # Some partitioners place an empty key at random.
    return {
        record.key: record.partition
        for record in sorted(sample)
        if 0 < len(record.key) <= _MAX_KEY_BYTES
    }
