"""A Kafka cluster of three nodes, each both broker and controller."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from confluent_kafka.admin import PartitionMetadata

from postroom.lab.brokers.kafka.reader import TIMEOUT, Reader
from postroom.lab.brokers.kafka.shop import KafkaShop
from postroom.lab.servers.group import ServerGroup
from postroom.lab.servers.kafka import KafkaServer, libraries
from postroom.lab.servers.process import PID_FILE

_NODES = (1, 2, 3)
PID_FILES = tuple(f"{number}/{PID_FILE}" for number in _NODES)
_SETTINGS: Mapping[str, str] = {
    "default.replication.factor": "3",
    "offsets.topic.replication.factor": "3",
    "min.insync.replicas": "2",
    # Three JVMs on a busy machine must not lose their sessions while they are alive.
    "broker.session.timeout.ms": "6000",
}


class KafkaCluster(ServerGroup):
    """The `Cluster` for Kafka: three replicas of each partition, of which two must confirm."""

    def __init__(self, home: Path) -> None:
        """Choose the ports, and a folder in `home` for each node."""
        for number in _NODES:
            (home / str(number)).mkdir()
        self.nodes = tuple(
            KafkaServer(libraries(), settings=_SETTINGS, home=home / str(number))
            for number in _NODES
        )
        for node in self.nodes:
            node.join(self.nodes)
        super().__init__(self.nodes)
        self._reader = Reader(self.url)

    @property
    def url(self) -> str:
        """The URL, which lists all nodes."""
        return "kafka://" + ",".join(f"127.0.0.1:{node.port}" for node in self.nodes)

    def start(self) -> None:
        """Start the nodes together, since none is ready without a quorum."""
        for node in self.nodes:
            node.begin()
        for node in self.nodes:
            node.wait()

    def leaders(self, shop_url: str) -> Sequence[KafkaServer]:
        """Return the nodes that lead a partition of the shop's topic."""
        numbers = {one.leader for one in self._partitions()[KafkaShop(shop_url).topic]}
        return [node for number, node in zip(_NODES, self.nodes, strict=True) if number in numbers]

    def in_sync(self, shop_url: str) -> bool:
        """Return whether the shop's topic exists, and every partition has three current copies."""
        topics = self._partitions()
        return KafkaShop(shop_url).topic in topics and all(
            len(one.isrs) == len(_NODES) for partitions in topics.values() for one in partitions
        )

    def remove(self) -> None:
        """Kill all nodes and delete their files."""
        self._reader.close()
        super().remove()

    def _partitions(self) -> Mapping[str, Sequence[PartitionMetadata]]:
        with self._reader.requesting() as admin:
            topics = admin.list_topics(timeout=TIMEOUT).topics
        return {name: list(topic.partitions.values()) for name, topic in topics.items()}
