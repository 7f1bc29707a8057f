"""The tables, handlers and route of payment."""

from datetime import UTC, datetime, timedelta

from fastapi import APIRouter
from sqlalchemy import Connection, ForeignKey, Table, event, select
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from shop.module import Context, Module
from shop.payment.messages import (
    ChargePayment,
    PaymentCharged,
    PaymentDeclined,
    PaymentRefunded,
    RefundPayment,
)


class Model(DeclarativeBase):
    """The tables of this module."""


class Account(Model):
    """A customer's balance."""

    __tablename__ = "accounts"
    customer: Mapped[str] = mapped_column(primary_key=True)
    cents: Mapped[int]
    delay_seconds: Mapped[int]
    """Simulates a slow bank: the reply to a charge is sent this much later."""


class Charge(Model):
    """The money that was taken for an order."""

    __tablename__ = "charges"
    order_id: Mapped[str] = mapped_column(primary_key=True)
    customer: Mapped[str] = mapped_column(ForeignKey(Account.customer))
    cents: Mapped[int]
    refunded: Mapped[bool] = mapped_column(default=False)


@event.listens_for(Account.__table__, "after_create")
def add_sample_accounts(table: Table, connection: Connection, **_: object) -> None:
    """Fill the new table."""
    accounts = [("alice", 50_000, 0), ("bob", 100, 0), ("carol", 50_000, 15)]
    connection.execute(table.insert().values(accounts))


module = Module("payment", Model.metadata)
router = APIRouter()


@module.consumer.on(ChargePayment)
async def take_payment(command: ChargePayment, context: Context) -> None:
    """Charge the account if its balance is enough."""
    session = context.connection
    account = await session.get(Account, command.customer, with_for_update=True)
    if account is None or account.cents < command.cents:
        await context.put(PaymentDeclined(command.order_id))
        return
    account.cents -= command.cents
    session.add(Charge(order_id=command.order_id, customer=account.customer, cents=command.cents))
    delay = timedelta(seconds=account.delay_seconds)
    reply_at = datetime.now(UTC) + delay if delay else None
    await context.put(PaymentCharged(command.order_id), deliver_at=reply_at)


@module.consumer.on(RefundPayment)
async def refund(command: RefundPayment, context: Context) -> None:
    """Pay the charge back."""
    session = context.connection
    charge = await session.get_one(Charge, command.order_id)
    account = await session.get_one(Account, charge.customer, with_for_update=True)
    account.cents += charge.cents
    charge.refunded = True
    await context.put(PaymentRefunded(command.order_id))


@router.get("/balances")
async def get_balances() -> dict[str, int]:
    """Return each customer's balance in cents."""
    async with module.sessions() as session:
        accounts = await session.scalars(select(Account).order_by(Account.customer))
        return {account.customer: account.cents for account in accounts}
