"""The contract of stock: its commands and their replies."""

from dataclasses import dataclass

from postroom import message


@message("stock.reserve", key="order_id")
@dataclass(frozen=True)
class ReserveStock:
    """Answered by `StockReserved` or `OutOfStock`."""

    order_id: str
    item: str
    quantity: int


@message("stock.reserved", key="order_id")
@dataclass(frozen=True)
class StockReserved:
    """The items are set aside for the order."""

    order_id: str


@message("stock.unavailable", key="order_id")
@dataclass(frozen=True)
class OutOfStock:
    """Nothing was reserved."""

    order_id: str


@message("stock.release", key="order_id")
@dataclass(frozen=True)
class ReleaseStock:
    """Undoes `StockReserved`; answered by `StockReleased`."""

    order_id: str


@message("stock.released", key="order_id")
@dataclass(frozen=True)
class StockReleased:
    """The items are available again."""

    order_id: str
