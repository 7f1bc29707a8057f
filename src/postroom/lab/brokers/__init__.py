"""List the supported brokers and resolve the `--broker` option."""

from collections.abc import Mapping
from dataclasses import dataclass
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

from postroom.lab.brokers.base import (
    BLOCKING,
    CLUSTER,
    DURABLE_SERVER,
    EMBEDDED,
    EMBEDDED_FILE,
    MANAGED_SERVER,
    PARTITIONS,
    PROXY,
    PURGE,
    REQUESTS,
    ROUTING,
    SIZE_LIMIT,
    STAND_IN,
    TOPOLOGY,
    BrokerBackend,
    ShopBroker,
)
from postroom.lab.brokers.embedded import EmbeddedShop


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerInfo:
    """Facts about a kind of broker that are available without importing its client library."""

    scheme: str
    """The URL scheme."""
    package: str
    """The client library."""
    capabilities: frozenset[str]
    """The capabilities of any server."""
    managed: frozenset[str]
    """The additional capabilities of a server that the lab started."""
    note: str = ""
    """What a report must say about that server."""

    @property
    def installed(self) -> bool:
        """Whether the client library is installed."""
        try:
            return find_spec(self.package) is not None
        except ModuleNotFoundError:  # its parent package is missing
            return False


BROKERS: Mapping[str, BrokerInfo] = {
    "rabbitmq": BrokerInfo(
        scheme="amqp",
        package="pamqp",
        capabilities=frozenset({TOPOLOGY, PROXY, ROUTING, PARTITIONS, PURGE}),
        managed=frozenset({MANAGED_SERVER, DURABLE_SERVER, BLOCKING, SIZE_LIMIT, CLUSTER}),
    ),
    "kafka": BrokerInfo(
        scheme="kafka",
        package="confluent_kafka",
        capabilities=frozenset({TOPOLOGY, SIZE_LIMIT}),
        # Kafka clients connect to the advertised address, bypassing a proxy that the server does
        # not advertise. The lab also must not change ACLs on a user's server.
        managed=frozenset({MANAGED_SERVER, DURABLE_SERVER, PROXY, ROUTING, CLUSTER}),
    ),
    "nats": BrokerInfo(
        scheme="nats",
        package="nats",
        capabilities=frozenset({TOPOLOGY, PROXY, ROUTING, SIZE_LIMIT, PARTITIONS}),
        managed=frozenset({MANAGED_SERVER, DURABLE_SERVER}),
    ),
    "redis": BrokerInfo(
        scheme="redis",
        package="redis",
        capabilities=frozenset({TOPOLOGY, PROXY, SIZE_LIMIT, PARTITIONS}),
        managed=frozenset({MANAGED_SERVER, DURABLE_SERVER, BLOCKING, CLUSTER}),
    ),
    "servicebus": BrokerInfo(
        scheme="servicebus",
        package="azure.servicebus",
        capabilities=frozenset(),
        managed=frozenset({MANAGED_SERVER, STAND_IN, TOPOLOGY, PROXY, BLOCKING, SIZE_LIMIT}),
        note="the broker is an in-memory stand-in for Service Bus, not Azure",
    ),
    "sqs": BrokerInfo(
        scheme="sqs",
        package="boto3",
        capabilities=frozenset(),
        managed=frozenset({MANAGED_SERVER, STAND_IN, TOPOLOGY, PROXY, BLOCKING, SIZE_LIMIT})
        | {REQUESTS, ROUTING, PURGE},
        note="the broker is ElasticMQ with a stand-in for one SNS topic, not AWS",
    ),
}
"""The broker servers, by their `--broker` name."""


def name_of(choice: str) -> str:
    """Return the key in `BROKERS` for a broker name, URL or connection string; else empty."""
    if "endpoint=sb://" in choice.lower():
        return "servicebus"
    scheme, colon, rest = choice.partition("://")
    for name, info in BROKERS.items():
        if choice == name or (colon and rest and scheme == info.scheme):
            return name
    return ""


def capabilities(choice: str) -> frozenset[str]:
    """Return the capabilities of a `--broker` value; none for an unknown one."""
    if choice == EMBEDDED:
        return frozenset({EMBEDDED_FILE})
    info = BROKERS.get(name_of(choice))
    if info is None:
        return frozenset()
    return info.capabilities | info.managed if choice in BROKERS else info.capabilities


def note(choice: str) -> str:
    """Return what a report must say about a `--broker` value; usually nothing."""
    return BROKERS[choice].note if choice in BROKERS else ""


def describe_capability(capability: str) -> str:
    """Describe which brokers have a capability, for display."""
    if capability == EMBEDDED_FILE:
        return "the embedded broker"
    # A stand-in is always started by the lab, so it needs no such remark.
    always = {name: info.capabilities or info.managed for name, info in BROKERS.items()}
    every = [name for name in BROKERS if capability in always[name]]
    managed = [name for name in BROKERS if capability in capabilities(name) - always[name]]
    if capability == MANAGED_SERVER:
        return "any broker server started by the lab"
    return "; ".join(
        ("any broker server" if len(names) == len(BROKERS) else ", ".join(names)) + suffix
        for names, suffix in ((every, ""), (managed, " started by the lab"))
        if names
    )


def load_backend(name: str) -> BrokerBackend:
    """Import the backend for a key in `BROKERS`. Its client library must be installed."""
    found: BrokerBackend = import_module(f"{__name__}.{name}").BACKEND
    return found


def shop_broker(url: str, file: Path) -> ShopBroker:
    """Return a shop's broker; if `url` is empty, the embedded broker in `file`."""
    # Only the lab's own cluster has this scheme; `--broker` does not take it.
    name = "redis" if url.startswith("redis+sentinel:") else name_of(url)
    return load_backend(name).shop(url) if url else EmbeddedShop(file)
