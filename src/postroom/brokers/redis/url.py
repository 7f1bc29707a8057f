"""The `redis://` and `redis+sentinel://` URLs, and the options that redis-py takes in them."""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any, ClassVar
from urllib.parse import parse_qsl, unquote

from postroom.brokers.security import check_security
from postroom.brokers.url import BrokerUrl

USERNAME = "POSTROOM_REDIS_USERNAME"
PASSWORD = "POSTROOM_REDIS_PASSWORD"  # noqa: S105 - the name of a variable
SENTINEL_USERNAME = "POSTROOM_REDIS_SENTINEL_USERNAME"
SENTINEL_PASSWORD = "POSTROOM_REDIS_SENTINEL_PASSWORD"  # noqa: S105 - the name of a variable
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


@dataclass(frozen=True, kw_only=True)
class RedisUrl(BrokerUrl):
    """The parts of a `redis://` URL."""

    PORTS = dict.fromkeys(("redis", "rediss", "valkey", "valkeys"), 6379)
    TLS_SCHEMES: ClassVar[tuple[str, ...]] = ("rediss", "valkeys")
    EXAMPLE = "redis://user:password@host:6379/0"
    HAS_PATH = True
    SEPARATOR: ClassVar[re.Pattern[str] | None] = None

    database: int = 0
    tls_options: Mapping[str, Any] = field(default_factory=dict)
    """Fields of `Tls` that the query sets."""
    connect_timeout: timedelta | None = None

    @property
    def place(self) -> str:
        """The host, port and database, safe to print."""
        return f"{self.servers[0]}/{self.database}"


@dataclass(frozen=True, kw_only=True)
class SentinelUrl(RedisUrl):
    """The servers are sentinels; `username` and `password` are those of the primary."""

    PORTS = dict.fromkeys(("redis+sentinel", "rediss+sentinel"), 26379)
    TLS_SCHEMES = ("rediss+sentinel",)
    EXAMPLE = "redis+sentinel://user:password@host1:26379,host2:26379/service/0"
    SEPARATOR = BrokerUrl.SEPARATOR

    service: str = ""
    sentinel_username: str | None = None
    sentinel_password: str | None = field(default=None, repr=False)

    @property
    def place(self) -> str:
        """The sentinels, service and database, safe to print."""
        return f"{','.join(self.servers)}/{self.service}/{self.database}"


def parse(text: str, environ: Mapping[str, str] = os.environ) -> RedisUrl:
    """Parse a URL with redis-py's query options; the environment fills in missing credentials."""
    url = _split(text)
    check_security(parse_qsl(url.query))
    query = dict(parse_qsl(url.query))
    if isinstance(url, SentinelUrl):
        url = _pop_sentinel(url, query, environ)
    elif any(name.startswith("sentinel_") for name in query):
        raise ValueError("options for sentinels need a redis+sentinel:// URL")
    database = query.pop("db", url.path[1:] or "0")
    if "@" in url.query:
        raise url.invalid(
            "the query has an at sign, or the password has a ? that is not written as %3F"
        )
    if not database.isascii() or not database.isdigit():
        raise url.invalid("the database must be a number")
    username, password = query.pop("username", None), query.pop("password", None)
    if url.username is not None:
        username = url.username or username or ""
    if url.password is not None:
        password = url.password
    if password is None:
        username = environ.get(USERNAME) if username is None else username
        password = environ.get(PASSWORD)
    url = replace(
        url,
        database=int(database),
        username=username or None,
        password=password or None,
        secure=_choice("ssl", query.pop("ssl", "no"), _FLAGS) or url.secure,
        tls_options=_pop_tls(query),
        connect_timeout=_pop_timeout(query),
    )
    if unknown := sorted(query.keys() - _IGNORED):
        raise ValueError(
            f"the option {unknown[0][:40]!r} is not supported here: remove it; "
            "RedisBroker takes its own options as keyword arguments"
        )
    return url


def _split(text: str) -> RedisUrl:
    if text.partition(":")[0].lower() in SentinelUrl.PORTS:
        return SentinelUrl.split(text)
    if "," in text.partition("?")[0].rpartition("@")[2]:
        raise ValueError(
            "name one Redis endpoint that leads to the primary, or list sentinels in a "
            "redis+sentinel:// URL; Cluster is not supported"
        )
    return RedisUrl.split(text)


def _pop_sentinel(
    url: SentinelUrl, query: dict[str, str], environ: Mapping[str, str]
) -> SentinelUrl:
    """Read the service and the sentinels' credentials; only the database stays in the path."""
    service, _, database = url.path[1:].partition("/")
    if not service or "@" in service:
        raise url.invalid("the path must start with the name of the service that Sentinel monitors")
    username = query.pop("sentinel_username", environ.get(SENTINEL_USERNAME))
    password = query.pop("sentinel_password", environ.get(SENTINEL_PASSWORD))
    if any(name.startswith("sentinel_") for name in query):
        raise ValueError("the options for sentinels are sentinel_username and sentinel_password")
    return replace(
        url,
        path=f"/{database}",
        service=unquote(service),
        sentinel_username=username or None,
        sentinel_password=password or None,
    )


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
    except ValueError, OverflowError:
        raise ValueError("socket_connect_timeout must be a number of seconds") from None


def _choice(name: str, text: str, choices: Mapping[str, bool]) -> bool:
    if text.lower() not in choices:
        raise ValueError(f"{name} must be one of {', '.join(choices)}")
    return choices[text.lower()]
