"""The shop's business logic: write orders and their effects."""

import time
from collections.abc import Sequence
from dataclasses import dataclass

from postroom.lab.databases.base import Database, ShopConnection, Write
from postroom.message import Message, message
from postroom.policies.route import Route, Routes

TOPIC = "shop.order-placed"
CONSUMERS = ("shipping", "billing")

_SHOP = """
CREATE TABLE IF NOT EXISTS customers (
    name VARCHAR(255) PRIMARY KEY,
    orders INTEGER NOT NULL
);
CREATE TABLE IF NOT EXISTS orders (
    message_id VARCHAR(255) PRIMARY KEY,
    customer VARCHAR(255) NOT NULL,
    n INTEGER NOT NULL,
    amount INTEGER NOT NULL,
    placed_at DOUBLE PRECISION NOT NULL,
    UNIQUE (customer, n),
    FOREIGN KEY (customer) REFERENCES customers (name) DEFERRABLE INITIALLY DEFERRED
);
"""

_EFFECTS = """
CREATE TABLE IF NOT EXISTS served (
    customer VARCHAR(255) PRIMARY KEY,
    effects INTEGER NOT NULL
);
CREATE TABLE IF NOT EXISTS effects (
    place {numbered},
    message_id TEXT NOT NULL,
    customer TEXT NOT NULL,
    n INTEGER NOT NULL,
    amount INTEGER NOT NULL,
    at DOUBLE PRECISION NOT NULL
);
"""

_SERVE = (
    "INSERT INTO served (customer, effects) VALUES (?, 1)"
    " ON CONFLICT (customer) DO UPDATE SET effects = served.effects + 1"
)


@message(TOPIC, key="customer", version="n")
@dataclass(frozen=True, slots=True, kw_only=True)
class OrderPlaced:
    """A customer's n-th order."""

    customer: str
    n: int
    amount: int
    """In cents."""
    note: str = ""
    """Free text; `POISON` and `FLAKY` make handlers fail."""


POISON = "poison"
"""A note that always makes handlers fail."""
FLAKY = "flaky"
"""A note that makes handlers fail before attempt `FLAKY_ATTEMPTS`."""
FLAKY_ATTEMPTS = 3
"""The first attempt at which a `FLAKY` order succeeds."""


def routes(topic: str) -> Routes:
    """Return routes that send all messages to `topic`."""
    return Routes([Route(topic=topic)])


def create_shop_tables(database: Database, customers: int) -> None:
    """Create the order services' tables, with that many customers."""
    add = "INSERT INTO customers (name, orders) VALUES (?, 0)"
    database.create(_SHOP, [(add, (customer(number),)) for number in range(customers)])


def create_effect_tables(database: Database) -> None:
    """Create a consumer's tables."""
    database.create(_EFFECTS.format(numbered=database.numbered))


def customer(number: int) -> str:
    """Return a customer's name."""
    return f"customer-{number:03}"


def readable(order: OrderPlaced, attempt: int) -> bool:
    """Return whether handling the order succeeds at attempt `attempt`, counted from 1."""
    return order.note != POISON and (order.note != FLAKY or attempt >= FLAKY_ATTEMPTS)


def place_order(connection: ShopConnection, name: str, *, amount: int, note: str = "") -> Message:
    """Write a customer's next order and put its message, in the open transaction.

    The order number is incremented under the customer's row lock, so it records commit order.
    """
    n = next_number(connection, name)
    order = OrderPlaced(customer=name, n=n, amount=amount, note=note)
    sent = connection.put(order)
    write_order(connection, order, sent)
    return sent


def next_number(connection: ShopConnection, name: str) -> int:
    """Increment and return a customer's order count, locking the row until the transaction ends."""
    connection.rows("UPDATE customers SET orders = orders + 1 WHERE name = ?", name)
    ((n,),) = connection.rows("SELECT orders FROM customers WHERE name = ?", name)
    return int(n)


def write_order(connection: ShopConnection, order: OrderPlaced, sent: Message) -> None:
    """Insert the order row in the open transaction."""
    sql, values = order_row(order, sent)
    connection.rows(sql, *values)


def order_row(order: OrderPlaced, sent: Message) -> Write:
    """Return the statement that inserts an order with the id of its message."""
    return (
        "INSERT INTO orders (message_id, customer, n, amount, placed_at) VALUES (?, ?, ?, ?, ?)",
        (sent.id, order.customer, order.n, order.amount, time.time()),
    )


def effect(order: OrderPlaced, message_id: str) -> Sequence[Write]:
    """Return the statements that record an order as shipped or billed.

    The customer's row is locked first, so that `place` records commit order per customer.
    """
    return (
        (_SERVE, (order.customer,)),
        (
            "INSERT INTO effects (message_id, customer, n, amount, at) VALUES (?, ?, ?, ?, ?)",
            (message_id, order.customer, order.n, order.amount, time.time()),
        ),
    )
