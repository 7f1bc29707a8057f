"""Inspect Kafka with the client library alone, without joining a consumer group."""

import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import closing, contextmanager, suppress
from traceback import clear_frames
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaException,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    OffsetSpec,
    ResourceType,
)

from postroom.brokers.kafka.offsets import committed_offsets
from postroom.brokers.kafka.ownership import Owner
from postroom.lab.brokers.urls import host_and_port
from postroom.lab.errors import Unavailable
from postroom.lab.servers.kafka import answers

TIMEOUT = 10.0
_FETCH_SIZE = 1000
PORT = 9092


class Record(NamedTuple):
    """A record in a topic."""

    partition: int
    offset: int
    key: str | None
    headers: Mapping[str, str]


class Reader:
    """Admin access to one Kafka cluster. All requests raise Unavailable on failure."""

    def __init__(self, url: str) -> None:
        """Prepare the settings; each request connects anew."""
        self._nodes = nodes_of(url)
        self._servers = ",".join(f"{host}:{port}" for host, port in self._nodes)
        self._config = _config(url, self._servers)
        self._owner: Owner[AdminClient] | None = None

    @contextmanager
    def requesting(self) -> Iterator[AdminClient]:
        """Yield an admin client for this block; fail fast if the server is unreachable."""
        if not any(answers(*node) for node in self._nodes):
            raise Unavailable(f"Kafka: no response from {self._servers}")
        try:
            admin = AdminClient(self._config)
            self.close()
            self._owner = Owner(admin)
            # A proxy, because an exception can leave the caller's frame in a reference cycle.
            try:
                yield weakref.proxy(admin)
            finally:
                del admin
        except (KafkaException, TimeoutError) as error:
            clear_frames(error.__traceback__)  # they refer to the client
            raise Unavailable(f"Kafka: {str(error) or type(error).__name__}") from error

    def committed(
        self, groups: Sequence[str], topic: str, partitions: int
    ) -> Sequence[Mapping[int, int]]:
        """Return each group's committed offsets, by partition."""
        keys = [(topic, number) for number in range(partitions)]
        positions = []
        # The admin client's request for these offsets can crash the process.
        with self.requesting():
            for group in groups:
                config = {**self._config, "group.id": group, "enable.auto.commit": "false"}
                with closing(Consumer(config)) as consumer:
                    offsets = committed_offsets(consumer, keys, TIMEOUT)
                positions.append({key[1]: max(offset, 0) for key, offset in offsets.items()})
        return positions

    def configure(self, topic: str, **settings: str) -> None:
        """Change settings of a topic."""
        entries = [
            ConfigEntry(name.replace("_", "."), value, incremental_operation=AlterConfigOpType.SET)
            for name, value in settings.items()
        ]
        resource = ConfigResource(ResourceType.TOPIC, topic, incremental_configs=entries)
        with self.requesting() as admin:
            for answer in admin.incremental_alter_configs([resource]).values():
                result_of(answer)

    def tail(self, topic: str, partitions: int) -> TopicReader:
        """Return a reader that starts at the beginning of a topic."""
        return TopicReader(self, self._config, topic, partitions)

    def close(self) -> None:
        """Disconnect."""
        owner, self._owner = self._owner, None
        if owner is not None:
            owner.destroy()


class TopicReader:
    """Reads a topic incrementally and keeps the records."""

    def __init__(
        self, reader: Reader, config: Mapping[str, Any], topic: str, partitions: int
    ) -> None:
        """Prepare the reader, which connects on first use."""
        self._reader = reader
        self._config = {**config, "group.id": "postroom-lab", "enable.auto.commit": "false"}
        self._partitions = [
            TopicPartition(topic, number, OFFSET_BEGINNING) for number in range(partitions)
        ]
        self._consumer: Consumer | None = None
        self._next = dict.fromkeys(range(partitions), 0)
        self._records: list[Record] = []

    def ends(self) -> dict[int, int]:
        """Return the end offset of each partition."""
        latest: Callable[[], OffsetSpec] = OffsetSpec.latest
        with self._reader.requesting() as admin:
            answers = admin.list_offsets({partition: latest() for partition in self._partitions})
            return {
                partition.partition: result_of(answer).offset
                for partition, answer in answers.items()
            }

    def records(self) -> Sequence[Record]:
        """Return all records up to the current end offsets."""
        ends = self.ends()
        with self._reader.requesting():
            if self._consumer is None:
                self._consumer = Consumer(self._config)
                self._consumer.assign(self._partitions)
            while any(self._next[number] < end for number, end in ends.items()):
                first = self._consumer.poll(TIMEOUT)
                if first is None:
                    raise TimeoutError("no records were received within the timeout")
                for message in (first, *self._consumer.consume(_FETCH_SIZE, 0)):
                    if message.error() is None:
                        self._take(message)
        return self._records

    def close(self) -> None:
        """Disconnect, keeping the records read so far."""
        consumer, self._consumer = self._consumer, None
        if consumer is not None:
            self._partitions = [
                TopicPartition(one.topic, one.partition, self._next[one.partition])
                for one in self._partitions
            ]
            with suppress(KafkaException, RuntimeError):
                consumer.close()

    def _take(self, message: Any) -> None:
        headers = {name: (value or b"").decode() for name, value in message.headers() or ()}
        key = message.key()
        record = Record(
            message.partition(), message.offset(), None if key is None else key.decode(), headers
        )
        self._records.append(record)
        self._next[record.partition] = record.offset + 1


def nodes_of(url: str) -> Sequence[tuple[str, int]]:
    """Return the host and port of each node that the URL lists."""
    hosts = urlsplit(url).netloc.rpartition("@")[2]
    return [host_and_port(f"//{host}", port=PORT) for host in hosts.split(",")]


def result_of[T](answer: Future[T]) -> T:
    """Wait for the server's reply. Raises KafkaException or TimeoutError."""
    return answer.result(TIMEOUT)


def _config(url: str, server: str) -> dict[str, Any]:
    parts = urlsplit(url)
    config: dict[str, Any] = {"bootstrap.servers": server, "log_level": "0"}
    if parts.username:
        config |= {
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": unquote(parts.username),
            "sasl.password": unquote(parts.password or ""),
        }
    return config
