"""The measurements of each store, and the servers that they run on."""

import asyncio
import sqlite3
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from bench import console, held, latency, memory, put, rate, search, telemetry
from bench.mysql import database as mysql_database
from bench.mysql import server as mysql
from bench.postgresql import (
    calls,
    full,
    inbox,
    reconcile,
    relays,
    released,
    snapshot,
    stored,
    tenants,
    webhooks,
)
from bench.postgresql import server as postgresql
from bench.postgresql.database import PostgresqlDatabase, prepared
from bench.report import Measure, Result
from bench.scale import Scale, server_scale, sqlite_scale
from bench.sqlite import backlog, readme
from bench.sqlite import latency as sqlite_latency
from bench.sqlite import put as sqlite_put
from bench.sqlite.database import SqliteDatabase

SQLITE: Mapping[str, Callable[[Path, Scale], Iterator[Result]]] = {
    "put": sqlite_put.measure,
    "rate": rate.measure_sqlite,
    "latency": sqlite_latency.measure,
    "backlog": backlog.measure,
    "readme": readme.measure,
    "held": held.measure_sqlite,
    "memory": lambda directory, scale: memory.measure(
        SqliteDatabase(directory / "outbox.db"), scale
    ),
    "telemetry": telemetry.measure,
    "search": search.measure_sqlite,
    "console": console.measure_sqlite,
}
POSTGRESQL: Mapping[str, Callable[[PostgresqlDatabase, Scale], Iterator[Result]]] = {
    "put": put.measure_postgresql,
    "inbox": inbox.measure,
    "rate": rate.measure_postgresql,
    "snapshot": snapshot.measure,
    "full": full.measure,
    "held": held.measure_postgresql,
    "stored": stored.measure,
    "calls": calls.measure,
    "webhooks": webhooks.measure,
    "reconcile": reconcile.measure,
    "released": released.measure,
    "relays": relays.measure,
    "latency": latency.measure_postgresql,
    "long-transaction": latency.measure_long_transaction,
    "memory": memory.measure,
    "tenants": tenants.measure,
    "telemetry": telemetry.measure_postgresql,
    "search": search.measure_postgresql,
    "console": console.measure_postgresql,
}
MYSQL: Mapping[str, Callable[..., Iterator[Result]]] = {
    "put": put.measure_mysql,
    "rate": rate.measure_mysql,
    "latency": latency.measure_mysql,
    "long-transaction": latency.measure_long_transaction,
    "memory": memory.measure,
}
BY_SCHEME: Mapping[str, Mapping[str, Callable[..., Iterator[Result]]]] = {
    "sqlite": SQLITE,
    "postgresql": POSTGRESQL,
    "postgres": POSTGRESQL,
    "mysql": MYSQL,
    "mariadb": MYSQL,
}


@contextmanager
def opened(
    address: str, folder: Path | None, *, quick: bool
) -> Iterator[tuple[str, Mapping[str, Measure]]]:
    """Yield a description of the servers, and the store's measurements."""
    measures = BY_SCHEME[address.partition(":")[0]]
    if measures is SQLITE:
        scale = sqlite_scale(quick=quick)
        yield (
            f"SQLite {sqlite3.sqlite_version}",
            {name: partial(measure, scale=scale) for name, measure in measures.items()},
        )
        return
    prepare = mysql_database.prepared if measures is MYSQL else prepared
    with ExitStack() as stack:
        if measures is MYSQL:
            url, origin = stack.enter_context(mysql.server(address, folder))
            baseline = stack.enter_context(postgresql.server("postgresql", folder))
            description = mysql.described(url, origin)
            description += f"; against {asyncio.run(postgresql.described(*baseline))}"
            measures = {**MYSQL, "rate": partial(rate.measure_mysql, postgresql_url=baseline[0])}
        else:
            url, origin = stack.enter_context(postgresql.server(address, folder))
            description = asyncio.run(postgresql.described(url, origin))

        def run(name: str, directory: Path) -> Iterator[Result]:
            with prepare(url, name.replace("-", "_"), directory) as database:
                yield from measures[name](database, server_scale(quick=quick))

        yield description, {name: partial(run, name) for name in measures}
