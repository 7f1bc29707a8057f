"""A temporary Redis primary with replicas, monitored by Redis Sentinel."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from redis import Redis
from redis.exceptions import RedisError
from redis.sentinel import Sentinel

from postroom.lab.errors import Unavailable
from postroom.lab.servers.group import ServerGroup
from postroom.lab.servers.process import PID_FILE
from postroom.lab.servers.redis import RedisServer

SERVICE = "shop"
_HOST = "127.0.0.1"
_SIZE = 3
_NODES = tuple(f"node-{number}" for number in range(_SIZE))
_SENTINELS = tuple(f"sentinel-{number}" for number in range(_SIZE))
PID_FILES = tuple(f"{folder}/{PID_FILE}" for folder in (*_NODES, *_SENTINELS))


class SentinelServer(RedisServer):
    """One sentinel."""

    def monitor(self, port: int, *, quorum: int, epoch: int = 0) -> None:
        """Write the configuration for the primary on this port; call it before `start`."""
        (self._folder() / "sentinel.conf").write_text(
            f"sentinel monitor {SERVICE} {_HOST} {port} {quorum}\n"
            f"sentinel config-epoch {SERVICE} {epoch}\n"
            f"sentinel down-after-milliseconds {SERVICE} 1500\n"
            f"sentinel failover-timeout {SERVICE} 4000\n"
        )

    def _arguments(self, home: Path) -> list[str]:
        return [str(home / "sentinel.conf"), *super()._arguments(home), "--sentinel"]


class SentinelCluster(ServerGroup):
    """A primary, two replicas and three sentinels."""

    def __init__(self, program: Path, home: Path) -> None:
        """Use this empty folder."""
        for folder in (*_NODES, *_SENTINELS):
            (home / folder).mkdir()
        settings = {"repl-diskless-sync-delay": "0"}
        self.nodes = [
            RedisServer(program, settings=settings, persistent=True, home=home / folder)
            for folder in _NODES
        ]
        self._sentinels = [SentinelServer(program, home=home / folder) for folder in _SENTINELS]
        super().__init__((*self._sentinels, *self.nodes))

    @property
    def url(self) -> str:
        """The URL of the sentinels."""
        hosts = ",".join(f"{_HOST}:{sentinel.port}" for sentinel in self._sentinels)
        return f"redis+sentinel://{hosts}/{SERVICE}"

    def start(self) -> None:
        """Start all servers, with the first node as the primary."""
        primary, *replicas = self.nodes
        primary.start()
        for replica in replicas:
            replica.start()
            replica.follow(primary)
        for sentinel in self._sentinels:
            sentinel.monitor(primary.port, quorum=2)
            sentinel.start()

    def leaders(self, shop_url: str) -> Sequence[RedisServer]:
        """Return the primary."""
        del shop_url
        port = _service(self._sentinels[0])["port"]
        return [node for node in self.nodes if node.port == port]

    def in_sync(self, shop_url: str) -> bool:
        """Return whether both replicas follow the primary, and each sentinel knows all servers."""
        [primary] = self.leaders(shop_url)
        views = [_service(sentinel) for sentinel in self._sentinels]
        known = {(view["port"], view["num-slaves"], view["num-other-sentinels"]) for view in views}
        following = all(node.follows(primary) for node in self.nodes if node is not primary)
        return following and known == {(primary.port, _SIZE - 1, _SIZE - 1)}


def primary_client(sentinels: Sequence[tuple[str, int]], **options: Any) -> Redis:
    """Return a client of redis-py that follows the primary."""
    discovery: Any = Sentinel
    client: Redis = discovery(sentinels, **options).master_for(SERVICE)
    return client


def _service(sentinel: SentinelServer) -> Mapping[str, Any]:
    client: Any = Redis.from_url(sentinel.url, socket_timeout=5, protocol=2)
    try:
        with client:
            return dict(client.sentinel_masters()[SERVICE])
    except RedisError as error:
        raise Unavailable(f"Sentinel: {error}") from error
