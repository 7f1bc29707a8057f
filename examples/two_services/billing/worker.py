"""Billing's consumers: one writes the invoice, and the other calls the payment service."""

import os

import httpx
from sqlalchemy.orm import Session

from billing.database import Invoice, engine
from messages import OrderPlaced
from postroom import CallContext, Context, Postroom

VAT_PERCENT = {"DE": 19, "FR": 20}


class UnknownCountry(Exception):
    """No retry can help: billing needs a release that has the country's rate."""


postroom = Postroom.from_engine(engine, broker=os.environ["BROKER_URL"])
# The customer's later orders wait behind a dead letter, and so stay in order.
invoices = postroom.consumer("invoices", errors={UnknownCountry: "dead"})
# "pause": while the service is unreachable, the calls wait and use up no attempts.
# A read timeout may concern one customer only, so it is retried while the others continue.
charges = postroom.consumer(
    "charges",
    broker=None,
    errors={httpx.ConnectError: "pause", httpx.ConnectTimeout: "pause"},
)
payments = httpx.Client(base_url=os.environ["PAYMENTS_URL"], timeout=10)


@invoices.on(OrderPlaced)
def write_invoice(order: OrderPlaced, context: Context[Session]) -> None:
    """Commit the invoice and the call of `charge` together, once."""
    if order.country not in VAT_PERCENT:
        raise UnknownCountry(f"no VAT rate for {order.country}")
    gross_cents = order.net_cents * (100 + VAT_PERCENT[order.country]) // 100
    invoice = Invoice(order_id=order.order_id, customer=order.customer, gross_cents=gross_cents)
    context.connection.add(invoice)
    charge.defer(context, order.order_id, order.customer, gross_cents)


@postroom.task(consumer=charges, key="customer", transaction=False)
def charge(context: CallContext, order_id: str, customer: str, cents: int) -> None:
    """Charge the customer. A crash can repeat the request, but always with the same key."""
    response = payments.post(
        "/charges",
        json={"order_id": order_id, "customer": customer, "cents": cents},
        headers={"Idempotency-Key": context.idempotency_key("charge")},
    )
    response.raise_for_status()
