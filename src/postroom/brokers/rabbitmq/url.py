"""Parse `amqp://` URLs, including cluster lists and the options of other AMQP clients."""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from urllib.parse import unquote, urlsplit

USERNAME = "POSTROOM_RABBITMQ_USERNAME"
PASSWORD = "POSTROOM_RABBITMQ_PASSWORD"  # noqa: S105 - the name of a variable
_PORTS = {"amqp": 5672, "amqps": 5671}
_SHAPE = (
    "not an address such as amqp://user:password@host:5672/vhost "
    "(write / in a name or password as %2F, an at sign as %40)"
)
_NEXT_URL = re.compile(r"[,;] ?(?=amqps?://)", re.IGNORECASE)
_URL = re.compile(r"([^:]*)://([^/?#]*@)?([^/?#]*)([^?]*)(.*)", re.DOTALL)
_NUMBER = re.compile(r"[0-9]+(\.[0-9]+)?")

_DURATIONS = {
    "heartbeat": ("heartbeat", "s"),
    "connect_timeout": ("connect_timeout", "s"),
    "connection_timeout": ("connect_timeout", "ms"),
    "socket_timeout": ("connect_timeout", "s"),
}
"""Postroom's name for each option, and the unit of a bare number."""
_SYNONYMS = {
    "verify=verify_peer": "verify=true",
    "verify=verify_none": "verify=false",
    "no_verify_ssl=0": "verify=true",
    "no_verify_ssl=1": "verify=false",
    "auth_mechanism=external": "external=true",
    "auth_mechanism=plain": "",
    "auth_mechanism=amqplain": "",
    "server_name_indication=disable": "",
}
_IGNORED = frozenset(
    {
        *("channel_max", "frame_max"),  # the server's values are used
        *("connection_attempts", "retry_delay", "blocked_connection_timeout"),  # callers retry
        "fail_if_no_peer_cert",  # only a server can enforce it
    }
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Address:
    """The parts of an `amqp://` URL."""

    host: str
    port: int
    vhost: str
    username: str
    password: str = field(repr=False)
    secure: bool
    others: tuple["Address", ...] = ()
    """The remaining nodes of a cluster list."""

    @property
    def nodes(self) -> tuple["Address", ...]:
        """One address for each node, in the order given."""
        return (replace(self, others=()), *self.others)

    @property
    def place(self) -> str:
        """Hosts and ports, safe to print."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return ",".join([f"{host}:{self.port}", *(other.place for other in self.others)])


def normalized(url: str) -> str:
    """Return one URL with Postroom's option names. Raises ValueError, without credentials."""
    head, _, query = _merged(url).partition("?")
    query = "&".join(filter(None, map(_option, query.split("&"))))
    return f"{head}?{query}" if query else head


def _option(option: str) -> str:
    name, _, value = option.partition("=")
    if name in _IGNORED:
        return ""
    if name in _DURATIONS:
        name, unit = _DURATIONS[name]
        return f"{name}={value}{unit if _NUMBER.fullmatch(value) else ''}"
    if name == "cafile":
        return f"cacertfile={value}"
    if name == "auth_mechanism" and option.lower() not in _SYNONYMS:
        raise ValueError("auth_mechanism must be plain, amqplain or external")
    return _SYNONYMS.get(option.lower(), option)


def _merged(url: str) -> str:
    """Turn a list of URLs into one URL with a list of hosts."""
    urls = _NEXT_URL.split(url)
    if len(urls) == 1:
        return url
    schemes, users, hosts, paths, queries = zip(*map(_split, urls), strict=True)
    shared = []
    for values in (schemes, users, paths, queries):
        given = set(values) - {"", "/"}
        if len(given) > 1:
            raise ValueError(
                "the URLs of a cluster must have the same scheme, user, virtual host and options"
            )
        shared.append("".join(given))
    scheme, user, path, query = shared
    return f"{scheme}://{user}{','.join(hosts)}{path}{query}"


def _split(url: str) -> tuple[str, ...]:
    """Return scheme, user, hosts, path and query; user, path and query keep their delimiters."""
    if (found := _URL.fullmatch(url)) is None:
        raise ValueError(_SHAPE)
    return found.groups("")


def parse(url: str, environ: Mapping[str, str] = os.environ) -> Address:
    """Parse a URL without options. A missing user or password comes from the environment.

    Raises ValueError, which never repeats what could be a password.
    """
    scheme, user, hosts, path, query = _split(_merged(url))
    names = [name.strip(" ") for name in hosts.split(",")]
    first = _node(f"{scheme}://{user}{names[0]}{path}{query}", environ)
    others = (_node(f"{scheme}://{name}", environ) for name in names[1:])
    return replace(
        first, others=tuple(replace(first, host=one.host, port=one.port) for one in others)
    )


def _node(url: str, environ: Mapping[str, str]) -> Address:
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        # Python's error may quote a piece of the password.
        raise ValueError(_SHAPE) from None
    vhost = "" if parts.path == "//" else parts.path[1:]  # `//` is how Celery writes the vhost /
    if parts.scheme not in _PORTS or not parts.hostname or "/" in vhost:
        raise ValueError(_SHAPE)
    if parts.query or parts.fragment:
        raise ValueError("pass options as keyword arguments, or give the URL to open_broker")
    user, password = parts.username, parts.password
    default_password = environ.get(PASSWORD, "guest" if user is None else "")
    return Address(
        host=parts.hostname,
        port=port or _PORTS[parts.scheme],
        vhost=unquote(vhost) or "/",
        username=environ.get(USERNAME, "guest") if user is None else unquote(user),
        password=default_password if password is None else unquote(password),
        secure=parts.scheme == "amqps",
    )
