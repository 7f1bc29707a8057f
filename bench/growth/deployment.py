"""A new database, its workers, and the server's counts of their work."""

import asyncio
import collections
import itertools
import json
import os
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any
from uuid import uuid4

from sqlalchemy import URL, NullPool, make_url, text
from sqlalchemy.ext.asyncio import AsyncConnection, create_async_engine

from bench.growth.databases import MYSQL, POSTGRESQL, Dialect, unit_of
from bench.growth.tasks import ROUTE, Counter, declare
from postroom.store.lane import LANES, lane_of

Counts = dict[str, float]
"""Buffers, rows and statements."""

CONSUMERS = 3
_CHUNK = 10_000
_STARTED_AT_ONCE = 5
_TIMEOUT = 900.0
_ROOT = Path(__file__).parents[2]


class Deployment:
    """One measurement at one size."""

    def __init__(
        self, url: URL, dialect: Dialect, connection: AsyncConnection, directory: Path
    ) -> None:
        """Use the database at `url`; `connection` is in autocommit mode."""
        self.dialect = dialect
        self.handled = Counter(directory / "handled")
        self.promoted = Counter(directory / "promoted")
        self.workers: list[subprocess.Popen[bytes]] = []
        engine = create_async_engine(url, poolclass=NullPool)
        self.app, self.tasks = declare(engine, directory, CONSUMERS)
        self._url = url
        self._connection = connection
        self._directory = directory
        self._log = directory / "workers.log"
        self._numbers = itertools.count()
        self._calls: dict[str, dict[str, Any]] = {}

    async def prepare(self) -> None:
        """Create the tables, and learn how a call of each task is stored."""
        for statement in self.dialect.setup:
            await self.sql(statement)
        await self.app.store.open()
        await self.app.store.migrate()
        await self.app.store.close()
        for name, task in self.tasks.items():
            async with self.app.begin() as session:
                await task.defer(session)
            (row,) = await self.sql("select type, topic, headers, payload from postroom_outbox")
            self._calls[name] = row._asdict()
            await self.sql("delete from postroom_outbox")

    async def sql(self, statement: str, **values: object) -> Sequence[Any]:
        """Run a statement; PostgreSQL counts neither it nor its buffers."""
        result = await self._connection.execute(text(statement), values)
        return result.all() if result.returns_rows else []

    async def load(self, task: str, count: int, *, key: str | None = None, **given: object) -> None:
        """Insert calls of the task, which are ready unless other columns are given."""
        columns = {"route": ROUTE, "state": "ready", "attempts": 0, "error": None, "due_at": None}
        columns |= {"settled_at": self.dialect.unsettled, **self._calls[task], **given}
        for start in range(0, count, _CHUNK):
            millis = f"{int(time.time() * 1000):012x}"
            numbers = itertools.islice(self._numbers, min(_CHUNK, count - start))
            ids = [f"{millis[:8]}-{millis[8:]}-7000-8000-{number:012}" for number in numbers]
            rows = json.dumps([(message_id, lane_of(key, message_id)) for message_id in ids])
            await self.sql(self.dialect.load, rows=rows, key=key, **columns)

    @asynccontextmanager
    async def snapshot(self) -> AsyncIterator[None]:
        """Keep a snapshot open, as a backup does."""
        async with _connected(self._url) as connection:
            for statement in self.dialect.snapshot:
                await connection.execute(text(statement))
            yield

    async def start(self, *options: str, consumers: int = CONSUMERS, processes: int = 1) -> None:
        """Start `postroom run`, and wait until each process has its leases."""
        await self.sql(self.dialect.analyze)
        owned = "select count(*) from postroom_lane where owner is not null and route like 'inbox%'"
        joined = "select count(*) from postroom_relay where routes like :route"
        for number in range(1, processes + 1):
            self._spawn(options, consumers)
            if number % _STARTED_AT_ONCE == 0 or number == processes:
                await self._wait_for_count(joined, number, route=f"%{ROUTE}%")
        await self._wait_for_count(owned, consumers * LANES)

    def _spawn(self, options: Sequence[str], consumers: int) -> None:
        command = [sys.executable, "-m", "postroom", "--app", "bench.growth.app:app", "run"]
        paths = filter(None, [os.environ.get("PYTHONPATH"), str(_ROOT)])
        environment = {
            **os.environ,
            "PYTHONPATH": os.pathsep.join(paths),
            "GROWTH_URL": self._url.render_as_string(hide_password=False),
            "GROWTH_DIRECTORY": str(self._directory),
            "GROWTH_CONSUMERS": str(consumers),
        }
        with self._log.open("ab") as log:
            worker = subprocess.Popen(
                [*command, *options], cwd=self._directory, env=environment, stdout=log, stderr=log
            )
        self.workers.append(worker)

    def kill(self) -> None:
        """End the workers, without waiting for their tasks."""
        for worker in self.workers:
            worker.kill()
            worker.wait()

    async def wait_for(self, counter: Counter, value: int) -> None:
        """Wait until the counter has reached the value."""
        began = time.monotonic()
        while counter.value < value:
            self._check_workers(began)
            await asyncio.sleep(0.01)

    async def _wait_for_count(self, query: str, count: int, **values: object) -> None:
        began = time.monotonic()
        while (await self.sql(query, **values))[0][0] < count:
            self._check_workers(began)
            await asyncio.sleep(0.1)

    def _check_workers(self, waiting_since: float) -> None:
        has_exited = any(worker.poll() is not None for worker in self.workers)
        if has_exited or time.monotonic() - waiting_since > _TIMEOUT:
            problem = "a worker has exited" if has_exited else "the workers are stuck"
            raise RuntimeError(f"{problem}:\n{self._log.read_text('utf-8')[-2000:]}")

    async def counts(self) -> Counts:
        """Return the server's totals."""
        totals: Counts = collections.defaultdict(float)
        for name, value in await self.sql(self.dialect.counters):
            totals[unit_of(name)] += float(value or 0)
        return totals

    async def counts_since(self, before: Counts, *, per: float) -> Counts:
        """Return the work since then, divided by `per`."""
        after = await self.counts()
        return {unit: (after[unit] - before[unit]) / per for unit in sorted(after)}


@asynccontextmanager
async def deployed(server: str, directory: Path) -> AsyncIterator[Deployment]:
    """Yield a deployment without workers, and remove it afterwards."""
    dialect = POSTGRESQL if server.startswith("postgres") else MYSQL
    server_url = make_url(server).set(drivername=dialect.driver)
    name = f"postroom_growth_{uuid4().hex[:8]}"
    url = server_url.set(database=name)
    (directory / name).mkdir()
    async with AsyncExitStack() as stack:
        admin = await stack.enter_async_context(_connected(server_url))
        await admin.execute(text(f"create database {name}"))
        stack.push_async_callback(admin.execute, text(dialect.drop.format(name)))
        connection = await stack.enter_async_context(_connected(url))
        deployment = Deployment(url, dialect, connection, directory / name)
        stack.callback(deployment.kill)
        await deployment.prepare()
        yield deployment


def _connected(url: URL) -> AsyncConnection:
    # MySQL's first login without TLS needs the server's key; later ones use its cache.
    options = {"allow_public_key_retrieval": True} if url.drivername == MYSQL.driver else {}
    engine = create_async_engine(
        url, poolclass=NullPool, isolation_level="AUTOCOMMIT", connect_args=options
    )
    return engine.connect()
