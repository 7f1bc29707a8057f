"""The contract between the services, and the only code that they share."""

from dataclasses import dataclass

from postroom import message


@message("shop.order-placed", key="customer")  # a customer's messages stay in order
@dataclass
class OrderPlaced:
    """The shop has accepted an order."""

    order_id: str
    customer: str
    country: str
    net_cents: int
