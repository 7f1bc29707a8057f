"""Start, freeze and stop a temporary ElasticMQ, a server with the API of Amazon SQS."""

from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from postroom.lab.servers import java
from postroom.lab.servers.postgresql import ServerMissing, free_port
from postroom.lab.servers.process import ServerProcess

_REGION = "us-east-1"


class ElasticmqServer(ServerProcess):
    """One server on loopback that enforces the limits of SQS. It keeps messages in memory only."""

    def __init__(self, libraries: Path, *, home: Path | None = None) -> None:
        """Use the JAR files in `libraries` (see `installed()`)."""
        super().__init__("ElasticMQ", home)
        self._libraries = libraries
        self.port = free_port()

    @property
    def url(self) -> str:
        """The server's URL."""
        return local_url(self.port)

    def begin(self) -> None:
        """Start the server without waiting for it; see `wait`."""
        config = self._folder() / "elasticmq.conf"
        config.write_text(
            'include classpath("application.conf")\n'
            # Queue URLs then name the host of the request, which may be a proxy.
            'node-address.host = "*"\n'
            'rest-sqs.bind-hostname = "127.0.0.1"\n'
            f"rest-sqs.bind-port = {self.port}\n"
            "rest-sqs.sqs-limits = strict\n"
            "rest-stats.enabled = false\n"  # it would listen on every interface
            f"aws.region = {_REGION}\n"
        )
        self._serve(
            java.command(self._libraries, f"-Dconfig.file={config}", "org.elasticmq.server.Main")
        )

    def wait(self) -> None:
        """Wait until the server is ready. Raises RuntimeError with its output on failure."""
        self._wait(lambda: answers(self.port, "/?Action=ListQueues"))

    def start(self) -> None:
        """Start the server and wait until it is ready."""
        self.begin()
        self.wait()


def local_url(port: int) -> str:
    """Return the broker URL of a loopback port, with dummy credentials so that none are read."""
    return f"sqs://test:dummy-secret@{_REGION}?endpoint=http://127.0.0.1:{port}"


def installed() -> Path | None:
    """Return the folder with the libraries that `make servers` fetched; None without Java."""
    return java.installed("elasticmq-*/elasticmq-server_*.jar")


def any_server(*, home: Path | None = None) -> ElasticmqServer:
    """Return a server, not started. Raises ServerMissing if none is installed."""
    libraries = installed()
    if libraries is None:
        raise ServerMissing(
            "no ElasticMQ server is installed: install Java 25 and Maven and run `make servers`"
        )
    return ElasticmqServer(libraries, home=home)


def answers(port: int, path: str) -> bool:
    """Return whether a GET request to a loopback port succeeds."""
    try:
        with closing(HTTPConnection("127.0.0.1", port, timeout=5)) as connection:
            connection.request("GET", path)
            return connection.getresponse().status == HTTPStatus.OK
    except OSError, HTTPException:
        return False
