"""A RabbitMQ cluster of three nodes."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from postroom.lab.errors import Unavailable
from postroom.lab.servers import rabbitmq
from postroom.lab.servers.group import ServerGroup
from postroom.lab.servers.postgresql import own
from postroom.lab.servers.rabbitmq import RabbitmqServer, any_server

_NODES = (1, 2, 3)
PID_FILES = tuple(f"{number}/{name}" for number in _NODES for name in rabbitmq.PID_FILES)
_SETTINGS: Mapping[str, str] = {"collect_statistics_interval": "1000"}
"""The management API reports a queue's leader and replicas from its statistics."""


class RabbitmqCluster(ServerGroup):
    """The `Cluster` for RabbitMQ: each quorum queue has a replica on every node."""

    def __init__(self, home: Path) -> None:
        """Choose the ports, and a folder in `home` for each node."""
        own(home)
        for number in _NODES:
            (home / str(number)).mkdir()
        self.nodes = tuple(
            any_server(home=home / str(number), settings=_SETTINGS) for number in _NODES
        )
        for node in self.nodes[1:]:
            node.join(self.nodes[0])
        super().__init__(self.nodes[::-1])  # the first stops last, so that it can start alone

    @property
    def url(self) -> str:
        """The URL, which lists all nodes, with the first one's management port."""
        places = ",".join(f"127.0.0.1:{node.port}" for node in self.nodes)
        return f"amqp://guest:guest@{places}/?management={self.nodes[0].api_port}"

    def start(self) -> None:
        """Start the nodes in turn, since the others join the first."""
        for node in self.nodes:
            node.start()

    def leaders(self, shop_url: str) -> Sequence[RabbitmqServer]:
        """Return the nodes that lead a queue from which the shop's consumers receive."""
        names = {
            one.get("leader")
            for one in self._queues(shop_url)
            if "x-single-active-consumer" in one["arguments"]
        }
        return [node for node in self.nodes if node.name in names]

    def in_sync(self, shop_url: str) -> bool:
        """Return whether every quorum queue of the shop has three replicas that are online."""
        queues = self._queues(shop_url)
        return bool(queues) and all(len(one.get("online", ())) == len(_NODES) for one in queues)

    def _queues(self, shop_url: str) -> Sequence[Mapping[str, Any]]:
        """Return the shop's quorum queues, from the first node that answers."""
        for node in self.nodes:
            with suppress(OSError):
                found = node.api("GET", f"/queues{urlsplit(shop_url).path}")
                if isinstance(found, list):
                    return [one for one in found if one["type"] == "quorum"]
        raise Unavailable("RabbitMQ: no node's management API answers")
