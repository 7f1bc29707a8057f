"""List the supported brokers and resolve the `--broker` option."""

from collections.abc import Mapping
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path

from postroom.lab.brokers.base import (
    ALARM,
    BARE,
    EMBEDDED,
    FILE,
    LIMIT,
    ROUTES,
    SERVER,
    WIRE,
    Kind,
    ShopBroker,
)
from postroom.lab.brokers.embedded import EmbeddedShop


@dataclass(frozen=True, slots=True, kw_only=True)
class About:
    """Facts about a kind of broker that are available without importing its client library."""

    scheme: str
    """The URL scheme."""
    package: str
    """The client library."""
    offers: frozenset[str]
    """The capabilities of any server."""
    own: frozenset[str]
    """The additional capabilities of a server that the lab started."""


KINDS: Mapping[str, About] = {
    "rabbitmq": About(
        scheme="amqp",
        package="pamqp",
        offers=frozenset({BARE, WIRE, ROUTES}),
        own=frozenset({SERVER, ALARM, LIMIT}),
    ),
    "kafka": About(
        scheme="kafka",
        package="confluent_kafka",
        offers=frozenset({BARE, LIMIT}),
        # Kafka clients connect to the advertised address, bypassing a proxy that the server does
        # not advertise. The lab also must not change ACLs on a user's server.
        own=frozenset({SERVER, WIRE, ROUTES}),
    ),
    "nats": About(
        scheme="nats",
        package="nats",
        offers=frozenset({BARE, WIRE, ROUTES, LIMIT}),
        own=frozenset({SERVER}),
    ),
    "redis": About(
        scheme="redis",
        package="redis",
        offers=frozenset({BARE, WIRE, LIMIT}),
        own=frozenset({SERVER, ALARM}),
    ),
}
"""The broker servers, by their `--broker` name."""


def name_of(choice: str) -> str:
    """Return the key in `KINDS` for a broker name or URL; empty if there is none."""
    scheme, colon, rest = choice.partition("://")
    for name, about in KINDS.items():
        if choice == name or (colon and rest and scheme == about.scheme):
            return name
    return ""


def offers(choice: str) -> frozenset[str]:
    """Return the capabilities of a `--broker` value; none for an unknown one."""
    if choice == EMBEDDED:
        return frozenset({FILE})
    about = KINDS.get(name_of(choice))
    if about is None:
        return frozenset()
    return about.offers | about.own if choice in KINDS else about.offers


def offered_by(need: str) -> str:
    """Describe which brokers have a capability, for display."""
    if need == FILE:
        return "the embedded broker"
    every = [name for name, about in KINDS.items() if need in about.offers]
    own = [name for name, about in KINDS.items() if need in about.own]
    return "; ".join(
        ("any broker server" if len(names) == len(KINDS) else ", ".join(names)) + suffix
        for names, suffix in ((every, ""), (own, " started by the lab"))
        if names
    )


def kind(name: str) -> Kind:
    """Import and return the `Kind` for a key in `KINDS`. Its client library must be installed."""
    found: Kind = import_module(f"{__name__}.{name}").KIND
    return found


def shop_broker(address: str, file: Path) -> ShopBroker:
    """Return a shop's broker; if `address` is empty, the embedded broker in `file`."""
    return kind(name_of(address)).shop(address) if address else EmbeddedShop(file)
