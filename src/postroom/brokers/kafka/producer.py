"""Send records through one librdkafka producer, used by one call and thread at a time.

A record counts as sent if no failure was reported, the queue is empty, and no call into librdkafka
failed.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto
from functools import partial
from typing import Any

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka import Message as KafkaMessage

# Tracing libraries replace `confluent_kafka.Producer` with one that overrides our trace headers.
from confluent_kafka.cimpl import Producer

from postroom.brokers.kafka import codes
from postroom.brokers.kafka.config import request_timeout_ms
from postroom.brokers.kafka.errors import describe, error_of, is_refusal
from postroom.brokers.kafka.mapping import Record
from postroom.brokers.kafka.ownership import Owner
from postroom.brokers.kafka.partitioners import DEFAULT_PARTITIONER
from postroom.errors import BrokerUnavailable

_SLICE = 0.1
_DRAIN = 0.5
"""Seconds to wait for the other partitions' in-flight records after one partition has failed."""
_BATCH = 1_000_000
_BUFFER_KILOBYTES = 131_072
_MAX_MESSAGE_BYTES = 1_000_000_000


class Unsent(Enum):
    """A report that is neither a confirm nor an error. Compare it with `is`.

    KafkaError cannot be compared with other types.
    """

    UNSENT = auto()
    """The broker never received the record, or discarded it."""


UNSENT = Unsent.UNSENT
Report = KafkaError | None | Unsent | BrokerUnavailable
"""The result of one record.

None is a confirm, and an error with the code `_PURGE_INFLIGHT` is a timeout. BrokerUnavailable
means that no producer could be created, so nothing was sent.
"""
_Failures = dict[int, tuple[KafkaError, int | None]]
"""The error and partition of each failed record, by its index."""


class BatchProducer:
    """Sends records in order, and stores nothing in a partition after a refused record.

    By default, librdkafka skips a refused batch and sends the later ones. With
    `enable.gapless.guarantee` it stops permanently instead, and this producer is `broken`. An
    `unbatched` producer puts each record in its own batch and continues after a refusal, so its
    caller must pass only one record per key at a time.
    """

    def __init__(
        self, config: Mapping[str, Any], *, batch_bytes: int, lifetime: int, unbatched: bool
    ) -> None:
        """Connect in the background. Raises BrokerUnavailable.

        Records not sent within `lifetime` seconds are discarded. This is needed because
        librdkafka's own threads run first when a frozen process resumes.
        """
        self.batch_bytes = batch_bytes
        self.lifetime = lifetime
        self.unbatched = unbatched
        self.created_at = time.monotonic()
        self.broken = False
        """Whether this producer is unusable and must be replaced."""
        self._reports_complete = True
        """Whether no delivery report was lost, so that a record without one is confirmed."""
        self._owner = _producer(
            {
                "linger.ms": 5,
                "partitioner": DEFAULT_PARTITIONER,
                # Bounds the whole buffer; record sizes are checked before sending.
                "queue.buffering.max.kbytes": _BUFFER_KILOBYTES,
                "request.timeout.ms": request_timeout_ms(config),
                "topic.metadata.propagation.max.ms": 2_000,
                "topic.metadata.refresh.interval.ms": 30_000,
                **config,
                # No `error_cb`: with one, a fatal error is raised inside whichever callback runs,
                # and that report may be lost. The delivery reports carry all needed errors.
                "delivery.report.only.error": True,
                "enable.idempotence": True,  # and so acks=all, and order within a partition
                "enable.gapless.guarantee": not unbatched,
                "batch.size": min(batch_bytes, int(config.get("batch.size", _BATCH))),
                "batch.num.messages": 1 if unbatched else config.get("batch.num.messages", 10_000),
                "message.max.bytes": _MAX_MESSAGE_BYTES,
                # Each call purges its unsent records; this covers a frozen process.
                "delivery.timeout.ms": lifetime * 1000,
                # At level 4, each producer warns that the gapless guarantee is experimental.
                "log_level": 7 if "debug" in config else 3,
            }
        )

    @property
    def _producer(self) -> Producer:
        return self._owner.client

    def send(
        self, records: Sequence[Record], *, until: float, stopped: Callable[[], bool]
    ) -> list[Report]:
        """Send the records, and return a report for each by the monotonic time `until`."""
        failures: _Failures = {}
        enqueued = self._enqueue(records, failures, until)
        self._wait(until, stopped)
        if len(self._producer):
            self._purge()
        settled = self._reports_complete and not len(self._producer)
        if settled and not failures and enqueued == len(records):
            return [None] * enqueued
        return self._reports(len(records), enqueued, failures, settled=settled)

    def destroy(self) -> None:
        """Destroy the producer; blocks until its threads have ended."""
        self.broken = True
        self._owner.destroy()

    def _enqueue(self, records: Sequence[Record], failures: _Failures, until: float) -> int:
        """Queue the records in librdkafka; return how many were passed to it."""
        produce: Callable[..., None] = self._producer.produce
        for number, (topic, key, value, headers, _, partition, timestamp) in enumerate(records):
            report = partial(_failed, failures, number)
            while True:
                if time.monotonic() >= until:
                    return number
                try:
                    produce(
                        topic, value, key, partition, report, timestamp=timestamp, headers=headers
                    )
                except BufferError:
                    if self.broken:
                        return number
                    self._poll(0.01)
                except KafkaException as error:
                    # The client does not always flag these codes as fatal.
                    if error_of(error).fatal() or error_of(error).code() in _TERMINAL:
                        self.broken = True
                        return number
                    failures[number] = (error_of(error), None)
                    break
                else:
                    break
        return len(records)

    def _wait(self, until: float, stopped: Callable[[], bool]) -> None:
        while len(self._producer) and not stopped():
            left = until - time.monotonic()
            if left <= 0:
                return
            if self.broken:
                until = min(until, time.monotonic() + _DRAIN)
            self._flush(min(left, _SLICE))

    def _purge(self) -> None:
        """Discard the unconfirmed records, and mark the producer as broken."""
        self.broken = True
        self._producer.purge()
        for _ in range(3):
            if not len(self._producer):
                return
            self._flush(0.05)

    def _flush(self, seconds: float) -> None:
        try:
            self._producer.flush(seconds)
        except KafkaException, SystemError:
            self._mark_broken()

    def _poll(self, seconds: float) -> None:
        try:
            self._producer.poll(seconds)
        except KafkaException, SystemError:
            self._mark_broken()

    def _mark_broken(self) -> None:
        """Stop treating a missing report as a confirm, because one may have been lost."""
        self.broken = True
        self._reports_complete = False

    def _reports(
        self, count: int, enqueued: int, failures: _Failures, *, settled: bool
    ) -> list[Report]:
        """Return a report per record. One without a failure is confirmed only if `settled`."""
        failed = {partition for error, partition in failures.values() if is_refusal(error)}
        reports: list[Report] = []
        for number in range(count):
            if number >= enqueued:
                reports.append(UNSENT)
                continue
            if number not in failures:
                reports.append(None if settled else _NO_ANSWER)
                continue
            error, partition = failures[number]
            code = error.code()
            self.broken = self.broken or code in _TERMINAL
            if code == codes.PURGE_QUEUE or (
                # After a refused batch, the broker rejects later sequence numbers as out of order.
                code in _NOT_STORED and partition is not None and partition in failed
            ):
                reports.append(UNSENT)
            else:
                reports.append(error)
        return reports


def _producer(config: dict[str, Any]) -> Owner[Producer]:
    try:
        return Owner(Producer(config))
    except KafkaException as error:
        reason = describe(error_of(error))
        if "linger.ms" in reason:
            # librdkafka names a property that the user did not set and cannot change.
            reason = (
                f"linger.ms is {config['linger.ms']}, but must be less than the publish timeout of "
                f"{config['delivery.timeout.ms']} ms: lower it in the broker's URL or `config`"
            )
        raise BrokerUnavailable(f"cannot create a Kafka producer: {reason}") from error


_NO_ANSWER = KafkaError(codes.PURGE_INFLIGHT)
_NOT_STORED = frozenset(
    {
        codes.PURGE_INFLIGHT,
        codes.GAPLESS_GUARANTEE,
        codes.FATAL,
        KafkaError.OUT_OF_ORDER_SEQUENCE_NUMBER,
    }
)


_TERMINAL = frozenset(
    {
        codes.GAPLESS_GUARANTEE,
        codes.FATAL,
    }
)
"""Errors that stop the producer permanently."""


def _failed(failures: _Failures, number: int, error: KafkaError, message: KafkaMessage) -> None:
    """Record a delivery report; librdkafka sends one only for unconfirmed records."""
    failures[number] = (error, message.partition())
