"""Publish a batch: validate it, send it from a thread and return one result per message.

Messages that are still queued at the timeout are discarded, even in a frozen process that may have
lost its lanes. Only the five in-flight requests per partition cannot be recalled. A record that its
topic rejects is `RefusedForNow`, and too few replicas cause `OutcomeUnknown`.

A relay reads the number of partitions again before its first publish after a `resume`, or after 10
s without a publish. Otherwise it may use the old number for 30 s.
"""

import asyncio
import math
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from itertools import groupby
from typing import Any, NamedTuple, Self, TypeGuard

from confluent_kafka import KafkaError

from postroom.brokers.client import CLOSED
from postroom.brokers.kafka import codes
from postroom.brokers.kafka.errors import describe, is_refusal, translate
from postroom.brokers.kafka.mapping import Record, record_of
from postroom.brokers.kafka.partitioner_check import PartitionerCheck
from postroom.brokers.kafka.producer import UNSENT, BatchProducer, Report
from postroom.brokers.kafka.topics import Topic, TopicAdmin
from postroom.brokers.mapping import too_large
from postroom.brokers.results import BatchResults
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    NotAttempted,
    OutcomeUnknown,
    RefusedForGood,
    RefusedForNow,
)
from postroom.message import Message

_THREADS = 16
_UNLIMITED = 2**31
_COMPRESSIBLE = 64 * 2**20
"""Larger records are not tried: Kafka closes the connection on a request over 100 MiB."""
_TOO_LARGE = frozenset({KafkaError.MSG_SIZE_TOO_LARGE, KafkaError.RECORD_LIST_TOO_LARGE})
_SENDING, _RETURNING = 0.9, 0.97
"""The fractions of the timeout at which sending stops, and at which the call returns."""
_CHECKING = 0.5
"""The fraction of the remaining time for which a call may wait for the partitioner check."""
_IDLE_AFTER = 10.0
"""Seconds without a call after which the next one reads the partition counts again."""


class Deadline(NamedTuple):
    """The deadlines of a call, in monotonic seconds."""

    sending: float
    """Nothing is sent later."""
    returning: float
    """The call returns by then, even if librdkafka hangs."""
    span: float
    """The whole timeout, in seconds."""

    @classmethod
    def after(cls, seconds: float) -> Self:
        """Return the deadlines of a call that starts now with this timeout."""
        now = time.monotonic()
        return cls(now + _SENDING * seconds, now + _RETURNING * seconds, seconds)


class _Bounds(NamedTuple):
    until: float
    lifetime: int
    batch_bytes: int


@dataclass(slots=True)
class _Item:
    position: int
    key: str | None
    record: Record
    oversized: bool = False
    """Whether it fits its topic only if it compresses well."""


class Publisher:
    """Publishes records, with a producer per call so that a stalled topic blocks no other call."""

    def __init__(
        self,
        config: Mapping[str, Any],
        topics: TopicAdmin,
        *,
        limit: int | None,
        partitioner_check: PartitionerCheck | None = None,
    ) -> None:
        """Refuse payloads over `limit` bytes, and records over their topic's limit."""
        self._config = config
        self._topics = topics
        self._limit = limit
        self._partitioner_check = partitioner_check
        self._compressed = config.get("compression.type", "none") != "none"
        self._threads = ThreadPoolExecutor(_THREADS, thread_name_prefix="postroom-kafka")
        self._idle: list[BatchProducer] = []
        self._lock = threading.Lock()
        self._making_spare = False
        self._stopped = threading.Event()
        self._probe_first = False
        """Whether the last call had an unknown outcome, so that the next one probes first."""
        self._called_at = self._resized_at = time.monotonic()
        self._partitions: dict[str, int] = {}

    async def close(self) -> None:
        """Disconnect; messages in flight get OutcomeUnknown."""
        self._stopped.set()
        await asyncio.to_thread(self._shut_down)

    async def publish(
        self, messages: Sequence[Message], deadline: Deadline
    ) -> list[BrokerError | None]:
        """Publish the messages, and return one result for each by the deadline."""
        records = [self._record(message) for message in messages]
        keys = [message.key for message in messages]
        return await self.send(records, keys, deadline)

    async def send(
        self,
        records: Sequence[Record | RefusedForGood],
        keys: Sequence[str | None],
        deadline: Deadline,
    ) -> list[BrokerError | None]:
        """Send records that are already encoded; `keys` are their ordering keys."""
        names = {one.topic for one in records if isinstance(one, Record)}
        self._expire_if_idle()
        try:
            if self._probe_first:
                await self._topics.ping(deadline.sending - time.monotonic())
            topics = await self._topics.describe_topics(names, deadline.sending - time.monotonic())
            writable = [topic for topic in topics.values() if isinstance(topic, Topic)]
            self._follow_partitions(writable)
            checked = await self._check_partitioner(records, writable, deadline)
        except BrokerUnavailable as error:
            return [error] * len(records)
        limits = {topic.name: topic.limit or _UNLIMITED for topic in writable}
        results = BatchResults(keys)
        todo = []
        for position, (record, key) in enumerate(zip(checked, keys, strict=True)):
            if results.stopped and results.skip_if_stopped(position):
                continue
            if isinstance(record, Record) and (
                record.bound <= limits.get(record.topic, -1) or not _precheck(record, topics)
            ):
                todo.append(_Item(position, key, record))
            elif (
                self._compressed
                and isinstance(record, Record)
                and isinstance(_precheck(record, topics), RefusedForGood)
                and record.size <= _COMPRESSIBLE
            ):
                # The limit applies to the compressed size, which only the broker learns.
                todo.append(_Item(position, key, record, oversized=True))
            else:
                results.record(position, _precheck(record, topics))
        if not todo:
            return results.as_list()
        found = await self._send_until(todo, results, deadline, min(limits.values()))
        for item in todo:
            if isinstance(found[item.position], OutcomeUnknown):
                # The topic may have been deleted, and librdkafka would wait for it to reappear.
                self._topics.invalidate(item.record.topic)
        return found

    def _expire_if_idle(self) -> None:
        previous, self._called_at = self._called_at, time.monotonic()
        if self._called_at - previous > _IDLE_AFTER:
            self._topics.invalidate_all()

    def _follow_partitions(self, topics: Sequence[Topic]) -> None:
        """Replace the producers if a topic has grown: each would keep its old count for 30 s."""
        for topic in topics:
            if self._partitions.setdefault(topic.name, topic.partitions) != topic.partitions:
                self._partitions[topic.name] = topic.partitions
                with self._lock:
                    outdated, self._idle, self._resized_at = self._idle, [], time.monotonic()
                for producer in outdated:
                    producer.broken = True
                    self._release(producer)

    async def _check_partitioner(
        self, records: Sequence[Record | RefusedForGood], writable: list[Topic], deadline: Deadline
    ) -> Sequence[Record | BrokerError]:
        """Return the records, with a refusal in place of each whose key would move."""
        if self._partitioner_check is None:
            return records
        names = {record.topic for record in records if _is_hashed(record)}
        max_wait = _CHECKING * (deadline.sending - time.monotonic())
        keyed = [topic for topic in writable if topic.name in names]
        refusals = await self._partitioner_check.refusals(keyed, max_wait)
        if self._stopped.is_set():
            raise BrokerUnavailable(CLOSED)
        if not refusals:
            return records
        return [refusals.get(one.topic, one) if _is_hashed(one) else one for one in records]

    async def _send_until(
        self, todo: Sequence[_Item], results: BatchResults, deadline: Deadline, batch_bytes: int
    ) -> list[BrokerError | None]:
        """Send in a thread; return the results when it finishes or the deadline passes."""
        lifetime = max(math.ceil(deadline.span), 1)
        bounds = _Bounds(deadline.sending, lifetime, batch_bytes)
        known = results.as_list()
        loop = asyncio.get_running_loop()
        sending = loop.run_in_executor(self._threads, self._deliver, todo, results, bounds)
        left = max(deadline.returning - time.monotonic(), 0)
        if (await asyncio.wait((sending,), timeout=left))[0]:
            sending.result()
            return results.as_list()
        # No thread was free, or librdkafka hangs. A job that starts this late sends nothing.
        sending.cancel()
        self._probe_first = True
        for item in todo:
            known[item.position] = _timed_out()
        return known

    def _record(self, message: Message) -> Record | RefusedForGood:
        size = len(message.payload)
        if self._limit is not None and size > self._limit:
            return too_large(size, self._limit)
        try:
            return record_of(message)
        except RefusedForGood as error:
            return error

    # These run in the call's worker thread

    def _deliver(self, todo: Sequence[_Item], results: BatchResults, bounds: _Bounds) -> None:
        for oversized, items in groupby(todo, key=lambda item: item.oversized):
            if oversized:
                # In a batch, a refusal would leave the outcome of other records unknown.
                self._one_by_one([(item, UNSENT) for item in items], results, bounds)
            else:
                self._in_batches(list(items), results, bounds)
        self._probe_first = any(
            isinstance(result, OutcomeUnknown) for result in results.known.values()
        )

    def _in_batches(self, todo: Sequence[_Item], results: BatchResults, bounds: _Bounds) -> None:
        for part in _parts(todo):
            items = part
            if results.stopped:
                items = [item for item in part if not results.skip_if_stopped(item.position)]
            reports = self._reports(items, bounds, unbatched=False)
            if not any(reports):
                continue
            left: list[tuple[_Item, Report]] = []
            refused = any(_refusal(one) for one in reports)
            for item, report in zip(items, reports, strict=True):
                if refused and (report is UNSENT or _refusal(report)):
                    # Kafka refuses a whole batch, possibly because of another message.
                    left.append((item, report))
                else:
                    results.record(item.position, _result(report))
            self._one_by_one(left, results, bounds)

    def _one_by_one(
        self, left: list[tuple[_Item, Report]], results: BatchResults, bounds: _Bounds
    ) -> None:
        """Send each record in its own batch, one per key at a time, to get individual results."""
        while left := [pair for pair in left if not results.skip_if_stopped(pair[0].position)]:
            wave: list[_Item] = []
            later: list[tuple[_Item, Report]] = []
            seen = set()
            for item, report in left:
                if item.key in seen:
                    later.append((item, report))
                else:
                    wave.append(item)
                    seen |= {item.key} - {None}
            if time.monotonic() >= bounds.until:
                late = NotAttempted("the publish timeout expired before it was sent")
                for item, report in left:
                    if not results.skip_if_stopped(item.position):
                        refusal = isinstance(report, KafkaError)
                        results.record(item.position, _result(report) if refusal else late)
                return
            reports = self._reports(wave, bounds, unbatched=True)
            for item, report in zip(wave, reports, strict=True):
                if _refusal(report):
                    self._topics.invalidate(item.record.topic)
                results.record(item.position, _result(report, alone=True))
            left = later

    def _reports(self, items: Sequence[_Item], bounds: _Bounds, *, unbatched: bool) -> list[Report]:
        if not items or time.monotonic() >= bounds.until:
            return [UNSENT] * len(items)
        try:
            producer = self._acquire(bounds, unbatched=unbatched)
        except BrokerUnavailable as error:
            return [error] * len(items)
        try:
            records = [item.record for item in items]
            return producer.send(records, until=bounds.until, stopped=self._stopped.is_set)
        finally:
            self._release(producer)

    def _acquire(self, bounds: _Bounds, *, unbatched: bool) -> BatchProducer:
        _, lifetime, batch_bytes = bounds
        with self._lock:
            for number, producer in enumerate(self._idle):
                if (
                    producer.unbatched == unbatched
                    and producer.batch_bytes <= batch_bytes
                    and lifetime <= producer.lifetime <= 2 * lifetime
                ):
                    return self._idle.pop(number)
            short = not (unbatched or self._making_spare)
            self._making_spare = self._making_spare or short
        if short:
            with suppress(RuntimeError):  # closing
                self._threads.submit(self._make_spare, bounds)
        return BatchProducer(
            self._config, batch_bytes=batch_bytes, lifetime=lifetime, unbatched=unbatched
        )

    def _make_spare(self, bounds: _Bounds) -> None:
        """Create a spare producer in the background.

        A new producer needs up to a second before it can send. Without a spare, the first
        concurrent publish would incur that delay, possibly long after startup.
        """
        _, lifetime, batch_bytes = bounds
        try:
            with suppress(BrokerUnavailable):  # reported by the next call that needs a producer
                self._release(
                    BatchProducer(
                        self._config, batch_bytes=batch_bytes, lifetime=lifetime, unbatched=False
                    )
                )
        finally:
            self._making_spare = False

    def _release(self, producer: BatchProducer) -> None:
        with self._lock:
            is_usable = not producer.broken and producer.created_at >= self._resized_at
            if is_usable and not self._stopped.is_set():
                self._idle.append(producer)
                return
        # Destroying a producer joins its threads, which must not delay the results.
        try:
            self._threads.submit(producer.destroy)
        except RuntimeError:  # closing: `close` waits for this thread anyway
            producer.destroy()

    def _shut_down(self) -> None:
        self._threads.shutdown(wait=True)
        with self._lock:
            producers, self._idle = self._idle, []
        for producer in producers:
            producer.destroy()


def _is_hashed(record: Record | RefusedForGood) -> TypeGuard[Record]:
    """Return whether the partitioner places the record by its key."""
    return isinstance(record, Record) and bool(record.key) and record.partition < 0


def _precheck(
    record: Record | BrokerError, topics: Mapping[str, Topic | BrokerError]
) -> BrokerError | None:
    if isinstance(record, BrokerError):
        return record
    topic = topics[record.topic]
    if isinstance(topic, BrokerError):
        return topic
    if record.partition >= topic.partitions:
        return RefusedForNow(
            f"the topic {topic.name} has no partition {record.partition}: it has "
            f"{topic.partitions}, counted from 0"
        )
    if topic.limit is not None and (size := record.size) > topic.limit:
        return RefusedForGood(
            f"its record has {size} bytes, but the topic {topic.name} allows "
            f"{topic.limit} (max.message.bytes)"
        )
    return None


def _parts(todo: Sequence[_Item]) -> Iterator[list[_Item]]:
    """Split so that no key spans two partitions in a part: a refusal stops only its own."""
    if len({(item.record.topic, item.record.partition) for item in todo}) == 1:
        yield list(todo)
        return
    part: list[_Item] = []
    seen: dict[str, tuple[str, int]] = {}
    for item in todo:
        target = (item.record.topic, item.record.partition)
        if item.key is not None and seen.setdefault(item.key, target) != target:
            yield part
            part, seen = [], {item.key: target}
        part.append(item)
    yield part


def _refusal(report: Report) -> bool:
    return isinstance(report, KafkaError) and is_refusal(report)


def _result(report: Report, *, alone: bool = False) -> BrokerError | None:
    if report is None or isinstance(report, BrokerUnavailable):
        return report
    if report is UNSENT or report.code() in _NO_ANSWER:
        return _timed_out()
    if alone and report.code() in _TOO_LARGE:
        return RefusedForGood(describe(report))
    return translate(report)


def _timed_out() -> OutcomeUnknown:
    return OutcomeUnknown("Kafka did not confirm it in time", timed_out=True)


_NO_ANSWER = frozenset(
    {
        codes.PURGE_INFLIGHT,
        codes.PURGE_QUEUE,
        codes.MSG_TIMED_OUT,
    }
)
