"""The order and its use cases, which need only an `OutboxPort`."""

from datetime import UTC, datetime, timedelta
from typing import Literal

from sqlalchemy.orm import DeclarativeBase, Mapped, MappedAsDataclass, mapped_column

from postroom import OutboxPort
from shop.ordering.messages import DeadlinePassed
from shop.payment.messages import RefundPayment
from shop.stock.messages import ReleaseStock, ReserveStock

State = Literal["reserving", "charging", "booking", "confirmed", "compensating", "compensated"]


class Model(MappedAsDataclass, DeclarativeBase):
    """The tables of this module."""


class Order(Model):
    """An order, and the state of its saga."""

    __tablename__ = "orders"
    id: Mapped[str] = mapped_column(primary_key=True)
    customer: Mapped[str]
    item: Mapped[str]
    quantity: Mapped[int]
    cents: Mapped[int]
    country: Mapped[str]
    state: Mapped[State] = mapped_column(default="reserving")
    reason: Mapped[str | None] = mapped_column(default=None)
    """Why the order was aborted."""
    unanswered: Mapped[int] = mapped_column(default=0)
    """The number of commands whose reply has not arrived."""


async def place(order: Order, timeout: timedelta, outbox: OutboxPort) -> None:
    """Start the saga, and schedule its timeout."""
    await send(order, ReserveStock(order.id, order.item, order.quantity), outbox)
    await outbox.put(DeadlinePassed(order.id), deliver_at=datetime.now(UTC) + timeout)


async def abort(order: Order, reason: str, outbox: OutboxPort) -> None:
    """Undo the steps that are known to have succeeded, unless it is too late or done already."""
    if order.state not in {"reserving", "charging", "booking"}:
        return
    if order.state == "booking":
        await send(order, RefundPayment(order.id), outbox)
    if order.state in {"charging", "booking"}:
        await send(order, ReleaseStock(order.id), outbox)
    order.state, order.reason = "compensating", reason


async def send(order: Order, command: object, outbox: OutboxPort) -> None:
    """Send a command; every command gets one reply."""
    order.unanswered += 1
    await outbox.put(command)
