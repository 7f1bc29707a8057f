"""Parse a Redis URL into its host, credentials and TLS settings."""

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

USERNAME = "POSTROOM_REDIS_USERNAME"
PASSWORD = "POSTROOM_REDIS_PASSWORD"  # noqa: S105 - the name of a variable
_PORT = 6379
_SCHEMES = {"redis": False, "valkey": False, "rediss": True, "valkeys": True}
"""The supported schemes, and whether each uses TLS."""
_FLAGS = {"true": True, "yes": True, "1": True, "false": False, "no": False, "0": False}
_VERIFY = {"required": True, "optional": True, "none": False}
_FILES = {"ssl_ca_certs": "cacertfile", "ssl_certfile": "certfile", "ssl_keyfile": "keyfile"}
_IGNORED = frozenset(
    {
        *("client_name", "decode_responses", "encoding", "health_check_interval"),
        *("max_connections", "protocol", "retry_on_timeout", "socket_keepalive", "socket_timeout"),
    }
)
"""Options of redis-py's pools and clients. The driver has its own connections and deadlines."""
_SHAPE = (
    "not an address such as redis://user:password@host:6379/0 "
    "(write / in a name or password as %2F, an at sign as %40; 0 is the number of a database)"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Address:
    """The parts of a `redis://` URL."""

    host: str
    port: int
    database: int
    username: str | None
    password: str | None = field(repr=False)
    secure: bool
    tls_options: Mapping[str, Any] = field(default_factory=dict)
    """Fields of `Tls` that the query sets."""
    connect_timeout: timedelta | None = None

    @property
    def place(self) -> str:
        """The host, port and database, without credentials; safe to print."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}/{self.database}"


def parse(url: str, environ: Mapping[str, str] = os.environ) -> Address:
    """Parse a URL with redis-py's query options; the environment fills in missing credentials.

    Raises ValueError, whose message never includes anything that could be a password.
    """
    if "," in url.partition("?")[0].rpartition("@")[2]:
        raise ValueError(
            "name one Redis endpoint that leads to the primary; "
            "host lists, Sentinel and Cluster are not supported"
        )
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        # Python's error message may include part of the password.
        raise ValueError(_SHAPE) from None
    query = dict(parse_qsl(parts.query))
    database = query.pop("db", parts.path[1:] or "0")
    if parts.scheme not in _SCHEMES or not parts.hostname or parts.fragment or "@" in parts.query:
        raise ValueError(_SHAPE)
    if not database.isascii() or not database.isdigit():
        raise ValueError(_SHAPE)
    username, password = query.pop("username", None), query.pop("password", None)
    if parts.username is not None:
        username = unquote(parts.username) or username or ""
    if parts.password is not None:
        password = unquote(parts.password)
    if password is None:
        username = environ.get(USERNAME) if username is None else username
        password = environ.get(PASSWORD)
    address = Address(
        host=parts.hostname,
        port=port or _PORT,
        database=int(database),
        username=username or None,
        password=password or None,
        secure=_choice("ssl", query.pop("ssl", "no"), _FLAGS) or _SCHEMES[parts.scheme],
        tls_options=_pop_tls(query),
        connect_timeout=_pop_timeout(query),
    )
    if unknown := sorted(query.keys() - _IGNORED):
        raise ValueError(
            f"the option {unknown[0][:40]!r} is not supported here: remove it; "
            "RedisBroker takes its own options as keyword arguments"
        )
    return address


def _pop_tls(query: dict[str, str]) -> dict[str, Any]:
    found: dict[str, Any] = {
        ours: query.pop(name) for name, ours in _FILES.items() if name in query
    }
    if text := query.pop("ssl_cert_reqs", ""):
        found["verify"] = _choice("ssl_cert_reqs", text.lower().removeprefix("cert_"), _VERIFY)
    text = query.pop("ssl_check_hostname", "")
    if text and _choice("ssl_check_hostname", text, _FLAGS) != found.setdefault("verify", True):
        raise ValueError(
            "the certificate and its host name are checked together: remove ssl_check_hostname, "
            "and set ssl_cert_reqs to required or none"
        )
    return found


def _pop_timeout(query: dict[str, str]) -> timedelta | None:
    text = query.pop("socket_connect_timeout", "")
    try:
        return timedelta(seconds=float(text)) if text else None
    except (ValueError, OverflowError):
        raise ValueError("socket_connect_timeout must be a number of seconds") from None


def _choice(name: str, text: str, choices: Mapping[str, bool]) -> bool:
    if text.lower() not in choices:
        raise ValueError(f"{name} must be one of {', '.join(choices)}")
    return choices[text.lower()]
