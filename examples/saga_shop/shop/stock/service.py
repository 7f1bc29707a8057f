"""The tables, handlers and route of stock."""

from fastapi import APIRouter
from sqlalchemy import Connection, ForeignKey, Table, event, select
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from shop.module import Context, Module
from shop.stock.messages import OutOfStock, ReleaseStock, ReserveStock, StockReleased, StockReserved


class Model(DeclarativeBase):
    """The tables of this module."""


class Item(Model):
    """How many of an item can still be ordered."""

    __tablename__ = "items"
    name: Mapped[str] = mapped_column(primary_key=True)
    available: Mapped[int]


class Reservation(Model):
    """The items that were set aside for an order."""

    __tablename__ = "reservations"
    order_id: Mapped[str] = mapped_column(primary_key=True)
    item: Mapped[str] = mapped_column(ForeignKey(Item.name))
    quantity: Mapped[int]
    released: Mapped[bool] = mapped_column(default=False)


@event.listens_for(Item.__table__, "after_create")
def add_sample_items(table: Table, connection: Connection, **_: object) -> None:
    """Fill the new table."""
    connection.execute(table.insert().values([("kettle", 10), ("cup", 50)]))


module = Module("stock", Model.metadata)
router = APIRouter()


@module.consumer.on(ReserveStock)
async def reserve(command: ReserveStock, context: Context) -> None:
    """Reserve the whole quantity or nothing."""
    session = context.connection
    item = await session.get(Item, command.item, with_for_update=True)
    if item is None or item.available < command.quantity:
        await context.put(OutOfStock(command.order_id))
        return
    item.available -= command.quantity
    session.add(Reservation(order_id=command.order_id, item=item.name, quantity=command.quantity))
    await context.put(StockReserved(command.order_id))


@module.consumer.on(ReleaseStock)
async def release(command: ReleaseStock, context: Context) -> None:
    """Make the reserved items available again."""
    session = context.connection
    reservation = await session.get_one(Reservation, command.order_id)
    item = await session.get_one(Item, reservation.item, with_for_update=True)
    item.available += reservation.quantity
    reservation.released = True
    await context.put(StockReleased(command.order_id))


@router.get("/stock")
async def get_stock() -> dict[str, int]:
    """Return the available quantity of each item."""
    async with module.sessions() as session:
        items = await session.scalars(select(Item).order_by(Item.name))
        return {item.name: item.available for item in items}
