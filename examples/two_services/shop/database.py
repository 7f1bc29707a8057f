"""The shop's database."""

import os

from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

# The ping replaces pooled connections that a restart of the server has closed.
engine = create_engine(os.environ["SHOP_DATABASE_URL"], pool_pre_ping=True)


class Base(DeclarativeBase):
    """The tables that Alembic compares with the database."""


class Order(Base):
    """An accepted order."""

    __tablename__ = "orders"

    id: Mapped[str] = mapped_column(primary_key=True)
    customer: Mapped[str]
    net_cents: Mapped[int]
