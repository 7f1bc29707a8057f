"""Protocols through which the lab uses, disrupts and inspects any broker."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from signal import Signals
from typing import Literal, Protocol, cast, runtime_checkable

from postroom.broker import Broker
from postroom.lab.brokers.urls import split_options, via_proxy, with_options
from postroom.lab.errors import Unavailable
from postroom.lab.servers.process import PID_FILE

EMBEDDED = "embedded"
LEASE = 2.0
"""The relays' lease in seconds: the shortest that works with most brokers."""

EMBEDDED_FILE = "file"
TOPOLOGY = "bare"
PROXY = "wire"
ROUTING = "routes"
MANAGED_SERVER = "own server"
DURABLE_SERVER = "durable server"
CLUSTER = "cluster"
STAND_IN = "stand-in"
REQUESTS = "requests"
BLOCKING = "alarm"
SIZE_LIMIT = "limit"
PARTITIONS = "partitions"
PURGE = "purge"
SKIP_REASONS: Mapping[str, str] = {
    PURGE: "needs a broker on which the lab can purge one queue",
    EMBEDDED_FILE: "needs the embedded broker",
    TOPOLOGY: "needs a broker whose topology must be created first",
    PROXY: "needs a broker that can be reached through a TCP proxy",
    ROUTING: "needs a broker that refuses unroutable messages and whose routing the lab can remove",
    MANAGED_SERVER: "needs a broker server started by the lab",
    DURABLE_SERVER: "needs a broker server started by the lab that keeps its messages on disk",
    CLUSTER: "needs a broker of which the lab can start a cluster",
    STAND_IN: "needs the stand-in for Service Bus or SQS",
    REQUESTS: "needs a broker with an HTTP API, whose requests the lab can fail",
    BLOCKING: "needs a broker on which the lab can block publishes",
    SIZE_LIMIT: "needs a broker with a known message size limit",
    PARTITIONS: "needs a broker with the option `partitions`",
}
"""Broker capabilities that a scenario may need, each with the reason given for a skip."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadLetter:
    """A consumer's dead letter."""

    group: str
    message_id: str
    key: str | None
    reason: str
    died_at: float
    """Unix time in seconds."""


class ShopBroker(Protocol):
    """The broker of one shop.

    The inspection methods bypass Postroom's driver, and raise `Unavailable`.
    """

    @property
    def topic(self) -> str:
        """The topic that orders are published to."""
        ...

    @property
    def reports_unacked(self) -> bool:
        """Whether `left` includes unacknowledged deliveries."""
        ...

    @property
    def lease(self) -> float:
        """The relays' lease in seconds. Half must suffice for a publish, even under load."""
        ...

    def client(self, *, max_message_bytes: int = ...) -> Broker:
        """Return Postroom's driver, not opened. It permanently refuses larger messages."""
        ...

    async def create(self, groups: Sequence[str]) -> None:
        """Create the topology for these groups, and start recording arrivals."""
        ...

    def arrivals(self) -> Sequence[str]:
        """Return the ids of accepted messages in arrival order, including duplicates."""
        ...

    def left(self) -> tuple[int, str]:
        """Return the number of deliveries left, and a string that changes on each attempt."""
        ...

    def waiting(self) -> Mapping[str, Collection[str]]:
        """Return the remaining ids by group. Complete only while no consumer runs."""
        ...

    def dead_letters(self) -> Sequence[DeadLetter]:
        """Return all dead letters."""
        ...

    def remove(self) -> None:
        """Remove what the shop created on the server; `create` may be called again."""
        ...

    def close(self) -> None:
        """Disconnect; the object remains usable."""
        ...


class Proxyable:
    """The base of brokers that are reached over TCP (capability PROXY)."""

    host: str
    port: int
    proxy_port = 0
    """The port on which a proxy must listen; 0 for any."""
    _shop_url: str

    def proxied_url(self, port: int) -> str:
        """Return the shop's broker URL through a proxy on this loopback port."""
        return via_proxy(self._shop_url, port)


@runtime_checkable
class Unbindable(Protocol):
    """A broker that refuses unroutable messages (capability ROUTING)."""

    def unbind(self) -> None:
        """Make every new message unroutable; queued messages are kept."""
        ...

    def bind(self) -> None:
        """Restore routing, atomically for all groups."""
        ...


class Purgeable(Protocol):
    """A broker with a queue for each group (capability PURGE)."""

    def purge(self, group: str) -> None:
        """Delete the group's ready messages."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultCounters:
    """Totals that show whether a fault of a `StandIn` has affected a client."""

    throttled: int
    expired_locks: int
    acquired_locks: int
    dropped_duplicates: int


@runtime_checkable
class StandIn(Protocol):
    """A shop's topic on a local stand-in for a hosted broker (capability STAND_IN).

    A lock is a session lock on Service Bus, and a message's visibility timeout on SQS.
    """

    detects_duplicates: bool
    """Whether the next `create` turns duplicate detection on."""

    @property
    def lock_duration(self) -> float:
        """Seconds after which a lock expires unless it is renewed."""
        ...

    def counters(self, group: str | None = None) -> FaultCounters:
        """Return the counters of a group; by default, those of the topic and all groups."""
        ...

    def expire_locks(self, group: str | None) -> int:
        """Expire the locks of a group, or of all; return how many."""
        ...

    def cut_connections(self) -> int:
        """Drop the connections of all clients; return how many."""
        ...

    def throttle(self, per_second: int | None) -> None:
        """Limit the messages per second; None lifts the limit."""
        ...


RequestFault = Literal["failed entry", "lost request", "lost reply"]


@runtime_checkable
class RequestProxy(Protocol):
    """A broker whose HTTP requests pass through the lab (capability REQUESTS)."""

    def fail_next(self, action: str, fault: RequestFault) -> None:
        """Inject a fault into the next request of this API action."""
        ...

    def has_failed(self, action: str) -> bool:
        """Return whether that fault has happened."""
        ...


class BrokerServer(Protocol):
    """A broker server started by the lab (capability MANAGED_SERVER)."""

    def start(self) -> None:
        """Start the server and wait until it accepts connections."""
        ...

    def stop(self) -> None:
        """Shut the server down cleanly."""
        ...

    def kill(self) -> None:
        """Kill all of the server's processes with SIGKILL."""
        ...

    def signal(self, number: Signals) -> None:
        """Send the server a signal; SIGSTOP freezes it."""
        ...

    def flush(self) -> None:
        """Persist recently created topology. Does not flush messages."""
        ...


@runtime_checkable
class Blockable(Protocol):
    """A broker or server that can be made to block publishes (capability BLOCKING)."""

    def block_publishes(self) -> None:
        """Block publishers, but not consumers."""
        ...

    def unblock_publishes(self) -> None:
        """Accept publishes again."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerLocation:
    """The location of one shop's broker."""

    url: str = ""
    """The `broker_url` for `Environment`; empty for the embedded broker."""
    server: BrokerServer | None = None
    """Its server, if the lab started it."""


UrlFactory = Callable[[str, bool], str]
"""Maps a name to the URL of an isolated namespace on a server.

The second argument is whether several processes of a consumer receive at once.
"""


class Server(BrokerServer, Protocol):
    """A broker server that the lab owns."""

    @property
    def url(self) -> str:
        """The server's URL, with the options that `BrokerBackend.url_factory` needs."""
        ...

    def remove(self) -> None:
        """Stop the server and delete its files."""
        ...


@runtime_checkable
class Cluster(Server, Protocol):
    """Three nodes that the lab owns (capability CLUSTER); the methods of `Server` act on all."""

    @property
    def nodes(self) -> Sequence[BrokerServer]:
        """The nodes; one that is started again rejoins the others."""
        ...

    def leaders(self, shop_url: str) -> Sequence[BrokerServer]:
        """Return the nodes that lead one of the shop's partitions or queues."""
        ...

    def in_sync(self, shop_url: str) -> bool:
        """Return whether every node has a current copy of the shop's partitions or queues."""
        ...


@dataclass(frozen=True, kw_only=True)
class BrokerBackend:
    """One kind of broker server. By default, a name prefix isolates each shop."""

    server: Callable[[Path | None], Server]
    """Returns a server in a folder, not started. Raises ServerMissing if none is installed."""
    shop: Callable[[str], ShopBroker]
    """Returns the `ShopBroker` for a URL from a `UrlFactory`."""
    pid_files: Sequence[str] = (PID_FILE,)
    """The server's PID files, relative to its folder."""
    cluster: Callable[[Path], Cluster] | None = None
    """Returns a cluster in an empty folder, not started (capability CLUSTER)."""
    cluster_pid_files: Sequence[str] = ()
    """The PID files of all nodes, relative to the cluster's folder."""
    stand_in: str = ""
    """What replaces a hosted broker; a user's URL is then refused without connecting to it."""

    def url_factory(self, url: str) -> UrlFactory:
        """Return a `UrlFactory` that adds the name to the URL and keeps the server's options."""
        server, options = split_options(url)
        return lambda name, shared: with_options(
            server, name=name, shared="1" if shared else "", **options
        )

    def attach(self, url: str) -> tuple[UrlFactory, Sequence[str]]:
        """Return a `UrlFactory` for a user's server, and the URLs of resources that shops share.

        The caller removes the shared resources after the shops. Raises Unavailable if the server is
        unreachable or denies access.
        """
        if self.stand_in:
            raise Unavailable(f"the lab's faults need its own {self.stand_in}")
        make_url = self.url_factory(split_options(url)[0])
        shop = self.shop(make_url("postroom-lab", False))  # noqa: FBT003 - `UrlFactory` is positional
        cast("PingableBroker", shop).ping()
        return make_url, ()


class PingableBroker(ShopBroker, Protocol):
    """A `ShopBroker` with a connection check."""

    def ping(self) -> None:
        """Raise Unavailable if the server is unreachable or denies access."""
        ...
