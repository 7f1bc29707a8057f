"""Parse URLs that list several servers: `nats://one,two` or `nats://one,nats://two`."""

import re
from collections.abc import Collection
from typing import NamedTuple

_HIGHEST = 65_535
_NEXT_URL = re.compile(r", *(?=[A-Za-z+]+://)")
_HOST = re.compile(r"\[[^\[\]/?#\s]+\]|[^\[\]/?#:\s]+")
_PORT = re.compile(r"[0-9]{1,5}")


class Cluster(NamedTuple):
    """The parts of a list of URLs."""

    schemes: frozenset[str]
    userinfo: str | None
    """Still percent-encoded."""
    servers: tuple[str, ...]


def cluster_of(urls: str, *, schemes: Collection[str], port: int, hint: str) -> Cluster:
    """Parse comma-separated URLs without a query. Raises ValueError, with `hint` if malformed."""
    used, logins = set(), set()
    servers: list[str] = []
    for url in _NEXT_URL.split(urls):
        scheme, _, rest = url.partition("://")
        userinfo, at, places = rest.rpartition("@")
        if scheme.lower() not in schemes:
            raise ValueError(hint)
        used.add(scheme.lower())
        if at:
            logins.add(userinfo)
        try:
            servers += servers_of(places.removesuffix("/"), port=port)
        except ValueError:
            raise ValueError(hint) from None
    if len(logins) > 1:
        raise ValueError("all servers in the list must use the same credentials")
    return Cluster(frozenset(used), next(iter(logins), None), tuple(servers))


def servers_of(places: str, *, port: int) -> tuple[str, ...]:
    """Return each server as `host:port`, using `port` as the default.

    Raises ValueError without a message, because the invalid part may belong to a password.
    """
    return tuple(_server(place.strip(" "), port) for place in places.split(","))


def _server(place: str, usual: int) -> str:
    host, colon, port = place.rpartition(":")
    if not colon or place.endswith("]"):
        host, port = place, str(usual)
    if not (_HOST.fullmatch(host) and host.isprintable() and _PORT.fullmatch(port)):
        raise ValueError
    if not 0 < int(port) <= _HIGHEST:
        raise ValueError
    return f"{host}:{port}"
