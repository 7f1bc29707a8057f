"""Find the real servers that tests need, or start them.

    python tests/support/servers.py pytest tests/stores  # start what is missing, run, end it again

For each server an environment variable comes first, then the default port (except for MySQL,
MariaDB, Service Bus, SQS and SNS), then what is installed is started on a free port. Under plain
pytest nothing is started: a test whose server is missing is skipped and listed in the summary, or
fails if CI is true.

With POSTROOM_TEST_CORE=true, as in `make test`, only PostgreSQL and RabbitMQ are used.
"""

import asyncio
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NoReturn

import pytest

from postroom._internal.redact import redacted
from postroom.lab.servers import elasticmq, kafka, mysql, nats, rabbitmq, redis, servicebus
from postroom.lab.servers.postgresql import PostgresqlServer, free_port, installed
from postroom.lab.servers.process import ServerProcess

MISSING = "is not installed or not running: see Servers in CONTRIBUTING.md"
CORE_ONLY = os.environ.get("POSTROOM_TEST_CORE") == "true"
_CORE_SERVERS = ("PostgreSQL", "RabbitMQ")
_VARIABLE = "POSTROOM_TEST_POSTGRESQL"
_DEFAULT = "postgresql://postgres@127.0.0.1:5432/postgres"
_MYSQL = "POSTROOM_TEST_MYSQL"
_RABBITMQ = "POSTROOM_TEST_RABBITMQ"
_RABBITMQ_DEFAULT = "amqp://guest:guest@127.0.0.1:5672/?management=15672"
_KAFKA = "POSTROOM_TEST_KAFKA"
_KAFKA_DEFAULT = "kafka://127.0.0.1:9092"
_NATS = "POSTROOM_TEST_NATS"
_NATS_DEFAULT = "nats://127.0.0.1:4222"
_REDIS = "POSTROOM_TEST_REDIS"
_REDIS_DEFAULT = "redis://127.0.0.1:6379/0"
_SERVICEBUS = "POSTROOM_TEST_SERVICEBUS"
_SQS = "POSTROOM_TEST_SQS"
_SNS = "POSTROOM_TEST_SNS"
_NEWEST = "POSTROOM_TEST_NEWEST"
_MEMORY_FOR_FILES = 8 * 1024**3


@dataclass(frozen=True, slots=True)
class Server:
    """A server that answers."""

    name: str
    url: str


class MotoServer(ServerProcess):
    """moto on loopback, for SNS, SQS and STS."""

    def __init__(self) -> None:
        super().__init__("moto", None)
        self.port = free_port()
        self.url = elasticmq.local_url(self.port)

    def begin(self) -> None:
        program = str(Path(__file__).with_name("moto_server.py"))
        self._serve([sys.executable, "-P", program, "-H", "127.0.0.1", "-p", str(self.port)])

    def wait(self) -> None:
        self._wait(lambda: elasticmq.answers(self.port, "/moto-api/"))


def postgresql_servers() -> list[Server]:
    """Return the PostgreSQL servers that answer now, by version."""
    urls = os.environ.get(_VARIABLE, _DEFAULT).split()
    found = {}
    for url in urls:
        if (version := asyncio.run(_version(url))) is not None:
            found[f"postgresql-{version}"] = url
    return [Server(name, found[name]) for name in sorted(found)]


def mysql_servers() -> list[Server]:
    """Return the MySQL and MariaDB servers that answer now, by version, MySQL first."""
    found = {}
    for url in os.environ.get(_MYSQL, "").split():
        if (name := mysql.version(url)) is not None:
            found[name] = url
    names = sorted(found, key=lambda name: (name.startswith("mariadb"), name))
    return [Server(name, found[name]) for name in names]


def rabbitmq_servers() -> list[Server]:
    """Return the RabbitMQ server of the tests, which may still be starting; empty without one.

    Its management plugin is needed, for virtual hosts of the tests' own.
    """
    given = os.environ.get(_RABBITMQ)
    if given == "start":  # a server on the default port may be of another version
        return []
    if given:
        return [Server("rabbitmq", given)]
    return [Server("rabbitmq", _RABBITMQ_DEFAULT)] if _answers(_RABBITMQ_DEFAULT) else []


def kafka_servers() -> list[Server]:
    """Return the Kafka of the tests, which may still be starting; empty without one."""
    given = os.environ.get(_KAFKA)
    if given:
        return [Server("kafka", given)]
    return [Server("kafka", _KAFKA_DEFAULT)] if kafka.answers("127.0.0.1", 9092) else []


def nats_servers() -> list[Server]:
    """Return the NATS server of the tests; empty without one."""
    given = os.environ.get(_NATS)
    if given:
        return [Server("nats", given)]
    return [Server("nats", _NATS_DEFAULT)] if nats.answers("127.0.0.1", 4222) else []


def redis_servers() -> list[Server]:
    """Return the Redis and Valkey servers that answer now, by version."""
    found = {}
    for url in os.environ.get(_REDIS, _REDIS_DEFAULT).split():
        if (name := redis.version(url)) is not None:
            found[name] = url
    return [Server(name, found[name]) for name in sorted(found)]


def servicebus_servers() -> list[Server]:
    """Return the Service Bus stand-in of the tests; empty without one."""
    given = os.environ.get(_SERVICEBUS)
    return [Server("servicebus", given)] if given else []


def sqs_servers() -> list[Server]:
    """Return the ElasticMQ of the tests, which has SQS only; empty without one."""
    given = os.environ.get(_SQS)
    return [Server("elasticmq", given)] if given else []


def sns_servers() -> list[Server]:
    """Return the moto of the tests, which has SNS; empty without one."""
    given = os.environ.get(_SNS)
    return [Server("moto", given)] if given else []


def needed(servers: list[Server], what: str, *, all_versions: bool = False) -> list[object]:
    """Return the servers as test parameters, or one skipped parameter if there are none.

    Unless `all_versions`, each product has one version, and all but the first run in `make soak`.
    """
    marks = [pytest.mark.server]
    if CORE_ONLY and what not in _CORE_SERVERS:
        return [pytest.param(None, id=f"no-{what}", marks=[*marks, pytest.mark.other_server])]
    if not servers:
        if os.environ.get("CI") == "true":
            raise pytest.UsageError(_reason(what))
        skip = pytest.mark.skip(reason=_reason(what))
        return [pytest.param(None, id=f"no-{what}", marks=[*marks, skip])]
    if not all_versions:
        servers = _one_version_each(servers)
    later = marks if all_versions else [*marks, pytest.mark.soak]
    return [
        pytest.param(server, id=server.name, marks=later if number else marks)
        for number, server in enumerate(servers)
    ]


def _one_version_each(servers: list[Server]) -> list[Server]:
    """Return each product's oldest server, or its newest if the environment asks for it."""
    chosen: dict[str, Server] = {}
    for server in servers:
        product = re.sub(r"-[\d.]+$", "", server.name)
        if product not in chosen or os.environ.get(_NEWEST) == "true":
            chosen[product] = server
    return list(chosen.values())


def missing(what: str) -> NoReturn:
    """Skip the running test for lack of a server or program; fail it if CI is true."""
    if os.environ.get("CI") == "true":
        pytest.fail(_reason(what))
    pytest.skip(_reason(what), allow_module_level=True)


def client(module: str) -> Any:
    """Import a client library that needs a system package; skip or fail without it."""
    try:
        return import_module(module)
    except ImportError:
        missing(module)


def _reason(what: str) -> str:
    return f"{what} {MISSING}"


async def _version(url: str) -> str | None:
    import asyncpg  # noqa: PLC0415 - a driver that only these tests need

    try:
        connection = await asyncpg.connect(url, timeout=5)
    except OSError, asyncpg.PostgresError, TimeoutError:
        return None
    try:
        number = int(await connection.fetchval("show server_version_num"))
    finally:
        await connection.close()
    return str(number // 10_000)


def _answers(url: str) -> bool:
    try:
        rabbitmq.ask(url, "GET", "/overview")
    except OSError:
        return False
    return True


@contextmanager
def _any(found: list[Server], kind: Any, begin: Callable[[Any], None]) -> Iterator[str]:
    """Give the address of the one that is there, or of one that is begun and removed again."""
    if found or not kind.installed():
        yield found[0].url if found else ""
        return
    server = kind.any_server()
    try:
        begin(server)
        yield server.url
    finally:
        server.remove()


@contextmanager
def _aws() -> Iterator[Callable[[], dict[str, str]]]:
    """Begin ElasticMQ and moto; give a function that waits for them and returns their variables."""
    servers = {}
    if not sqs_servers() and elasticmq.installed():
        servers[_SQS] = elasticmq.any_server()
    if not sns_servers() and find_spec("moto"):
        servers[_SNS] = MotoServer()

    def started() -> dict[str, str]:
        urls = {variable: os.environ.get(variable, "") for variable in (_SQS, _SNS)}
        for variable, server in servers.items():
            server.wait()
            urls[variable] = server.url
        return urls

    with ExitStack() as stack:
        for server in servers.values():
            stack.callback(server.remove)
            server.begin()
        yield started


@contextmanager
def _redis() -> Iterator[str]:
    """Give the addresses of a Redis and of a Valkey, started if need be."""
    given = os.environ.get(_REDIS)
    if given:
        yield given
        return
    with ExitStack() as stack:
        urls = {server.name.partition("-")[0]: server.url for server in redis_servers()}
        for name, program in redis.installed().items():
            if name not in urls:
                server = redis.RedisServer(program)
                stack.callback(server.remove)
                server.start()
                urls[name] = server.url
        yield " ".join(urls[name] for name in sorted(urls))


@contextmanager
def _mysql() -> Iterator[Callable[[], str]]:
    """Start MySQL and MariaDB in threads; give a function that waits for them and returns URLs."""
    given = os.environ.get(_MYSQL)
    if given:
        yield lambda: given
        return
    servers = [mysql.MysqlServer(program) for program in mysql.installed().values()]
    with ExitStack() as stack:
        for server in servers:
            stack.callback(server.remove)
        threads = stack.enter_context(ThreadPoolExecutor())
        starts = [threads.submit(server.start) for server in servers]

        def started() -> str:
            for start in starts:
                start.result()
            return " ".join(server.url for server in servers)

        yield started


@contextmanager
def _postgresql() -> Iterator[str]:
    """Give the addresses of PostgreSQL servers of every version there is, started if need be."""
    given = os.environ.get(_VARIABLE)
    if given:
        yield given
        return
    with ExitStack() as stack:
        urls = {}
        if (version := asyncio.run(_version(_DEFAULT))) is not None:
            urls[version] = _DEFAULT
        for folder in installed():
            major = _major(folder)
            if major in urls:
                continue
            server = PostgresqlServer(folder)
            stack.callback(server.remove)
            server.start()
            urls[major] = server.url
        yield " ".join(urls[version] for version in sorted(urls))


def _major(folder: Path) -> str:
    said = subprocess.run(
        [folder / "postgres", "--version"], capture_output=True, text=True, check=True
    )
    return said.stdout.split()[2].partition(".")[0]


@contextmanager
def _temporary_files_in_memory() -> Iterator[None]:
    """Keep the files of servers and tests in memory, unless TMPDIR is set or there is no room.

    Tests kill processes but never cut the power, so waiting for a disk proves nothing.
    """
    shared = Path("/dev/shm")  # noqa: S108
    usable = os.access(shared, os.W_OK) and shutil.disk_usage(shared).free >= _MEMORY_FOR_FILES
    if "TMPDIR" in os.environ or not usable:
        yield
        return
    with tempfile.TemporaryDirectory(
        prefix="pr-", dir=shared, ignore_cleanup_errors=True
    ) as folder:
        Path(folder).chmod(0o755)  # root starts servers as `nobody`
        os.environ["TMPDIR"] = tempfile.tempdir = folder
        yield


@contextmanager
def _other_servers() -> Iterator[Callable[[], dict[str, str]]]:
    """Begin those that the core does not use; give a function that returns their variables."""
    with (
        _mysql() as mysql_started,
        _aws() as aws_started,
        _any(kafka_servers(), kafka, kafka.KafkaServer.begin) as kafka_url,
        _any(nats_servers(), nats, nats.NatsServer.start) as nats_url,
        _any(servicebus_servers(), servicebus, servicebus.ServiceBusServer.start) as servicebus_url,
        _redis() as redis_urls,
    ):
        yield lambda: {
            _MYSQL: mysql_started(),
            _KAFKA: kafka_url,
            _NATS: nats_url,
            _REDIS: redis_urls,
            _SERVICEBUS: servicebus_url,
            **aws_started(),
        }


def main() -> int:
    """Run the command with the servers up; return its exit code."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    # Those that take seconds to come up are begun first, and nobody waits for them here.
    with (
        _temporary_files_in_memory(),
        _any(rabbitmq_servers(), rabbitmq, rabbitmq.RabbitmqServer.begin) as rabbitmq_url,
        nullcontext(dict) if CORE_ONLY else _other_servers() as other_variables,
        _postgresql() as postgresql_urls,
    ):
        variables = {_VARIABLE: postgresql_urls, _RABBITMQ: rabbitmq_url, **other_variables()}
        for name, urls in variables.items():
            shown = " ".join(map(redacted, urls.split()))
            sys.stderr.write(f"{name}: {shown or 'none'}\n")
        environment = os.environ | {name: urls for name, urls in variables.items() if urls}
        return subprocess.run(sys.argv[1:], env=environment, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
