"""Parse `kafka://` URLs, and build the connection, TLS and SASL settings of the clients."""

import logging
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl, unquote

from postroom.brokers.places import cluster_of
from postroom.brokers.tls import Tls

USERNAME = "POSTROOM_KAFKA_USERNAME"
PASSWORD = "POSTROOM_KAFKA_PASSWORD"  # noqa: S105 - the name of a variable
MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER")
_SCHEMES = ("kafka", "kafka+ssl")
_PORT = 9092
_QUERY = re.compile(r"\?[a-z0-9._]+=")
"""A bare question mark may be part of a password."""
_SHAPE = (
    "not an address such as kafka://host:9092 or kafka://user:password@one:9092,two:9092 "
    "(write / in a name or password as %2F, an at sign as %40)"
)

_logger = logging.getLogger("postroom.kafka.client")
"""Receives librdkafka's own log; silent unless the application configures logging."""
_logger.addHandler(logging.NullHandler())


@dataclass(frozen=True, slots=True, kw_only=True)
class Address:
    """The parts of a `kafka://` URL."""

    servers: tuple[str, ...]
    username: str | None
    password: str | None = field(repr=False)
    secure: bool = False
    properties: Mapping[str, str] = field(default_factory=dict, repr=False)
    """librdkafka properties from the query."""

    @property
    def place(self) -> str:
        """Hosts and ports, safe to print."""
        return ",".join(self.servers)


def parse(url: str, environ: Mapping[str, str] = os.environ) -> Address:
    """Parse a URL or a list of URLs; the environment fills in missing credentials.

    Raises ValueError, which never repeats what could be a password.
    """
    urls, query = url, ""
    if match := _QUERY.search(url):
        urls, query = url[: match.start()], url[match.start() + 1 :]
    schemes, userinfo, servers = cluster_of(urls, schemes=_SCHEMES, port=_PORT, hint=_SHAPE)
    name, colon, password = map(unquote, (userinfo or "").partition(":"))
    return Address(
        servers=servers,
        username=environ.get(USERNAME) if userinfo is None else name,
        password=password if colon else environ.get(PASSWORD),
        secure="kafka+ssl" in schemes,
        properties=dict(parse_qsl(query, keep_blank_values=True)),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Security(Tls):
    """TLS and SASL settings."""

    tls: bool = False
    sasl: str | None = None
    """The SASL mechanism."""

    def check(self, address: Address) -> None:
        """Raise ValueError for invalid or incomplete settings."""
        files = (self.cacertfile, self.certfile, self.keyfile)
        if not self.tls and (any(files) or not self.verify):
            raise ValueError("certificates need the option tls=true")
        self.check_files()
        if (self.certfile is None) != (self.keyfile is None):
            raise ValueError("certfile and keyfile go together")
        if self.sasl is not None and self.sasl not in MECHANISMS:
            raise ValueError(f"sasl must be one of {', '.join(MECHANISMS)}, not {self.sasl!r}")
        if self.sasl not in {None, "OAUTHBEARER"} and not (address.username and address.password):
            raise ValueError(
                f"sasl needs a name and a password, in the address or in {USERNAME} and {PASSWORD}"
            )


def client_config(address: Address, security: Security) -> dict[str, Any]:
    """Return the configuration shared by all librdkafka clients."""
    sasl = security.sasl or ("PLAIN" if address.username else None)
    protocol = f"{'SASL_' if sasl else ''}{'SSL' if security.tls else 'PLAINTEXT'}"
    config: dict[str, Any] = {
        "bootstrap.servers": address.place,
        "client.id": "postroom",
        "security.protocol": protocol.lower(),
        "logger": _logger,
        "log_level": 4,
        "allow.auto.create.topics": False,
        # Reconnect within a second of a broker's restart.
        "reconnect.backoff.ms": 50,
        "reconnect.backoff.max.ms": 1000,
        "socket.timeout.ms": 10_000,
        "socket.connection.setup.timeout.ms": 5_000,
        "socket.nagle.disable": True,
        "socket.keepalive.enable": True,
    }
    if sasl == "OAUTHBEARER":
        config["sasl.mechanism"] = sasl
        client = {"id": address.username, "secret": address.password}
        config |= {f"sasl.oauthbearer.client.{name}": text for name, text in client.items() if text}
    elif sasl:
        config |= {
            "sasl.mechanism": sasl,
            "sasl.username": address.username or "",
            "sasl.password": address.password or "",
        }
    if security.tls:
        config["enable.ssl.certificate.verification"] = security.verify
        if not security.verify:
            config["ssl.endpoint.identification.algorithm"] = "none"
        files = {
            "ssl.ca.location": security.cacertfile,
            "ssl.certificate.location": security.certfile,
            "ssl.key.location": security.keyfile,
        }
        config |= {name: path for name, path in files.items() if path is not None}
    return config
