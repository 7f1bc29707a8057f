"""Poll Kafka, commit offsets and handle rebalances in a subscription's own thread.

Only this thread uses the Kafka consumer, and it keeps polling however long handlers take.
"""

import threading
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Protocol

from confluent_kafka import (
    OFFSET_BEGINNING,
    OFFSET_INVALID,
    Consumer,
    KafkaError,
    KafkaException,
    TopicPartition,
)
from confluent_kafka import Message as KafkaMessage

from postroom.brokers.kafka import codes
from postroom.brokers.kafka.errors import Wire, error_of, told
from postroom.brokers.kafka.mapping import headers_of, message_of
from postroom.brokers.kafka.partition import (
    Partition,
    Received,
    note,
    noted,
    outlived,
    told_reserve,
)

_TICK = 0.05
_BETWEEN_COMMITS = 0.1
_COMMIT_PATIENCE = 10.0
_HANDOVER = 1.0
"""Seconds to wait for in-flight messages before a rebalance moves their partition."""
_SILENCE = 2.0
"""Seconds without a record after which the cluster is probed."""
_DEAF = 5.0
"""Seconds without a record, after all brokers were down, until this client checks its connection.

The probe uses another client, which may have reconnected while this one has not.
"""
_AT_ONCE = 500
_MANY_BYTES = 16_777_216
"""Unfinished bytes of a partition at which fetching from it pauses."""
Place = tuple[str, int]

_OVER = frozenset({codes.UNKNOWN_TOPIC, codes.UNKNOWN_PARTITION, codes.FATAL})
"""Client-side errors that end the subscription."""


class Hearing(Protocol):
    """Callbacks from the polling thread to its subscription; they run in that thread."""

    def changed(self) -> None:
        """Signal that records arrived or became deliverable."""

    def assigned(self) -> None:
        """Signal that partitions were assigned."""

    def failed(self, reason: str) -> None:
        """Signal that the subscription has failed."""

    def doubtful(self) -> None:
        """Signal that the cluster may be unreachable; the client keeps trying."""

    def ended(self) -> None:
        """Signal that the thread has left the group."""


class Listener:
    """The polling thread of one subscription. `lock` guards the partitions."""

    def __init__(
        self,
        config: Mapping[str, Any],
        topics: Mapping[str, str],
        hearing: Hearing,
        *,
        prefetch: int,
        patience: float,
    ) -> None:
        """Prepare to consume `topics`, a mapping of names to topic ids.

        After `patience` seconds without a poll, the group removes this consumer.
        """
        self.lock = threading.Condition()
        """Guards the partitions; notified when a delivery ends."""
        self.partitions: dict[Place, Partition] = {}
        self.polled = time.monotonic()
        """The monotonic time of the last poll."""
        self._wire = Wire()
        self._config = {**config, "error_cb": self._heard, "on_commit": self._committed}
        self._topics = topics
        self._hearing = hearing
        self._prefetch = prefetch
        self._ahead = max(2 * prefetch, 200)
        self._many = max(4 * prefetch, 1000)
        self._patience = patience
        self._stop = threading.Event()
        self._commits = True
        """Whether to commit at the end."""
        self._frozen = threading.Event()
        self._asked = False
        """Whether a commit is in flight."""
        self._asked_at = 0.0
        self._next_commit = 0.0
        self._heard_at = time.monotonic()
        """When a record last arrived, or the cluster was last probed."""
        self._down_at: float | None = None
        """When this client lost all brokers; None after the next record or connection check."""
        self._thread = threading.Thread(target=self._run, name="postroom-kafka", daemon=True)

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def stop(self, *, commit: bool = True) -> None:
        """Make the thread leave the group, after a final commit unless `commit` is False."""
        self._commits = commit
        self._stop.set()
        self._frozen.clear()
        with self.lock:
            self.lock.notify_all()

    def freeze(self, *, frozen: bool = True) -> None:
        """Stop polling to simulate a frozen process; for tests."""
        (self._frozen.set if frozen else self._frozen.clear)()

    @property
    def expelled(self) -> bool:
        """Whether the last poll is so long ago that the group has removed this consumer."""
        return time.monotonic() - self.polled > self._patience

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
                self._turn(consumer)
        except Exception as error:  # noqa: BLE001 - every error must reach the subscription
            self._hearing.failed(told(error_of(error)))
        finally:
            if consumer is not None:
                self._leave(consumer)
            self._hearing.ended()

    def _turn(self, consumer: Consumer) -> None:
        while self._frozen.is_set():
            time.sleep(_TICK)
        first = consumer.poll(_TICK)
        self.polled = time.monotonic()
        if first is not None:
            self._heard_at, self._down_at = self.polled, None
            self._take_in([first, *consumer.consume(_AT_ONCE, 0)])
        elif self.polled - self._heard_at > _SILENCE:
            # The client itself takes about 15 s to detect a dead connection.
            self._heard_at = self.polled
            self._hearing.doubtful()
        if self._down_at is not None and self.polled - self._down_at > _DEAF:
            self._ask(consumer)
        self._commit(consumer)
        self._pause_and_resume(consumer)

    def _ask(self, consumer: Consumer) -> None:
        self._down_at = None
        try:
            consumer.list_topics(next(iter(self._topics)), timeout=1)
        except KafkaException as error:
            self._hearing.failed(f"it has not come back for this client ({told(error_of(error))})")

    def _take_in(self, messages: Iterable[KafkaMessage]) -> None:
        records = []
        for message in messages:
            error = message.error()
            if error is None:
                records.append(_received(message))
            elif error.code() > 0 or error.code() in _OVER or error.fatal():
                # Positive codes come from the broker. The client reports them only if retrying
                # cannot help, but still keeps retrying.
                self._hearing.failed(told(error))
        with self.lock:
            for place, record in records:
                partition = self.partitions.get(place)
                if partition is not None:
                    partition.receive(record)
        if records:
            self._hearing.changed()

    # Offsets

    def _commit(self, consumer: Consumer) -> None:
        now = time.monotonic()
        if self._asked and now - self._asked_at < _COMMIT_PATIENCE:
            return
        with self.lock:
            hungry = any(partition.starving for partition in self.partitions.values())
            if not hungry and now < self._next_commit:
                return
            asked = {
                place: wanted
                for place, partition in self.partitions.items()
                if not partition.lost and (wanted := partition.wanted()) is not None
            }
        if not asked:
            return
        self._asked, self._asked_at = True, now
        self._next_commit = now + _BETWEEN_COMMITS
        try:
            consumer.commit(offsets=self._offsets(asked), asynchronous=True)
        except KafkaException:
            self._asked = False

    def _committed(self, error: KafkaError | None, offsets: list[TopicPartition]) -> None:
        """Record the result of a commit; offsets that failed are committed again later.

        Only the offsets in the reply are trusted, because it may belong to an earlier commit.
        """
        self._asked = False
        if error is not None:
            return
        with self.lock:
            for one in offsets:
                partition = self.partitions.get((one.topic, one.partition))
                reserve = told_reserve(one.metadata)
                if one.error is None and partition is not None and reserve is not None:
                    partition.confirm((one.offset, reserve))
        self._hearing.changed()

    def _commit_for_good(self, consumer: Consumer, places: Iterable[Place]) -> None:
        """Commit the exact positions synchronously, while the partitions are still assigned."""
        with self.lock:
            asked = {
                place: wanted
                for place in places
                if (partition := self.partitions.get(place)) is not None
                and (wanted := partition.wanted(final=True)) is not None
            }
        if asked:
            with suppress(KafkaException):  # uncommitted records are redelivered
                consumer.commit(offsets=self._offsets(asked), asynchronous=False)

    def _offsets(self, asked: Mapping[Place, tuple[int, int]]) -> list[TopicPartition]:
        return [
            TopicPartition(topic, number, position, metadata=note(reserve, self._topics[topic]))
            for (topic, number), (position, reserve) in asked.items()
        ]

    # Rebalances

    def _on_assign(self, consumer: Consumer, given: list[TopicPartition]) -> None:
        try:
            known = consumer.committed(given, timeout=_COMMIT_PATIENCE) if given else []
        except KafkaException as error:
            # Do not raise: the client turns an exception from this callback into an object that is
            # not an exception, which no `except` catches.
            self._hearing.failed(told(error_of(error)))
            return
        if wrong := next((one.error for one in known if one.error is not None), None):
            self._hearing.failed(told(wrong))
            return
        with self.lock:
            for one in known:
                # Kafka drops the offsets of a deleted topic, but a consumer that was stopping or
                # had not noticed may have committed them again for the recreated topic.
                if one.offset == OFFSET_INVALID or outlived(one.metadata, self._topics[one.topic]):
                    one.offset = OFFSET_BEGINNING
                start = None if one.offset == OFFSET_BEGINNING else one.offset
                self.partitions[one.topic, one.partition] = Partition(
                    topic=one.topic,
                    number=one.partition,
                    start=start,
                    seen=0 if start is None else noted(one.metadata, start, self._prefetch),
                    ahead=self._ahead,
                )
        if known:
            starts = [TopicPartition(one.topic, one.partition, one.offset) for one in known]
            consumer.incremental_assign(starts)
            self._hearing.assigned()

    def _on_revoke(self, consumer: Consumer, taken: list[TopicPartition]) -> None:
        places = _places(taken)
        self._bring_to_rest(places)
        self._commit_for_good(consumer, places)
        self._lose(places)

    def _bring_to_rest(self, places: Iterable[Place]) -> None:
        """Stop delivering from these partitions, and wait briefly for in-flight messages."""
        with self.lock:
            leaving = [self.partitions[place] for place in places if place in self.partitions]
            for partition in leaving:
                partition.leaving = True
            self.lock.wait_for(
                lambda: self._stop.is_set() or not any(partition.out for partition in leaving),
                timeout=min(_HANDOVER, self._patience / 4),
            )

    def _on_lost(self, _: Consumer, taken: list[TopicPartition]) -> None:
        self._lose(_places(taken))

    def _lose(self, places: Iterable[Place]) -> None:
        with self.lock:
            for place in places:
                partition = self.partitions.pop(place, None)
                if partition is not None:
                    partition.lost = True
        self._hearing.changed()

    # Flow control

    def _pause_and_resume(self, consumer: Consumer) -> None:
        pause, resume = [], []
        with self.lock:
            for (topic, number), partition in self.partitions.items():
                count, size = len(partition.pending), partition.size
                if not partition.paused and (count >= self._many or size >= _MANY_BYTES):
                    partition.paused = True
                    pause.append(TopicPartition(topic, number))
                elif partition.paused and count <= self._many // 2 and size <= _MANY_BYTES // 2:
                    partition.paused = False
                    resume.append(TopicPartition(topic, number))
        with suppress(KafkaException):  # the partition was revoked meanwhile
            if pause:
                consumer.pause(pause)
            if resume:
                consumer.resume(resume)

    # Connection

    def _heard(self, error: KafkaError) -> None:
        self._wire.noted(error)
        if self._wire.hopeless:
            self._hearing.failed(self._wire.said)
        elif self._wire.down:
            self._wire.answered()
            self._down_at = self._down_at or time.monotonic()
            self._hearing.doubtful()

    def _leave(self, consumer: Consumer) -> None:
        with self.lock:
            places = list(self.partitions)
        if self._commits:
            self._commit_for_good(consumer, places)
        with self.lock:
            for partition in self.partitions.values():
                partition.lost = True
            self.partitions.clear()
        with suppress(KafkaException, RuntimeError):
            consumer.close()


def _received(message: KafkaMessage) -> tuple[Place, Received]:
    topic = message.topic() or ""
    key, value, headers = message.key(), message.value(), headers_of(message.headers)
    offset = message.offset()
    record = Received(
        offset=-1 if offset is None else offset,
        message=message_of(topic, key, value, headers),
        key=key,
        value=value,
        headers=headers,
        stamp=message.timestamp()[1],
    )
    return (topic, message.partition() or 0), record


def _places(partitions: Iterable[TopicPartition]) -> list[Place]:
    return [(one.topic, one.partition) for one in partitions]
