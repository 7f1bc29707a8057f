"""Redis as a shop's broker, inspected with plain commands."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from itertools import product
from typing import Any

from redis import Redis
from redis.exceptions import RedisError

from postroom.brokers.redis import RedisBroker
from postroom.brokers.redis.url import SentinelUrl, parse
from postroom.lab.async_helpers import connected
from postroom.lab.brokers.base import LEASE, BrokerBackend, DeadLetter, Proxyable
from postroom.lab.brokers.urls import split_options
from postroom.lab.errors import Unavailable
from postroom.lab.servers import sentinel
from postroom.lab.servers.redis import any_server
from postroom.lab.shop import TOPIC

_SIZE_LIMIT = 400_000
"""The driver's size limit in bytes. Redis cannot be limited to less than the outbox's 1 MiB."""
_UNUSED_GROUP = "nobody"
"""An unused group, so that the stream is created even without consumers."""
_LEASE = timedelta(seconds=2)
_TIMEOUTS: Mapping[str, Any] = {"socket_timeout": 5, "socket_connect_timeout": 2}
Fields = Mapping[bytes, bytes]


class RedisShop(Proxyable):
    """The `ShopBroker` for Redis."""

    topic = TOPIC
    reports_unacked = True
    lease = LEASE

    def __init__(self, shop_url: str) -> None:
        """Use the server and key prefix in this URL."""
        self.url, options = split_options(shop_url)
        self._shop_url = shop_url
        self._prefix = options["name"]
        self._shared = bool(options.get("shared"))
        server = parse(self.url)
        self.host, self.port = server.host, server.port
        self._partitions = count = int(options.get("partitions", 0))
        others = (f"{self._prefix}.{number}of{count}:{TOPIC}" for number in range(1, count))
        self._streams = (f"{self._prefix}:{TOPIC}", *others)
        self._groups: tuple[str, ...] = ()
        self._arrived: dict[tuple[str, bytes], str] = {}
        self._read_to: dict[str, bytes] = {}
        self._replicas = 0
        if isinstance(server, SentinelUrl):
            self._replicas = 1  # without `WAIT`, a promotion may lose confirmed messages
            sentinels = [(node.host, node.port) for node in server.nodes]
            self._client = sentinel.primary_client(sentinels, **_TIMEOUTS)
        else:
            self._client = Redis.from_url(self.url, **_TIMEOUTS)

    def ping(self) -> None:
        """Raise Unavailable if the server is unreachable or denies access."""
        with self._requesting() as redis:
            redis.ping()

    def client(self, *, max_message_bytes: int = 262_144) -> RedisBroker:
        """Return the driver."""
        return RedisBroker(
            self.url,
            prefix=self._prefix,
            max_message_bytes=min(max_message_bytes, _SIZE_LIMIT),
            single_active_consumer=not self._shared,
            partitions=self._partitions or None,
            replicas=self._replicas,
            lease=_LEASE,
            connect_timeout=timedelta(seconds=2),
        )

    async def create(self, groups: Sequence[str]) -> None:
        """Apply the topology with the driver."""
        async with connected(self.client()) as broker:
            await broker.apply_topology({group: [TOPIC] for group in (*groups, _UNUSED_GROUP)})
        self._groups = tuple(groups)

    def arrivals(self) -> Sequence[str]:
        """Return the ids of all entries of the topic's streams, each stream in its order."""
        for stream in self._streams:
            for at, fields in self._entries(self._read_to.get(stream, b"-"), stream):
                self._arrived[stream, at] = _text(fields, "id")
                self._read_to[stream] = b"(" + at
        return list(self._arrived.values())

    def left(self) -> tuple[int, str]:
        """Count each group's unread and pending entries."""
        left, states = 0, []
        for group, stream in product(self._groups, self._streams):
            state = self._state(group, stream)
            states.append(state)
            left += int(state["pending"])
            # After a promotion, Redis 7.0 reports a lag although every entry was read.
            with self._requesting() as redis:
                if redis.xrange(stream, b"(" + state["last-delivered-id"], "+", count=1):
                    left += int(state["lag"] or 1)
        return left, repr(states)

    def waiting(self) -> Mapping[str, Collection[str]]:
        """Return the ids of each group's unread and pending entries."""
        count = len(self.arrivals())
        found: dict[str, set[str]] = {group: set() for group in self._groups}
        for group, stream in product(self._groups, self._streams):
            read = self._state(group, stream)["last-delivered-id"]
            with self._requesting() as redis:
                held: Any = redis.xpending_range(stream, group, "-", "+", count or 1)
            unread = [at for at, _ in self._entries(b"(" + read, stream)]
            pending = [one["message_id"] for one in held]
            found[group] |= {self._arrived[stream, at] for at in (*pending, *unread)}
        return found

    def dead_letters(self) -> Sequence[DeadLetter]:
        """Return the entries of the dead-letter streams."""
        return [
            DeadLetter(
                group=group,
                message_id=_text(fields, "id"),
                key=_text(fields, "key") or None,
                reason=_text(fields, "postroom-reason"),
                died_at=int(_text(fields, "postroom-died-at")) / 1_000_000,
            )
            for group in self._groups
            for _, fields in self._entries(b"-", f"{self._prefix}.dead:{group}")
        ]

    def block_publishes(self) -> None:
        """Set `maxmemory` below current usage, so that the server refuses new data."""
        with self._requesting() as redis:
            redis.config_set("maxmemory", 1)

    def unblock_publishes(self) -> None:
        """Remove the memory limit."""
        with self._requesting() as redis:
            redis.config_set("maxmemory", 0)

    def remove(self) -> None:
        """Delete all keys with the shop's prefix."""
        with self._requesting() as redis:
            for key in redis.scan_iter(f"{self._prefix}[.:]*", count=1000):
                redis.delete(key)
        self._arrived, self._read_to, self._groups = {}, {}, ()
        self.close()

    def close(self) -> None:
        """Disconnect."""
        self._client.close()

    def _state(self, group: str, stream: str) -> Mapping[str, Any]:
        with self._requesting() as redis:
            states: list[dict[str, Any]] = redis.xinfo_groups(stream)
        return next(one for one in states if one["name"] == group.encode())

    def _entries(self, after: bytes, stream: str) -> Sequence[tuple[bytes, Fields]]:
        with self._requesting() as redis:
            found: Any = redis.xrange(stream, after, "+")
            return [(at, fields) for at, fields in found]

    @contextmanager
    def _requesting(self) -> Iterator[Redis]:
        try:
            yield self._client
        except RedisError as error:
            raise Unavailable(f"Redis: {error}") from error


def _text(fields: Fields, name: str) -> str:
    return fields.get(name.encode(), b"").decode()


BACKEND = BrokerBackend(
    server=lambda home: any_server(home=home, persistent=True),
    shop=RedisShop,
    cluster=lambda home: sentinel.SentinelCluster(any_server().program, home),
    cluster_pid_files=sentinel.PID_FILES,
)
