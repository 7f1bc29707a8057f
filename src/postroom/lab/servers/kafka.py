"""Start, stop, kill and restart a temporary Kafka server."""

import socket
import struct
from collections.abc import Mapping, Sequence
from pathlib import Path

from postroom.lab.servers import java
from postroom.lab.servers.postgresql import ServerMissing, free_port
from postroom.lab.servers.process import ServerProcess

_CLUSTER = "cG9zdHJvb20tbGFiLTEyMw"
"""A fixed cluster id: a random one may start with a hyphen and be parsed as an option."""
_FORMAT_TIMEOUT = 60.0
_HEAD = 16
_SETTINGS: Mapping[str, str] = {
    "num.partitions": "4",
    "offsets.topic.num.partitions": "4",
    "offsets.topic.replication.factor": "1",
    "transaction.state.log.num.partitions": "1",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    # Rebalance without waiting for more members, and detect dead members quickly.
    "group.initial.rebalance.delay.ms": "0",
    "group.min.session.timeout.ms": "1000",
    # A killed broker can register again only after its previous session expires.
    "broker.session.timeout.ms": "3000",
    "broker.heartbeat.interval.ms": "500",
    "num.network.threads": "2",
    "num.io.threads": "4",
    "log.cleaner.dedupe.buffer.size": "8000000",
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS;User:admin",
    "allow.everyone.if.no.acl.found": "true",
}
USERS: Mapping[str, str] = {"admin": "admin-secret", "clerk": "clerk-secret"}
"""Credentials for the SASL port; the plain port needs no login."""


class KafkaServer(ServerProcess):
    """One Kafka node that is both broker and controller, on loopback, in its own folder.

    Confirmed messages survive a restart, and also SIGKILL, because they are in the page cache.
    """

    def __init__(
        self,
        libraries: Path,
        *,
        settings: Mapping[str, str] | None = None,
        certificates: Path | None = None,
        home: Path | None = None,
    ) -> None:
        """Use the JAR files in `libraries` (see `installed()`) and these settings.

        `certificates` holds ca.pem, server.pem and server.key (PKCS#8) for a TLS port.
        """
        super().__init__("Kafka", home)
        self._libraries = libraries
        self._settings = {**_SETTINGS, **(settings or {})}
        self._certificates = certificates
        self._advertised: int | None = None
        self.controller_port = free_port()
        self.port, self.sasl_port, self.tls_port = free_port(), free_port(), free_port()
        self.proxied_port = free_port()
        self._quorum: Sequence[KafkaServer] = (self,)

    @property
    def url(self) -> str:
        """The server's URL."""
        return f"kafka://127.0.0.1:{self.port}"

    def advertise(self, port: int) -> None:
        """Advertise a proxy's port to the clients of `proxied_port`.

        Kafka clients connect to the advertised address, not the bootstrap address. Takes effect at
        the next start.
        """
        self._advertised = port

    def join(self, nodes: Sequence[KafkaServer]) -> None:
        """Become one of the nodes of a cluster, numbered from 1; call it before the first start."""
        self._quorum = nodes

    def begin(self) -> None:
        """Start the server without waiting for it; see `wait`."""
        config = self._folder() / "server.properties"
        first_start = not config.exists()
        self._write_files(self._folder())
        if first_start:
            formatting = ("format", "-t", _CLUSTER, "-c", str(config))
            command = java.command(self._libraries, "kafka.tools.StorageTool", *formatting)
            if self._spawn(command).wait(_FORMAT_TIMEOUT):
                raise RuntimeError(f"Kafka's storage could not be formatted:\n{self._output()}")
        self._serve(java.command(self._libraries, "kafka.Kafka", str(config)))

    def wait(self) -> None:
        """Wait until the server is ready. Raises RuntimeError with its output on failure."""
        self._wait(lambda: serves("127.0.0.1", self.port))

    def start(self) -> None:
        """Start the server and wait until it is ready."""
        self.begin()
        self.wait()

    def _write_files(self, home: Path) -> None:
        listeners = {
            "CONTROLLER": (self.controller_port, "PLAINTEXT"),
            "PLAIN": (self.port, "PLAINTEXT"),
            "PASSWORD": (self.sasl_port, "SASL_PLAINTEXT"),
            "PROXIED": (self.proxied_port, "PLAINTEXT"),
        }
        if self._certificates is not None:
            listeners["TLS"] = (self.tls_port, "SSL")
        advertised = {name: port for name, (port, _) in listeners.items() if name != "CONTROLLER"}
        advertised["PROXIED"] = self._advertised or self.proxied_port
        settings = {
            "process.roles": "broker,controller",
            "node.id": str(self._quorum.index(self) + 1),
            "controller.quorum.voters": ",".join(
                f"{number}@127.0.0.1:{node.controller_port}"
                for number, node in enumerate(self._quorum, 1)
            ),
            "listeners": _listed({name: port for name, (port, _) in listeners.items()}),
            "advertised.listeners": _listed(advertised),
            "controller.listener.names": "CONTROLLER",
            "inter.broker.listener.name": "PLAIN",
            "listener.security.protocol.map": ",".join(
                f"{name}:{protocol}" for name, (_, protocol) in listeners.items()
            ),
            "log.dirs": f"{home}/data",
            "sasl.enabled.mechanisms": "PLAIN",
            "listener.name.password.plain.sasl.jaas.config": _login(USERS),
            **self._settings,
        }
        if self._certificates is not None:
            settings |= self._tls(home, self._certificates)
        lines = [f"{name}={value}" for name, value in settings.items()]
        (home / "server.properties").write_text("\n".join(lines) + "\n")

    def _tls(self, home: Path, certificates: Path) -> dict[str, str]:
        chain = home / "server-chain.pem"
        parts = [(certificates / name).read_text() for name in ("server.key", "server.pem")]
        chain.write_text("\n".join(parts))
        return {
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": str(chain),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": str(certificates / "ca.pem"),
            "ssl.client.auth": "requested",
        }


def installed() -> Path | None:
    """Return the folder with Kafka's libraries that `make servers` fetched; None without Java."""
    return java.installed("kafka-*/kafka_*.jar")


def any_server(
    *,
    home: Path | None = None,
    settings: Mapping[str, str] | None = None,
    certificates: Path | None = None,
) -> KafkaServer:
    """Return a server, not started. Raises ServerMissing if none is installed."""
    return KafkaServer(libraries(), settings=settings, certificates=certificates, home=home)


def libraries() -> Path:
    """Return the folder with Kafka's JAR files. Raises ServerMissing if none is installed."""
    found = installed()
    if found is None:
        raise ServerMissing(
            "no Kafka server is installed: install Java 25 and Maven and run `make servers`, "
            "or pass the URL of a running server"
        )
    return found


def answers(host: str, port: int) -> bool:
    """Return whether a Kafka broker answers an ApiVersions request."""
    return len(_request(host, port, struct.pack(">hhih", 18, 0, 1, -1))) > 0


def serves(host: str, port: int) -> bool:
    """Return whether the cluster metadata lists a live broker."""
    reply = _request(host, port, struct.pack(">hhihib", 3, 4, 1, -1, 0, 0))
    # The fields are length, correlation id, throttle time and number of brokers.
    return len(reply) == _HEAD and bool(struct.unpack(">iiii", reply)[-1])


def _request(host: str, port: int, request: bytes) -> bytes:
    """Send a request and return the first bytes of the reply; empty on failure."""
    try:
        with socket.create_connection((host, port), timeout=2) as connection:
            connection.sendall(struct.pack(">i", len(request)) + request)
            return connection.recv(_HEAD, socket.MSG_WAITALL)
    except OSError:
        return b""


def _listed(ports: Mapping[str, int]) -> str:
    return ",".join(f"{name}://127.0.0.1:{port}" for name, port in ports.items())


def _login(users: Mapping[str, str]) -> str:
    known = " ".join(f'user_{name}="{password}"' for name, password in users.items())
    return f"org.apache.kafka.common.security.plain.PlainLoginModule required {known};"
