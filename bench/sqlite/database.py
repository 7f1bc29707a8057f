"""A SQLite file for one measurement, with the embedded broker's file next to it."""

import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench import fixtures
from bench.database import migrate
from postroom.relay import RelayBroker
from postroom.stores.sqlite import SqliteStore


@dataclass(frozen=True, slots=True)
class SqliteDatabase:
    """Implements `Database`."""

    path: Path

    @property
    def directory(self) -> Path:
        """The file's directory."""
        return self.path.parent

    @property
    def address(self) -> Sequence[str]:
        """The store's name and location, for a child process."""
        return "sqlite", str(self.path)

    def store(self) -> SqliteStore:
        """Return a store that is not open yet."""
        return SqliteStore(self.path)

    @asynccontextmanager
    async def broker(self) -> AsyncIterator[RelayBroker]:
        """Open the embedded broker, with one subscribed group."""
        broker = await fixtures.new_broker(self.directory / "broker.db")
        try:
            yield broker
        finally:
            await broker.close()

    async def add(self, count: int, first: int = 0) -> None:
        """Add ready messages."""
        fixtures.add(self.path, fixtures.orders(count, first))

    async def truncate(self) -> None:
        """Start again with new files, for the broker too."""
        for name in (self.path.name, "broker.db"):
            for suffix in ("", "-wal", "-shm"):
                (self.directory / f"{name}{suffix}").unlink(missing_ok=True)
        await migrate(self)

    async def flush(self) -> None:
        """Do nothing, because `add` ends with a checkpoint."""

    @contextmanager
    def copy(self) -> Iterator["SqliteDatabase"]:
        """Yield a temporary copy. The database must be closed."""
        with tempfile.TemporaryDirectory(dir=self.directory) as directory:
            path = Path(shutil.copy(self.path, directory))
            # Otherwise the first measured commits would wait for the copy to be written.
            with path.open("rb") as file:
                os.fsync(file.fileno())
            yield SqliteDatabase(path)
