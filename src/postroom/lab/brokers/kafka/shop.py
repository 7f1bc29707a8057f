"""Kafka as a shop's broker, inspected with the client library."""

from collections.abc import Collection, Mapping, Sequence
from datetime import timedelta
from typing import Any

from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    ResourcePatternType,
    ResourceType,
)

from postroom.brokers.kafka import KafkaBroker
from postroom.lab.async_helpers import connected
from postroom.lab.brokers.base import DeadLetter, Proxyable
from postroom.lab.brokers.kafka.reader import Reader, TopicReader, nodes_of, result_of
from postroom.lab.brokers.urls import split_options
from postroom.lab.shop import CONSUMERS

_PARTITIONS = 4
_SIZE_LIMIT = "400000"
"""The topic's size limit in bytes: above most scenarios' messages, below the outbox's limit."""
_UNUSED_GROUP = "nobody"
"""An unused group, so that the topic is created even without consumers."""
_SESSION = 6
"""The consumer session timeout in seconds: the minimum of a default server."""
_CONNECT = timedelta(seconds=3)


class KafkaShop(Proxyable):
    """The `ShopBroker` for Kafka."""

    reports_unacked = True
    lease = 4.0

    unbinds_by_denial = True
    """Kafka keeps messages without a subscriber, so only a denied write is refused."""

    def __init__(self, shop_url: str) -> None:
        """Use the server and name prefix in this URL."""
        self.url, options = split_options(shop_url)
        self._shop_url = shop_url
        self._prefix = f"{options.get('name', '')}."
        self._session = timedelta(seconds=float(options.get("session", _SESSION)))
        # Clients connect to the advertised port, so a proxy must listen there.
        self.host, port = nodes_of(self.url)[0]
        self.port = int(options.get("proxied", port))
        self.proxy_port = int(options.get("proxy", port))
        self.topic = f"{self._prefix}order-placed"
        self._groups: tuple[str, ...] = ()
        self._reader = Reader(self.url)
        self._orders = self._reader.tail(self.topic, _PARTITIONS)
        self._dead: dict[str, TopicReader] = {}

    def ping(self) -> None:
        """Raise Unavailable if the server is unreachable or denies access."""
        with self._reader.requesting() as admin:
            admin.list_topics(timeout=5)

    def client(self, *, max_message_bytes: int = 262_144) -> KafkaBroker:
        """Return the driver."""
        return KafkaBroker(
            self.url,
            group_prefix=self._prefix,
            partitions=_PARTITIONS,
            session_timeout=self._session,
            connect_timeout=_CONNECT,
            max_message_bytes=max_message_bytes,
        )

    async def create(self, groups: Sequence[str]) -> None:
        """Apply the topology with the driver, and set the topic's size limit."""
        async with connected(self.client()) as broker:
            await broker.apply_topology({group: [self.topic] for group in (*groups, _UNUSED_GROUP)})
        self._reader.configure(self.topic, max_message_bytes=_SIZE_LIMIT)
        self._groups = tuple(groups)
        self._dead = {
            group: self._reader.tail(f"{self._prefix}{group}.dead", 1) for group in groups
        }

    def arrivals(self) -> Sequence[str]:
        """Return the ids of all records in the topic, in order per key."""
        return [record.headers.get("postroom-id", "") for record in self._orders.records()]

    def left(self) -> tuple[int, str]:
        """Count the records past each group's committed offsets."""
        if not self._groups:
            return 0, ""
        ends = self._orders.ends()
        positions = self._committed()
        left = sum(end - position[n] for position in positions for n, end in ends.items())
        return left, repr((ends, positions))

    def waiting(self) -> Mapping[str, Collection[str]]:
        """Return the ids of the records past each group's committed offsets."""
        records = self._orders.records()
        return {
            group: {
                record.headers.get("postroom-id", "")
                for record in records
                if record.offset >= position[record.partition]
            }
            for group, position in zip(self._groups, self._committed(), strict=True)
        }

    def dead_letters(self) -> Sequence[DeadLetter]:
        """Return the records of the dead-letter topics."""
        return [
            DeadLetter(
                group=group,
                message_id=record.headers.get("postroom-id", ""),
                key=record.key,
                reason=record.headers.get("postroom-reason", ""),
                died_at=int(record.headers.get("postroom-died-at", 0)) / 1_000_000,
            )
            for group, tail in self._dead.items()
            for record in tail.records()
        ]

    def unbind(self) -> None:
        """Deny writes to the topic, and allow everything else."""
        with self._reader.requesting() as admin:
            acls = [AclBinding(*acl) for acl in self._acls()]
            for answer in admin.create_acls(acls).values():
                result_of(answer)

    def bind(self) -> None:
        """Allow writes to the topic again."""
        with self._reader.requesting() as admin:
            acls = [AclBindingFilter(*acl) for acl in self._acls()]
            for answer in admin.delete_acls(acls).values():
                result_of(answer)

    def remove(self) -> None:
        """Delete the topics and the consumer groups."""
        self.close()
        with self._reader.requesting() as admin:
            topics = [name for name in admin.list_topics(timeout=5).topics if self._is_ours(name)]
            for answer in admin.delete_topics(topics).values() if topics else ():
                result_of(answer)
            known = [one.group_id for one in result_of(admin.list_consumer_groups()).valid]
            groups = [f"{self._prefix}{group}" for group in CONSUMERS]
            there = [group for group in groups if group in known]
            for gone in admin.delete_consumer_groups(there).values() if there else ():
                result_of(gone)
        self._orders = self._reader.tail(self.topic, _PARTITIONS)
        self._groups, self._dead = (), {}

    def close(self) -> None:
        """Disconnect."""
        for tail in (self._orders, *self._dead.values()):
            tail.close()
        self._reader.close()

    def _acls(self) -> Sequence[tuple[Any, ...]]:
        """Return an ACL that denies writes, and one that allows the rest despite that ACL."""
        resource = (ResourceType.TOPIC, self.topic, ResourcePatternType.LITERAL, "User:*", "*")
        return [
            (*resource, AclOperation.WRITE, AclPermissionType.DENY),
            (*resource, AclOperation.ALL, AclPermissionType.ALLOW),
        ]

    def _committed(self) -> Sequence[Mapping[int, int]]:
        groups = [f"{self._prefix}{group}" for group in self._groups]
        return self._reader.committed(groups, self.topic, _PARTITIONS)

    def _is_ours(self, name: str) -> bool:
        return name.startswith(self._prefix)
