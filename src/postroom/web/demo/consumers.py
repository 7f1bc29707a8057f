"""The consumers `billing` and `shipping`."""

import sqlite3
from collections.abc import Callable
from contextlib import AbstractContextManager
from datetime import UTC, datetime, timedelta

from postroom.connections.detect import trusted
from postroom.consumer import Consumer, Context
from postroom.policies.retry import Backoff, RetryPolicy
from postroom.store import Store
from postroom.web.demo.faults import CardProcessorError, CarrierError, Faults, OutOfStockError
from postroom.web.demo.messages import OrderPlaced, ParcelShipped, PickupReminder

Begin = Callable[[], AbstractContextManager[sqlite3.Connection]]

BILLING_ATTEMPTS = 3
_EURO_RATES = {"EUR": 1.0, "GBP": 1.17, "SEK": 0.09}
_POLL = timedelta(milliseconds=250)
_LOCKER_ORDERS = range(1004, 1060, 8)


def billing_consumer(store: Store, begin: Begin, faults: Faults) -> Consumer:
    """Return a consumer that gives up quickly, and parks the key of a dead message."""

    def begin_after_delay() -> AbstractContextManager[sqlite3.Connection]:
        # Before the transaction, so that an operator's change does not wait for the write lock.
        faults.wait(faults.billing_delay)
        return begin()

    billing = Consumer(
        "billing",
        begin=trusted(begin_after_delay),
        store=store,
        on_dead="park",
        retry=RetryPolicy(
            max_attempts=BILLING_ATTEMPTS, backoff=Backoff(initial=timedelta(milliseconds=30))
        ),
        concurrency=1,
        poll=_POLL,
    )

    @billing.on(OrderPlaced)
    def issue_invoice(order: OrderPlaced, context: Context[sqlite3.Connection]) -> None:
        euro_cents = round(order.total_cents * _EURO_RATES[order.currency])
        if faults.fails("cards", order.order_id):
            raise CardProcessorError(f"card processor timed out after 30 s for {order.order_id}")
        context.connection.execute(
            "INSERT INTO invoices (order_id, euro_cents) VALUES (?, ?)",
            (order.order_id, euro_cents),
        )

    @billing.on(ParcelShipped)
    def close_invoice(parcel: ParcelShipped, context: Context[sqlite3.Connection]) -> None:
        context.connection.execute(
            "UPDATE invoices SET closed = 1 WHERE order_id = ?", (parcel.order_id,)
        )

    return billing


def shipping_consumer(store: Store, begin: Begin, faults: Faults) -> Consumer:
    """Return a consumer that retries once at once, and then every six hours."""
    backoff = Backoff(initial=timedelta(milliseconds=50), factor=1e6, maximum=timedelta(hours=6))
    shipping = Consumer(
        "shipping",
        begin=begin,
        store=store,
        retry=RetryPolicy(backoff=backoff),
        errors={CarrierError: "dead"},
        concurrency=1,
        poll=_POLL,
    )

    @shipping.on(OrderPlaced)
    def ship(order: OrderPlaced, context: Context[sqlite3.Connection]) -> None:
        order_id = order.order_id
        if faults.fails("warehouse", order_id):
            raise OutOfStockError(f"the warehouse has no stock of '{order.items[0].sku}'")
        if faults.fails("carrier", order_id):
            raise CarrierError(f"the label for {order_id} was refused: HTTP 401, API key expired")
        number = int(order_id.removeprefix("order-"))
        to_locker = number in _LOCKER_ORDERS
        context.put(
            ParcelShipped(
                order_id=order_id,
                tracking_number=f"PX{number * 7919:010}{order.country}",
                service="locker" if to_locker else "standard",
            )
        )
        if to_locker:
            context.put(
                PickupReminder(order_id=order_id, locker=f"{order.country}-{number % 97:03}"),
                deliver_at=datetime.now(UTC) + timedelta(hours=number - 1000),
            )

    @shipping.on(PickupReminder)
    def remind(reminder: PickupReminder, context: Context[sqlite3.Connection]) -> None:
        context.connection.execute(
            "UPDATE orders SET reminded = 1 WHERE id = ?", (reminder.order_id,)
        )

    return shipping
