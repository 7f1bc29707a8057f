"""Billing's database."""

import os

from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

# The ping replaces pooled connections that a restart of the server has closed.
engine = create_engine(os.environ["BILLING_DATABASE_URL"], pool_size=12, pool_pre_ping=True)


class Base(DeclarativeBase):
    """The tables that Alembic compares with the database."""


class Invoice(Base):
    """The invoice of an order."""

    __tablename__ = "invoices"

    number: Mapped[int] = mapped_column(primary_key=True)
    order_id: Mapped[str]
    customer: Mapped[str]
    gross_cents: Mapped[int]
