"""Poll Kafka, commit offsets and handle rebalances in a subscription's own thread.

Only this thread uses the Kafka consumer, and it keeps polling however long handlers take.

A rebalance stops only the partitions that move, but the consumer receives nothing else while it
waits for their handlers. A running consumer finds new partitions within about 10 s, and reads them
from their beginning. It resumes a deleted or forbidden topic when that is available again.
"""

import threading
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Protocol

from confluent_kafka import (
    OFFSET_BEGINNING,
    OFFSET_INVALID,
    KafkaError,
    KafkaException,
    TopicPartition,
)
from confluent_kafka import Message as KafkaMessage

# Tracing libraries replace `confluent_kafka.Consumer` with one that fails on binary trace headers.
from confluent_kafka.cimpl import Consumer

from postroom._internal.logs import get_logger
from postroom.broker import Source
from postroom.brokers.kafka import codes
from postroom.brokers.kafka.errors import ConnectionState, describe, error_of
from postroom.brokers.kafka.mapping import headers_of, message_of, without_copied_identity
from postroom.brokers.kafka.offsets import offsets_at
from postroom.brokers.kafka.partition import (
    Partition,
    Received,
    commit_metadata,
    delivered_below,
    is_from_relay,
    is_stale_commit,
    parse_markers,
    parse_reserve,
)
from postroom.brokers.kafka.start import commit_start

_log = get_logger("postroom.kafka")
_TICK = 0.05
_COMMIT_INTERVAL = 0.1
_COMMIT_TIMEOUT = 10.0
_LOOKUP_TIMEOUT = 1.0
"""Seconds to wait for the first offsets of partitions."""
_REVOKE_TIMEOUT = 1.0
"""Seconds to wait for in-flight messages before a rebalance moves their partition."""
_PROBE_AFTER = 2.0
"""Seconds without a record after which the cluster is probed."""
_UNRESPONSIVE_AFTER = 5.0
"""Seconds without a record, after all brokers were down, until this client checks its connection.

The probe uses another client, which may have reconnected while this one has not.
"""
_POLL_BATCH = 500
_MIN_READ_AHEAD = 1000
"""Undelivered records that each partition may have before fetching from it pauses."""
_PAUSE_BYTES = 16_777_216
"""Unfinished bytes of a partition at which fetching from it pauses."""
PartitionKey = tuple[str, int]

_TERMINAL = frozenset({codes.UNKNOWN_TOPIC, codes.UNKNOWN_PARTITION, codes.FATAL})
"""Client-side errors that end the subscription."""
_STALE_OFFSET = (
    "partition %d of %s is read from its beginning, because its offset was committed for another "
    "topic of that name: the topic was created again, or mirrored from another cluster"
)
_GAP = (
    "partition %d of %s stops at offset %d, but later records may have been handled; the old "
    "consumer would repeat them, so run with concurrency=1 before you switch back to it"
)
_STALLED = (
    "partition %d of %s has stopped for all keys: its read-ahead is full of %d records that wait "
    "for retries, the first at offset %d, and it continues when their handler succeeds or they "
    'become dead letters; fix that failure, or use mode="direct", which moves a failing key\'s '
    "messages to the database"
)


class PollerEvents(Protocol):
    """Callbacks from the polling thread to its subscription; they run in that thread."""

    def changed(self) -> None:
        """Signal that records arrived or became deliverable."""

    def assigned(self) -> None:
        """Signal that partitions were assigned."""

    def deleted(self, partition: Partition, offsets: range) -> None:
        """Signal that unread offsets were deleted; they are in `partition.unrecorded`."""

    def failed(self, reason: str) -> None:
        """Signal that the subscription has failed."""

    def suspect_outage(self) -> None:
        """Signal that the cluster may be unreachable; the client keeps trying."""

    def ended(self) -> None:
        """Signal that the thread has left the group."""


class Poller:
    """The polling thread of one subscription. `lock` guards the partitions."""

    def __init__(
        self,
        config: Mapping[str, Any],
        topics: Mapping[str, str],
        events: PollerEvents,
        *,
        prefetch: int,
        session_timeout: float,
        source: Source,
        starts: Mapping[PartitionKey, int],
    ) -> None:
        """Prepare to consume `topics`, a mapping of names to topic ids.

        After `session_timeout` seconds without a poll, the group removes this consumer. `starts`
        are the first offsets of a group, if they could not be committed before joining.
        """
        self.lock = threading.Condition()
        """Guards the partitions; notified when a delivery of a revoked partition ends."""
        self.partitions: dict[PartitionKey, Partition] = {}
        self.losses = 0
        """How often partitions were taken away."""
        self.polled = time.monotonic()
        """The monotonic time of the last poll."""
        self._revoked: set[PartitionKey] = set()
        """The partitions that were ever taken away; the client keeps its positions in them."""
        self._state = ConnectionState()
        self._config = {**config, "error_cb": self._on_error, "on_commit": self._on_commit}
        self._topics = topics
        self._has_source = source != Source()
        self._is_takeover = source.group is not None
        self._starts = starts
        self._events = events
        self._prefetch = prefetch
        self._ahead = max(2 * prefetch, 200)
        self._session_timeout = session_timeout
        self._stop = threading.Event()
        self._final_commit = True
        """Whether to commit at the end."""
        self._frozen = threading.Event()
        self._committing = False
        """Whether a commit is in flight."""
        self._commit_sent_at = 0.0
        self._next_commit = 0.0
        self._next_skip = 0.0
        self._last_read_at = time.monotonic()
        """When a record last arrived, or the cluster was last probed."""
        self._down_at: float | None = None
        """When this client lost all brokers; None after the next record or connection check."""
        self._thread = threading.Thread(target=self._run, name="postroom-kafka", daemon=True)

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def stop(self, *, commit: bool = True) -> None:
        """Make the thread leave the group, after a final commit unless `commit` is False."""
        self._final_commit = commit
        self._stop.set()
        self._frozen.clear()
        with self.lock:
            self.lock.notify_all()

    def freeze(self, *, frozen: bool = True) -> None:
        """Stop polling to simulate a frozen process; for tests."""
        (self._frozen.set if frozen else self._frozen.clear)()

    @property
    def evicted(self) -> bool:
        """Whether the last poll is so long ago that the group has removed this consumer."""
        return time.monotonic() - self.polled > self._session_timeout

    def _run(self) -> None:
        consumer: Consumer | None = None
        try:
            consumer = Consumer(self._config)
            consumer.subscribe(
                list(self._topics),
                on_assign=self._on_assign,
                on_revoke=self._on_revoke,
                on_lost=self._on_lost,
            )
            while not self._stop.is_set():
                self._poll(consumer)
            if self._final_commit:
                self._skip_unreadable(consumer, is_idle=False)
        except Exception as error:  # noqa: BLE001 - every error must reach the subscription
            self._events.failed(describe(error_of(error)))
        finally:
            if consumer is not None:
                self._leave(consumer)
            self._events.ended()

    def _poll(self, consumer: Consumer) -> None:
        while self._frozen.is_set():
            time.sleep(_TICK)
        first = consumer.poll(_TICK)
        self.polled = time.monotonic()
        if first is not None:
            self._last_read_at, self._down_at = self.polled, None
            self._receive([first, *consumer.consume(_POLL_BATCH, 0)])
            self._check_skipped(consumer)
        elif self.polled - self._last_read_at > _PROBE_AFTER:
            # The client itself takes about 15 s to detect a dead connection.
            self._last_read_at = self.polled
            self._events.suspect_outage()
            if not self.partitions:
                # The client can forget all brokers without an error (librdkafka issue 5301).
                # It then loses its partitions, and never joins again.
                self._check_connection(consumer, min(self._session_timeout / 2, _COMMIT_TIMEOUT))
        if self._down_at is not None and self.polled - self._down_at > _UNRESPONSIVE_AFTER:
            self._check_connection(consumer, timeout=1)
        if self.polled >= self._next_skip:
            self._next_skip = self.polled + _COMMIT_INTERVAL
            self._skip_unreadable(consumer, is_idle=first is None)
        self._commit(consumer)
        self._pause_and_resume(consumer)

    def _check_connection(self, consumer: Consumer, timeout: float) -> None:
        self._down_at = None
        try:
            consumer.list_topics(next(iter(self._topics)), timeout=timeout)
        except KafkaException as error:
            self._events.failed(f"the consumer could not reconnect ({describe(error_of(error))})")

    def _receive(self, messages: Iterable[KafkaMessage]) -> None:
        records = []
        for message in messages:
            error = message.error()
            if error is None:
                records.append(_received(message, has_source=self._has_source))
            elif error.code() > 0 or error.code() in _TERMINAL or error.fatal():
                # Positive codes come from the broker. The client reports them only if retrying
                # cannot help, but still keeps retrying.
                self._events.failed(describe(error))
        with self.lock:
            for partition_key, record in records:
                partition = self.partitions.get(partition_key)
                if partition is not None:
                    partition.receive(record)
        if records:
            self._events.changed()

    # Offsets

    def _check_skipped(self, consumer: Consumer) -> None:
        with suppress(KafkaException):  # `skipped` holds the commit back until the next call
            for partition in self.partitions.values():
                if partition.skipped:
                    self._find_deleted(consumer, partition, is_idle=False)

    def _skip_unreadable(self, consumer: Consumer, *, is_idle: bool) -> None:
        """Move past the offsets that have no record, and report those that were deleted.

        A group that stayed at a transaction marker would show a gap once Kafka deletes that.
        Never call it from a callback, where the client's position may include unreceived records.
        """
        partitions = dict(self.partitions)
        with suppress(KafkaException):
            positions = consumer.position([TopicPartition(*key) for key in partitions])
            for position in positions:
                key = position.topic, position.partition
                partition = partitions[key]
                # Until a record arrives, the position may be left from an earlier assignment.
                has_records = partition.arrived > (partition.start or 0)
                is_current = has_records or key not in self._revoked
                if is_current or (is_idle and position.offset == partition.arrived + 1):
                    with self.lock:
                        partition.skip_to(position.offset)
                if is_idle or partition.skipped:
                    self._find_deleted(consumer, partition, is_idle=is_idle)
                # The records after a gap do not show what it held.
                if has_records and not (partition.is_from_relay or partition.unrecorded):
                    partition.has_markers = bool(partition.has_markers)

    def _find_deleted(self, consumer: Consumer, partition: Partition, *, is_idle: bool) -> None:
        key = partition.topic, partition.number
        # Each successful fetch updates the cached value.
        log_start, _ = consumer.get_watermark_offsets(TopicPartition(*key), cached=True)
        if log_start < 0 and partition.skipped:
            log_start = offsets_at(consumer, [key], OFFSET_BEGINNING, _LOOKUP_TIMEOUT)[key]
        with self.lock:
            if is_idle:  # otherwise, the client may still have those records
                partition.skip_to(log_start)
            deleted = partition.find_deleted(log_start)
        for offsets in deleted:
            self._events.deleted(partition, offsets)

    def _commit(self, consumer: Consumer) -> None:
        now = time.monotonic()
        if self._committing and now - self._commit_sent_at < _COMMIT_TIMEOUT:
            return
        with self.lock:
            urgent = any(partition.needs_reserve for partition in self.partitions.values())
            if not urgent and now < self._next_commit:
                return
            commits = {
                partition_key: desired
                for partition_key, partition in self.partitions.items()
                if not (partition.lost or partition.skipped)
                and (desired := partition.desired()) is not None
            }
        if not commits:
            return
        self._committing, self._commit_sent_at = True, now
        self._next_commit = now + _COMMIT_INTERVAL
        try:
            consumer.commit(offsets=self._offsets(commits), asynchronous=True)
        except KafkaException:
            self._committing = False

    def _on_commit(self, error: KafkaError | None, offsets: list[TopicPartition]) -> None:
        """Record the result of a commit; offsets that failed are committed again later.

        Only the offsets in the reply are trusted, because it may belong to an earlier commit.
        """
        self._committing = False
        if error is not None:
            return
        with self.lock:
            for one in offsets:
                partition = self.partitions.get((one.topic, one.partition))
                reserve = parse_reserve(one.metadata)
                if one.error is None and partition is not None and reserve is not None:
                    partition.confirm((one.offset, reserve))
        self._events.changed()

    def _commit_final(self, consumer: Consumer, partition_keys: Iterable[PartitionKey]) -> None:
        """Commit the exact positions synchronously, while the partitions are still assigned."""
        with self.lock:
            commits = {
                partition_key: desired
                for partition_key in partition_keys
                if (partition := self.partitions.get(partition_key)) is not None
                and not partition.skipped
                and (desired := partition.desired(final=True)) is not None
            }
        if commits:
            with suppress(KafkaException):  # uncommitted records are redelivered
                consumer.commit(offsets=self._offsets(commits), asynchronous=False)

    def _offsets(self, commits: Mapping[PartitionKey, tuple[int, int]]) -> list[TopicPartition]:
        offsets = []
        for (topic, number), (position, reserve) in commits.items():
            has_markers = self.partitions[topic, number].has_markers
            metadata = commit_metadata(reserve, self._topics[topic], has_markers=has_markers)
            offsets.append(TopicPartition(topic, number, position, metadata=metadata))
        return offsets

    # Rebalances

    def _on_assign(self, consumer: Consumer, given: list[TopicPartition]) -> None:
        try:
            if given and self._starts:
                commit_start(consumer, self._starts, self._topics, _COMMIT_TIMEOUT)
                self._starts = {}
            known = consumer.committed(given, timeout=_COMMIT_TIMEOUT) if given else []
        except KafkaException as error:
            # Do not raise: the client turns an exception from this callback into an object that is
            # not an exception, which no `except` catches.
            self._events.failed(describe(error_of(error)))
            return
        if wrong := next((one.error for one in known if one.error is not None), None):
            self._events.failed(describe(wrong))
            return
        new = [commit for commit in known if commit.offset == OFFSET_INVALID]
        log_starts = _log_starts(consumer, _keys(new))
        with self.lock:
            for one in known:
                # Kafka drops the offsets of a deleted topic, but a consumer that was stopping or
                # had not noticed may have committed them again for the recreated topic.
                is_stale = is_stale_commit(one.metadata, self._topics[one.topic])
                if is_stale:
                    _log.warning(_STALE_OFFSET, one.partition, one.topic)
                if one.offset == OFFSET_INVALID or is_stale:
                    one.offset = OFFSET_BEGINNING
                start = None if one.offset == OFFSET_BEGINNING else one.offset
                partition = self.partitions[one.topic, one.partition] = Partition(
                    topic=one.topic,
                    number=one.partition,
                    start=start,
                    seen=0
                    if start is None
                    else delivered_below(one.metadata, start, self._prefetch),
                    ahead=self._ahead,
                    has_markers=None if is_stale else parse_markers(one.metadata),
                    is_from_relay=is_from_relay(
                        one.metadata, start or 0, has_source=self._has_source
                    ),
                )
                if start is None:
                    # Commit it at once, because only a group with an offset can show a gap.
                    partition.end = log_starts.get((one.topic, one.partition))
        if known:
            starts = [TopicPartition(one.topic, one.partition, one.offset) for one in known]
            consumer.incremental_assign(starts)
            self._events.assigned()

    def _on_revoke(self, consumer: Consumer, taken: list[TopicPartition]) -> None:
        partition_keys = _keys(taken)
        self._drain(partition_keys)
        self._commit_final(consumer, partition_keys)
        self._lose(partition_keys)

    def _drain(self, partition_keys: Iterable[PartitionKey]) -> None:
        """Stop delivering from these partitions, and wait briefly for in-flight messages."""
        with self.lock:
            revoking = [
                self.partitions[partition_key]
                for partition_key in partition_keys
                if partition_key in self.partitions
            ]
            for partition in revoking:
                partition.revoking = True
            self.lock.wait_for(
                lambda: (
                    self._stop.is_set() or not any(partition.in_flight for partition in revoking)
                ),
                timeout=min(_REVOKE_TIMEOUT, self._session_timeout / 4),
            )

    def _on_lost(self, _: Consumer, taken: list[TopicPartition]) -> None:
        self._lose(_keys(taken))

    def _lose(self, partition_keys: Iterable[PartitionKey]) -> None:
        with self.lock:
            self.losses += 1
            for partition_key in partition_keys:
                self._revoked.add(partition_key)
                partition = self.partitions.pop(partition_key, None)
                if partition is not None:
                    partition.lost = True
        self._events.changed()

    # Flow control

    def _pause_and_resume(self, consumer: Consumer) -> None:
        pause, resume = [], []
        with self.lock:
            # The busy partitions share the read-ahead, or batches would multiply its memory.
            busy = sum(bool(partition.pending) for partition in self.partitions.values())
            read_ahead = max(4 * self._prefetch // max(busy, 1), _MIN_READ_AHEAD)
            for (topic, number), partition in self.partitions.items():
                count = len(partition.pending) - len(partition.in_flight)
                size = partition.size
                if not partition.paused and (count >= read_ahead or size >= _PAUSE_BYTES):
                    partition.paused = True
                    pause.append(TopicPartition(topic, number))
                elif partition.paused and count <= read_ahead // 2 and size <= _PAUSE_BYTES // 2:
                    partition.paused = partition.is_stall_reported = False
                    resume.append(TopicPartition(topic, number))
                elif partition.paused and partition.waits_for_retries:
                    _report_stall(partition)
        with suppress(KafkaException):  # the partition was revoked meanwhile
            if pause:
                consumer.pause(pause)
            if resume:
                consumer.resume(resume)

    # Connection

    def _on_error(self, error: KafkaError) -> None:
        self._state.record_error(error)
        if self._state.fatal:
            self._events.failed(self._state.last_error)
        elif self._state.down:
            self._state.reset()
            self._down_at = self._down_at or time.monotonic()
            self._events.suspect_outage()

    def _leave(self, consumer: Consumer) -> None:
        with self.lock:
            partition_keys = list(self.partitions)
        if self._final_commit:
            self._commit_final(consumer, partition_keys)
        with self.lock:
            for partition in self.partitions.values():
                partition.lost = True
                if self._is_takeover and partition.has_gap:
                    _log.warning(_GAP, partition.number, partition.topic, partition.position)
            self.partitions.clear()
        with suppress(KafkaException, RuntimeError):
            consumer.close()


def _received(message: KafkaMessage, *, has_source: bool) -> tuple[PartitionKey, Received]:
    topic = message.topic() or ""
    key, value, headers = message.key(), message.value(), headers_of(message.headers)
    offset = message.offset()
    trusted = without_copied_identity(headers, value) if has_source else headers
    record = Received(
        offset=-1 if offset is None else offset,
        message=message_of(topic, key, value, trusted),
        key=key,
        value=value,
        headers=headers,
        timestamp=message.timestamp()[1],
    )
    return (topic, message.partition() or 0), record


def _log_starts(consumer: Consumer, keys: list[PartitionKey]) -> dict[PartitionKey, int]:
    """Return the first offsets; none if a partition has no leader, so that the others start."""
    try:
        return offsets_at(consumer, keys, OFFSET_BEGINNING, _LOOKUP_TIMEOUT)
    except KafkaException:
        return {}


def _report_stall(partition: Partition) -> None:
    if not partition.is_stall_reported:
        partition.is_stall_reported = True
        first = next(iter(partition.pending))
        _log.warning(_STALLED, partition.number, partition.topic, len(partition.pending), first)


def _keys(partitions: Iterable[TopicPartition]) -> list[PartitionKey]:
    return [(one.topic, one.partition) for one in partitions]
