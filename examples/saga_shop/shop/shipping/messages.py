"""The contract of shipping: its commands and their replies."""

from dataclasses import dataclass

from postroom import message


@message("shipping.book", key="order_id")
@dataclass(frozen=True)
class BookShipment:
    """Answered by `ShipmentBooked` or `ShipmentRefused`."""

    order_id: str
    country: str


@message("shipping.booked", key="order_id")
@dataclass(frozen=True)
class ShipmentBooked:
    """The carrier will collect the parcel."""

    order_id: str


@message("shipping.refused", key="order_id")
@dataclass(frozen=True)
class ShipmentRefused:
    """Nothing was booked."""

    order_id: str


@message("shipping.cancel", key="order_id")
@dataclass(frozen=True)
class CancelShipment:
    """Undoes `ShipmentBooked`; answered by `ShipmentCancelled`."""

    order_id: str


@message("shipping.cancelled", key="order_id")
@dataclass(frozen=True)
class ShipmentCancelled:
    """The carrier will not collect the parcel."""

    order_id: str
