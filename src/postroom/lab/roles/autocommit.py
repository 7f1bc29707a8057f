"""An order service that calls `put` outside a transaction and then applies the suggested fix.

The outbox refuses the put with an error that names the fix. Without that check the message would be
committed at once, even if its order is then rolled back.
"""

import sqlite3
from contextlib import closing
from importlib.util import find_spec

from postroom.errors import NoTransaction
from postroom.lab import shop
from postroom.lab.errors import DeliberateFailure
from postroom.lab.faults import planted_bugs
from postroom.lab.faults.kill_points import Trigger
from postroom.lab.journal import Journal
from postroom.lab.roles.config import ProcessConfig


def run(config: ProcessConfig, journal: Journal, _: Trigger) -> None:
    """Write orders with sqlite3 and, if installed, SQLAlchemy; roll back every second one."""
    journal.write("ready")
    with closing(sqlite3.connect(config.env.file("shop"), timeout=10)) as connection:
        connection.isolation_level = None
        for number in range(config.orders):
            try:
                _in_autocommit(connection, config, journal, number)
            except DeliberateFailure:
                connection.rollback()
    if find_spec("sqlalchemy") is not None:
        from postroom.lab.roles import sqlalchemy_savepoint  # noqa: PLC0415 - needs SQLAlchemy

        sqlalchemy_savepoint.run(config, journal)
    journal.write("done", orders=config.orders)


def _in_autocommit(
    connection: sqlite3.Connection, config: ProcessConfig, journal: Journal, number: int
) -> None:
    """Call `put` before BEGIN; if that is refused, repeat it inside the transaction."""
    outbox = planted_bugs.outbox(config)
    name = shop.customer(number % config.customers)
    fails = number % 2 == 1
    try:
        order = shop.OrderPlaced(customer=name, n=_count(connection, name) + 1, amount=number)
        (sent,) = outbox.put(connection, order)
        connection.execute("BEGIN IMMEDIATE")
    except NoTransaction as error:
        journal.write("put-refused", error=error.reason)
        connection.execute("BEGIN IMMEDIATE")
        order = shop.OrderPlaced(customer=name, n=_count(connection, name) + 1, amount=number)
        (sent,) = outbox.put(connection, order)
    connection.execute("UPDATE customers SET orders = ? WHERE name = ?", (order.n, name))
    connection.execute(*shop.order_row(order, sent))
    if fails:
        raise DeliberateFailure
    connection.execute("COMMIT")


def _count(connection: sqlite3.Connection, name: str) -> int:
    row = connection.execute("SELECT orders FROM customers WHERE name = ?", (name,)).fetchone()
    return int(row[0])
