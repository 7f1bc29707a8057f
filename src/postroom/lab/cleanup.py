"""List the servers, schemas and folders to remove when the lab exits or is killed."""

import json
import os
import shutil
import signal
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Protocol

import psutil

from postroom.lab.async_helpers import run_shielded
from postroom.lab.brokers import shop_broker
from postroom.lab.databases.urls import POSTGRESQL, store_of
from postroom.lab.environment import run_sql
from postroom.lab.errors import Unavailable
from postroom.lab.servers.postgresql import new_home
from postroom.lab.servers.small_disk import SmallDisk

_TIMEOUT = 10.0
_POLL_INTERVAL = 0.02


@dataclass(slots=True)
class CleanupManifest:
    """The cleanup manifest. Each resource is written to the file before it is created."""

    path: Path
    folders: list[str] = field(default_factory=list)
    servers: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """The PID files of each server, by its folder."""
    schemas: list[tuple[str, str]] = field(default_factory=list)
    """Pairs of a database URL and a schema name prefix."""
    brokers: list[str] = field(default_factory=list)
    """Broker URLs of shops whose topology must be removed."""

    def add_server(self, home: Path, *pid_files: str) -> None:
        """Register a server to be stopped, and its folder to be removed."""
        self.servers[str(home)] = pid_files
        self.write()

    def drop_server(self, home: Path) -> None:
        """Unregister a server that has been removed."""
        self.servers.pop(str(home), None)
        self.write()

    def add_broker(self, url: str) -> None:
        """Register a shop's broker topology to be removed."""
        self.brokers.append(url)
        self.write()

    def drop_broker(self, url: str) -> None:
        """Unregister a topology that has been removed."""
        self.brokers.remove(url)
        self.write()

    def write(self) -> None:
        """Write the file atomically, with mode 0600 because URLs may contain passwords."""
        new = self.path.with_suffix(".new")
        record = {name: value for name, value in asdict(self).items() if name != "path"}
        file = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with os.fdopen(file, "w") as text:
            json.dump(record, text)
        new.replace(self.path)


class _Server(Protocol):
    def start(self) -> None: ...

    def remove(self) -> None: ...


@asynccontextmanager
async def running_server[S: _Server](
    manifest: CleanupManifest, name: str, pid_files: Sequence[str], create: Callable[[Path], S]
) -> AsyncIterator[S]:
    """Start a server in a new folder, and remove it after the block or if the lab is killed."""
    home = new_home(name)
    manifest.add_server(home, *pid_files)
    server = create(home)
    try:
        await run_shielded(server.start)
        yield server
    finally:
        server.remove()
        shutil.rmtree(home, ignore_errors=True)  # a cluster's nodes remove only their own folders
        manifest.drop_server(home)


def clean_up(path: Path) -> None:
    """Remove everything in the manifest, ignoring what no longer exists."""
    try:
        record = json.loads(path.read_text())
    except FileNotFoundError:
        return
    # Schemas and topologies first: they may be on servers that are stopped below.
    for url, prefix in record["schemas"]:
        _drop_schemas(url, prefix)
    for url in record["brokers"]:
        _remove_topology(url)
    for home, pid_files in record["servers"].items():
        for pid_file in pid_files:
            _stop_server(Path(home), pid_file)
        SmallDisk(Path(home)).remove()
        shutil.rmtree(home, ignore_errors=True)
    path.unlink(missing_ok=True)
    for folder in record["folders"]:
        shutil.rmtree(folder, ignore_errors=True)


def _drop_schemas(url: str, prefix: str) -> None:
    """Drop every schema at `url` whose name starts with `prefix`."""
    sql = "SELECT schema_name FROM information_schema.schemata WHERE position(? IN schema_name) = 1"
    cascade = "CASCADE" if store_of(url) == POSTGRESQL else ""
    with suppress(Unavailable):
        for (name,) in run_sql(url, sql, prefix):
            run_sql(url, f"DROP SCHEMA IF EXISTS {name} {cascade}")


def _remove_topology(url: str) -> None:
    """Remove what the lab created in a broker, if it is still reachable."""
    with suppress(Unavailable):
        shop_broker(url, Path()).remove()


def _stop_server(home: Path, pid_file: str) -> None:
    """Stop the process in `pid_file`, if it runs and belongs to the server in `home`."""
    try:
        pid = int((home / pid_file).read_text().split()[0])
        server = psutil.Process(pid)
        texts = [*server.cmdline(), *server.environ().values()]
    except OSError, ValueError, IndexError, psutil.Error:
        return
    if not any(str(home) in text for text in texts):
        return
    deadline = time.monotonic() + _TIMEOUT
    number = signal.SIGQUIT
    while time.monotonic() < deadline:
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            return
        time.sleep(_POLL_INTERVAL)
        number = signal.SIGQUIT if time.monotonic() < deadline - _TIMEOUT / 2 else signal.SIGKILL
