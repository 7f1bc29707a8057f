"""A service under measurement: its database, its place in a broker, and its processes."""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from typing import Any, Self
from urllib.parse import urlsplit
from uuid import uuid4

import psutil
import psycopg
from confluent_kafka.admin import AdminClient

from bench.apps.workload import Workload
from bench.report import ROOT
from bench.testbed import Bench
from postroom import Settings
from postroom.drivers import broker_of
from postroom.lab.async_helpers import connected

_TABLES = (
    "create table effect (id serial primary key, n int); create table seen (id text primary key)"
)
_MIGRATE = """
import asyncio, sys
from postroom.drivers import open_store

async def migrate(store):
    await store.open()
    await store.migrate()
    await store.close()

asyncio.run(migrate(open_store(sys.argv[1])))
"""
_PUBLISH_SIZE = 2_000


class RunFailed(Exception):
    """A run gave no valid measurement."""


class Service(ExitStack):
    """A new database; leaving the block kills the processes and drops it."""

    def __init__(self, bench: Bench, workload: Workload, server: str = "PostgreSQL") -> None:
        """The processes read `workload` from their environment."""
        super().__init__()
        self._name = f"bench_{uuid4().hex[:12]}"
        self._server = bench.url(server)
        url = urlsplit(self._server)._replace(path=f"/{self._name}").geturl()
        self.workload = replace(workload, database=url)
        self.directory = bench.directory / self._name
        self.processes: list[psutil.Popen] = []
        paths = [bench.baseline if workload.is_baseline else ROOT / "src", ROOT]
        self._environment = {
            name: value for name, value in os.environ.items() if not name.startswith("POSTROOM_")
        }
        self._environment.pop("PYTHONDONTWRITEBYTECODE", None)
        self._environment["PYTHONPATH"] = os.pathsep.join(map(str, paths))
        self._environment |= self.workload.as_environment()

    def __enter__(self) -> Self:
        """Create the database and its tables."""
        self.directory.mkdir()
        self._create_database()
        return self

    def _create_database(self) -> None:
        admin = self.enter_context(psycopg.connect(self._server, autocommit=True))
        admin.execute(f"create database {self._name}")
        self.callback(admin.execute, f"drop database {self._name} with (force)")
        self.database = self.enter_context(psycopg.connect(self.workload.database, autocommit=True))
        self.database.execute(_TABLES)
        self.migrate()

    def migrate(self) -> None:
        """Create Postroom's tables with the measured source, which may be that of a baseline."""
        self.call(sys.executable, "-c", _MIGRATE, self.workload.database)

    def scalar(self, query: str) -> Any:
        """Return the only value of a query."""
        return self.database.execute(query).fetchone()[0]

    def effects(self) -> int:
        """Return the number of rows that handlers have committed."""
        return self.scalar("select count(*) from effect")

    def start(self, *command: str) -> None:
        """Start a process that runs until the end of the block."""
        with (self.directory / "output").open("a") as output:
            process = psutil.Popen(
                command,
                cwd=self.directory,
                env=self._environment,
                stdout=output,
                stderr=subprocess.STDOUT,
                process_group=0,
            )
        self.processes.append(process)
        self.callback(_kill, process)

    def call(self, *command: str) -> str:
        """Run a command to its end, and return its output."""
        finished = subprocess.run(
            command,
            cwd=self.directory,
            env=self._environment,
            capture_output=True,
            text=True,
            check=False,
        )
        if finished.returncode:
            raise RunFailed(f"{' '.join(command)} failed:\n{finished.stdout}{finished.stderr}")
        return finished.stdout

    def require_running(self) -> None:
        """Raise RunFailed if a process has exited."""
        for process in self.processes:
            if process.poll() is not None:
                raise self.failure(f"exited with code {process.returncode}")

    def failure(self, reason: str) -> RunFailed:
        """Return an error with the end of the processes' output."""
        output = (self.directory / "output").read_text()[-3000:]
        return RunFailed(f"the worker {reason}; its output ends with:\n{output}")


def python(module: str, *arguments: str) -> tuple[str, ...]:
    """Return the command that runs a module."""
    return (sys.executable, "-m", module, *arguments)


def postroom(app: str, *arguments: str) -> tuple[str, ...]:
    """Return a `postroom` command for a module of `bench.apps`."""
    return python("postroom", "--app", f"bench.apps.{app}:app", *arguments)


def _kill(process: psutil.Popen) -> None:
    with suppress(psutil.NoSuchProcess, ProcessLookupError):
        children = process.children(recursive=True)
        os.killpg(process.pid, signal.SIGKILL)
        for child in children:  # a supervisor's workers have their own groups
            with suppress(psutil.NoSuchProcess):
                child.kill()
    process.wait()


@contextmanager
def new_topic(bench: Bench, broker: str, workload: Workload) -> Iterator[Workload]:
    """Create a topic and a group of the same name; yield the workload with their address."""
    url = bench.url(broker).partition("?")[0]
    if partitions := workload.partitions or (4 if broker == "Kafka" else 0):
        url += f"?partitions={partitions}"
    workload = replace(workload, broker=url, topic=f"bench{uuid4().hex[:12]}")
    asyncio.run(_create_topic(workload))
    yield workload
    if broker == "Kafka":
        admin = AdminClient({"bootstrap.servers": urlsplit(url).netloc})
        admin.delete_topics([workload.topic])[workload.topic].result()
    else:
        asyncio.run(_drop_group(workload))


async def _create_topic(workload: Workload) -> None:
    async with connected(broker_of(Settings(broker=workload.broker))) as broker:
        await broker.apply_topology({workload.topic: [workload.topic]})


async def _drop_group(workload: Workload) -> None:
    async with connected(broker_of(Settings(broker=workload.broker))) as broker:
        await broker.drop_group(workload.topic)


async def publish_backlog(workload: Workload) -> None:
    """Publish the workload's messages with the relay's driver."""
    async with connected(broker_of(Settings(broker=workload.broker))) as broker:
        for messages in workload.backlog(_PUBLISH_SIZE):
            errors = await broker.publish(messages, timeout=timedelta(minutes=1))
            if any(errors):
                raise RunFailed(f"the broker refused a message: {next(filter(None, errors))}")
