"""List the supported brokers and resolve the `--broker` option."""

from collections.abc import Mapping
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path

from postroom.lab.brokers.base import (
    BLOCKING,
    EMBEDDED,
    EMBEDDED_FILE,
    MANAGED_SERVER,
    PROXY,
    ROUTING,
    SIZE_LIMIT,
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


BROKERS: Mapping[str, BrokerInfo] = {
    "rabbitmq": BrokerInfo(
        scheme="amqp",
        package="pamqp",
        capabilities=frozenset({TOPOLOGY, PROXY, ROUTING}),
        managed=frozenset({MANAGED_SERVER, BLOCKING, SIZE_LIMIT}),
    ),
    "kafka": BrokerInfo(
        scheme="kafka",
        package="confluent_kafka",
        capabilities=frozenset({TOPOLOGY, SIZE_LIMIT}),
        # Kafka clients connect to the advertised address, bypassing a proxy that the server does
        # not advertise. The lab also must not change ACLs on a user's server.
        managed=frozenset({MANAGED_SERVER, PROXY, ROUTING}),
    ),
    "nats": BrokerInfo(
        scheme="nats",
        package="nats",
        capabilities=frozenset({TOPOLOGY, PROXY, ROUTING, SIZE_LIMIT}),
        managed=frozenset({MANAGED_SERVER}),
    ),
    "redis": BrokerInfo(
        scheme="redis",
        package="redis",
        capabilities=frozenset({TOPOLOGY, PROXY, SIZE_LIMIT}),
        managed=frozenset({MANAGED_SERVER, BLOCKING}),
    ),
}
"""The broker servers, by their `--broker` name."""


def name_of(choice: str) -> str:
    """Return the key in `BROKERS` for a broker name or URL; empty if there is none."""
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


def describe_capability(capability: str) -> str:
    """Describe which brokers have a capability, for display."""
    if capability == EMBEDDED_FILE:
        return "the embedded broker"
    every = [name for name, info in BROKERS.items() if capability in info.capabilities]
    managed = [name for name, info in BROKERS.items() if capability in info.managed]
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
    return load_backend(name_of(url)).shop(url) if url else EmbeddedShop(file)
