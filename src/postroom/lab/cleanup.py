"""List the servers, schemas and folders to remove when the lab exits or is killed."""

import json
import os
import shutil
import signal
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict, dataclass, field
from importlib.util import find_spec
from pathlib import Path
from typing import Protocol, TypeVar

from postroom.lab.async_helpers import to_its_end
from postroom.lab.brokers import shop_broker
from postroom.lab.environment import run_sql
from postroom.lab.errors import Unusable
from postroom.lab.servers.postgresql import new_home

_PATIENCE = 10.0
_GLANCE = 0.02


@dataclass(slots=True)
class Will:
    """The cleanup manifest. Each resource is written to the file before it is created."""

    path: Path
    folders: list[str] = field(default_factory=list)
    servers: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """The PID files of each server, by its folder."""
    schemas: list[tuple[str, str]] = field(default_factory=list)
    """Pairs of a PostgreSQL URL and a schema name prefix."""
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

    def add_broker(self, address: str) -> None:
        """Register a shop's broker topology to be removed."""
        self.brokers.append(address)
        self.write()

    def drop_broker(self, address: str) -> None:
        """Unregister a topology that has been removed."""
        self.brokers.remove(address)
        self.write()

    def write(self) -> None:
        """Write the file atomically, with mode 0600 because URLs may contain passwords."""
        fresh = self.path.with_suffix(".new")
        record = {name: value for name, value in asdict(self).items() if name != "path"}
        file = os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with os.fdopen(file, "w") as text:
            json.dump(record, text)
        fresh.replace(self.path)


class _Server(Protocol):
    def start(self) -> None: ...

    def remove(self) -> None: ...


_S = TypeVar("_S", bound=_Server)


@asynccontextmanager
async def running_server(
    will: Will, name: str, pid_files: Sequence[str], create: Callable[[Path], _S]
) -> AsyncIterator[_S]:
    """Start a server in a new folder, and remove it after the block or if the lab is killed."""
    home = new_home(name)
    will.add_server(home, *pid_files)
    server = create(home)
    try:
        await to_its_end(server.start)
        yield server
    finally:
        server.remove()
        will.drop_server(home)


def execute(path: Path) -> None:
    """Remove everything in the manifest, ignoring what no longer exists."""
    try:
        record = json.loads(path.read_text())
    except FileNotFoundError:
        return
    # Schemas and topologies first: they may be on servers that are stopped below.
    for address, prefix in record["schemas"]:
        _drop_schemas(address, prefix)
    for address in record["brokers"]:
        _clear(address)
    for home, pid_files in record["servers"].items():
        for pid_file in pid_files:
            _end(Path(home), pid_file)
        shutil.rmtree(home, ignore_errors=True)
    path.unlink(missing_ok=True)
    for folder in record["folders"]:
        shutil.rmtree(folder, ignore_errors=True)


def _drop_schemas(address: str, prefix: str) -> None:
    """Drop every schema in the database whose name starts with `prefix`."""
    if find_spec("asyncpg") is None:
        return
    sql = "SELECT nspname FROM pg_namespace WHERE starts_with(nspname, ?)"
    with suppress(Unusable):
        for (name,) in run_sql(address, sql, prefix):
            run_sql(address, f"DROP SCHEMA IF EXISTS {name} CASCADE")


def _clear(address: str) -> None:
    """Remove what the lab created in a broker, if it is still reachable."""
    with suppress(Unusable):
        shop_broker(address, Path()).remove()


def _end(home: Path, pid_file: str) -> None:
    """Stop the process in `pid_file`, if it runs and belongs to the server in `home`."""
    try:
        pid = int((home / pid_file).read_text().split()[0])
        files = [Path(f"/proc/{pid}/{name}").read_bytes() for name in ("cmdline", "environ")]
    except (OSError, ValueError, IndexError):
        return
    if not any(str(home).encode() in content for content in files):
        return
    until = time.monotonic() + _PATIENCE
    number = signal.SIGQUIT
    while time.monotonic() < until:
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            return
        time.sleep(_GLANCE)
        number = signal.SIGQUIT if time.monotonic() < until - _PATIENCE / 2 else signal.SIGKILL
