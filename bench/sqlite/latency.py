"""From commit to effect, through relay, broker and consumer in processes of their own."""

import asyncio
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

from bench import fixtures
from bench.end_to_end import LoadGenerator
from bench.processes import run_children
from bench.report import Result
from bench.scale import Scale
from bench.sqlite.database import SqliteDatabase
from postroom.outbox import SyncOutbox

_ROLES = [("embedded-relay",), ("embedded-consumer",)]


def measure(directory: Path, scale: Scale) -> Iterator[Result]:
    """Measure from one SQLite to another, through the embedded broker."""
    asyncio.run(_prepare(directory))
    database = SqliteDatabase(directory / "shop.db")
    with run_children(database, _ROLES), closing(_connect(directory)) as connection:
        outbox = SyncOutbox(database.store())
        yield from LoadGenerator(directory, partial(_order, connection, outbox)).results("", scale)


def _order(connection: sqlite3.Connection, outbox: SyncOutbox, order: fixtures.OrderPlaced) -> None:
    connection.execute("begin immediate")
    connection.execute("insert into orders values (?, ?)", (order.number, str(order.amount)))
    outbox.put(connection, order)
    connection.execute("commit")


async def _prepare(directory: Path) -> None:
    await fixtures.new_outbox(directory / "shop.db", iter(()))
    await fixtures.new_outbox(directory / "billing.db", iter(()))
    for name, table in (("shop", "orders"), ("billing", "invoice")):
        with closing(sqlite3.connect(directory / f"{name}.db")) as connection:
            connection.execute(f"create table {table} (number integer primary key, amount text)")
    await (await fixtures.new_broker(directory / "broker.db")).close()


def _connect(directory: Path) -> sqlite3.Connection:
    return sqlite3.connect(directory / "shop.db", isolation_level=None)
