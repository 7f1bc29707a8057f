"""The table and handlers of shipping."""

from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from shop.module import Context, Module
from shop.shipping.messages import (
    BookShipment,
    CancelShipment,
    ShipmentBooked,
    ShipmentCancelled,
    ShipmentRefused,
)

COUNTRIES = {"DE", "FR", "US"}


class Model(DeclarativeBase):
    """The tables of this module."""


class Shipment(Model):
    """The booking for an order's parcel."""

    __tablename__ = "shipments"
    order_id: Mapped[str] = mapped_column(primary_key=True)
    country: Mapped[str]
    cancelled: Mapped[bool] = mapped_column(default=False)


module = Module("shipping", Model.metadata)


@module.consumer.on(BookShipment)
async def book(command: BookShipment, context: Context) -> None:
    """Book a shipment if the carrier serves the country."""
    if command.country not in COUNTRIES:
        await context.put(ShipmentRefused(command.order_id))
        return
    context.connection.add(Shipment(order_id=command.order_id, country=command.country))
    await context.put(ShipmentBooked(command.order_id))


@module.consumer.on(CancelShipment)
async def cancel(command: CancelShipment, context: Context) -> None:
    """Cancel the booking."""
    shipment = await context.connection.get_one(Shipment, command.order_id)
    shipment.cancelled = True
    await context.put(ShipmentCancelled(command.order_id))
