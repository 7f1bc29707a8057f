"""Parse `nats://` and `tls://` URLs, with credentials from the URL or the environment."""

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import unquote

from postroom.brokers.places import cluster_of

USERNAME = "POSTROOM_NATS_USERNAME"
PASSWORD = "POSTROOM_NATS_PASSWORD"  # noqa: S105 - the name of a variable
TOKEN = "POSTROOM_NATS_TOKEN"  # noqa: S105 - the name of a variable
_PORT = 4222
_SHAPE = (
    "not an address such as nats://host:4222 or tls://user:password@one:4222,two:4222 "
    "(write / in a name or password as %2F, an at sign as %40)"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Address:
    """The parts of a `nats://` or `tls://` URL."""

    servers: tuple[str, ...]
    """Interchangeable servers, each as `host:port`."""
    username: str | None
    password: str | None = field(repr=False)
    token: str | None = field(repr=False)
    secure: bool

    @property
    def place(self) -> str:
        """Hosts and ports, safe to print."""
        return ",".join(self.servers)


def parse(url: str, environ: Mapping[str, str] = os.environ) -> Address:
    """Parse a URL or a list of URLs; the environment fills in missing credentials.

    A user without a password is a token, unless the environment has a password for that user. One
    `tls://` in a list requires TLS of all servers. Raises ValueError, which never repeats what
    could be a password.
    """
    schemes, userinfo, servers = cluster_of(url, schemes={"nats", "tls"}, port=_PORT, hint=_SHAPE)
    username, secret, token = environ.get(USERNAME), environ.get(PASSWORD), environ.get(TOKEN)
    if userinfo is not None:
        name, colon, password = map(unquote, userinfo.partition(":"))
        if colon:
            username, secret, token = name, password, None
        elif secret and username in {None, name}:
            username, token = name, None
        else:
            username, secret, token = None, None, name
    if username is not None and token is not None:
        raise ValueError(f"{USERNAME} and {TOKEN} exclude each other: set one of them")
    return Address(
        servers=servers,
        username=username,
        password=None if username is None else secret or "",
        token=token,
        secure="tls" in schemes,
    )
