"""The shop's messages. The order id is the key of each."""

from dataclasses import dataclass

from postroom.message import message


@dataclass(frozen=True, slots=True, kw_only=True)
class Item:
    """One line of an order."""

    sku: str
    quantity: int
    unit_cents: int


@message("shop.order-placed", key="order_id")
@dataclass(frozen=True, slots=True, kw_only=True)
class OrderPlaced:
    """Billing issues an invoice for it, and shipping sends a parcel."""

    order_id: str
    customer_id: str
    items: tuple[Item, ...]
    total_cents: int
    currency: str
    country: str


@message("shipping.parcel-shipped", key="order_id")
@dataclass(frozen=True, slots=True, kw_only=True)
class ParcelShipped:
    """Billing closes the order's invoice."""

    order_id: str
    tracking_number: str
    service: str


@message("shipping.pickup-reminder", key="order_id")
@dataclass(frozen=True, slots=True, kw_only=True)
class PickupReminder:
    """Scheduled for a parcel that goes to a locker."""

    order_id: str
    locker: str
