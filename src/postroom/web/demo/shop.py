"""The shop: two databases, a broker, and the orders that customers place."""

import asyncio
from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import quote

from postroom.app import Postroom
from postroom.app.wiring import resources_of
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.connections import sqlite3_transactions
from postroom.consumer import Consumer
from postroom.desk.desk import Desk
from postroom.errors import BrokerError, SettingsError
from postroom.message import Message
from postroom.settings import Retention, Settings
from postroom.stores.sqlite import SqliteStore
from postroom.web.demo.consumers import Begin, billing_consumer, shipping_consumer
from postroom.web.demo.faults import Faults
from postroom.web.demo.messages import Item, OrderPlaced

_RETENTION = Retention(sent=timedelta(hours=2), inbox=timedelta(hours=6))
_PRICES = {"MUG-350": 1290, "TEA-100": 740, "POT-900": 3450, "FILTER-40": 420, "SCALE-2K": 2890}
_MARKETS = (("DE", "EUR"), ("FR", "EUR"), ("NL", "EUR"), ("GB", "GBP"), ("SE", "SEK"))
_ORDERS = "CREATE TABLE orders (id TEXT PRIMARY KEY, cents INTEGER, reminded INTEGER DEFAULT 0)"
# No unique key, so that a repeated effect would show.
_INVOICES = "CREATE TABLE invoices (order_id TEXT, euro_cents INTEGER, closed INTEGER DEFAULT 0)"
_INVOICES_INDEX = "CREATE INDEX invoices_by_order ON invoices (order_id)"
_KEPT_ROWS = 50_000


class Shop:
    """The components of the demo. Shipping shares the shop's database, and billing has its own."""

    def __init__(self, directory: Path) -> None:
        """Name the files in `directory`; raises SettingsError if one of them exists."""
        shop, billing, broker = (
            directory.absolute() / name for name in ("shop.db", "billing.db", "broker.db")
        )
        for file in (shop, billing, broker):
            if file.exists():
                raise SettingsError(f"{file} already exists; run the demo in an empty directory")
        directory.mkdir(parents=True, exist_ok=True)
        self.faults = Faults()
        self.broker = _SlowBroker(broker, self.faults)
        settings = Settings(store=_url(shop), broker=_url(broker), retention=_RETENTION)
        # No observers: the failures are intended, and the console shows them.
        self.postroom = Postroom(settings, broker=self.broker, observers=())
        self.billing_store = SqliteStore(billing)
        self._begin_shop = sqlite3_transactions(shop)
        self._begin_billing = sqlite3_transactions(billing)
        self.consumers: Sequence[Consumer] = (
            billing_consumer(self.billing_store, self._begin_billing, self.faults),
            shipping_consumer(self.postroom.store, self._begin_shop, self.faults),
        )

    async def create_tables(self) -> None:
        """Create all tables; `postroom` must be open."""
        await resources_of(self.postroom).open_store(self.billing_store)
        await self.postroom.store.migrate()
        await self.billing_store.migrate()
        await _execute(self._begin_shop, _ORDERS)
        await _execute(self._begin_billing, _INVOICES)
        await _execute(self._begin_billing, _INVOICES_INDEX)

    async def place(self, *orders: OrderPlaced) -> None:
        """Save the orders and put their messages, in one transaction."""

        def write() -> None:
            with self._begin_shop() as connection:
                for order in orders:
                    connection.execute(
                        "INSERT INTO orders (id, cents) VALUES (?, ?)",
                        (order.order_id, order.total_cents),
                    )
                    headers = {"correlation-id": order.order_id.replace("order", "checkout")}
                    self.postroom.sync_outbox.put(connection, order, headers=headers)

        await asyncio.to_thread(write)

    async def invoices(self, order_id: str) -> int:
        """Return how many invoices billing has issued for the order."""
        query = "SELECT 1 FROM invoices WHERE order_id = ?"
        return len(await _execute(self._begin_billing, query, order_id))

    async def prune(self) -> None:
        """Delete old messages, orders and invoices."""
        for store in (self.postroom.store, self.billing_store):
            desk = Desk(store, actor="demo")
            desk.inboxes = {"billing": self.billing_store}
            await desk.prune_old(sent=_RETENTION.sent, inbox=_RETENTION.inbox)
        for begin, table in ((self._begin_shop, "orders"), (self._begin_billing, "invoices")):
            old = f"DELETE FROM {table} WHERE rowid <= (SELECT max(rowid) FROM {table}) - ?"  # noqa: S608 - constant names
            await _execute(begin, old, _KEPT_ROWS)

    def close(self) -> None:
        """Close the shop's own connections."""
        self._begin_shop.close()
        self._begin_billing.close()


def order(number: int) -> OrderPlaced:
    """Return the order with this number, which is the same in every run."""
    chance = Random(number)  # noqa: S311 - sample data
    items = tuple(
        Item(sku=sku, quantity=chance.randint(1, 3), unit_cents=_PRICES[sku])
        for sku in chance.sample(list(_PRICES), chance.randint(1, 3))
    )
    country, currency = chance.choice(_MARKETS)
    return OrderPlaced(
        order_id=f"order-{number}",
        customer_id=f"customer-{chance.randint(10_000, 99_999)}",
        items=items,
        total_cents=sum(item.quantity * item.unit_cents for item in items),
        currency=currency,
        country=country,
    )


class _SlowBroker(EmbeddedBroker):
    """The embedded broker, with the publish delay of `Faults`."""

    def __init__(self, path: Path, faults: Faults) -> None:
        super().__init__(path, retention=timedelta(minutes=5))
        self._faults = faults

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        if delay := self._faults.publish_delay:
            await asyncio.to_thread(self._faults.wait, delay)
        return await super().publish(messages, timeout=timeout)


def _url(file: Path) -> str:
    return f"sqlite:///{quote(str(file))}"


async def _execute(begin: Begin, sql: str, *values: object) -> list[Any]:
    def run() -> list[Any]:
        with begin() as connection:
            return connection.execute(sql, values).fetchall()

    return await asyncio.to_thread(run)
