"""The shop's events."""

from dataclasses import dataclass

from postroom import message


@message("shop.order-placed", key="order_id")
@dataclass
class OrderPlaced:
    """A customer has placed an order."""

    order_id: int
    cents: int
