"""Kafka as the shop's broker."""

from collections.abc import Mapping
from pathlib import Path

from postroom.lab.brokers.base import BrokerBackend
from postroom.lab.brokers.kafka.cluster import PID_FILES, KafkaCluster
from postroom.lab.brokers.kafka.shop import KafkaShop
from postroom.lab.brokers.urls import with_options
from postroom.lab.servers.kafka import KafkaServer, libraries
from postroom.lab.servers.postgresql import free_port

_SETTINGS: Mapping[str, str] = {"super.users": "User:admin"}
"""Excludes the anonymous user, so that the shop's write permission can be revoked."""
_SESSION = "2"
"""The consumer session timeout in seconds; below the minimum of a default server."""


class ProxiedServer(KafkaServer):
    """A Kafka server with a listener that advertises a proxy's port."""

    def __init__(self, home: Path | None) -> None:
        """Choose the proxy's port."""
        super().__init__(libraries(), settings=_SETTINGS, home=home)
        self._proxy = free_port()
        self.advertise(self._proxy)

    @property
    def url(self) -> str:
        """The URL, with options for the proxy's port and its target port."""
        ports = {"proxied": str(self.proxied_port), "proxy": str(self._proxy)}
        return with_options(super().url, session=_SESSION, **ports)


BACKEND = BrokerBackend(
    server=ProxiedServer, shop=KafkaShop, cluster=KafkaCluster, cluster_pid_files=PID_FILES
)
