"""An order as an event and as a table, for the tests of connections."""

import sqlite3
from dataclasses import dataclass
from importlib import import_module
from importlib.util import find_spec

import asyncmy
import asyncpg
import psycopg
import psycopg2
import pymysql
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from postroom import message

DUPLICATE = (
    sqlite3.IntegrityError,
    asyncpg.UniqueViolationError,
    psycopg.IntegrityError,
    psycopg2.IntegrityError,
    pymysql.IntegrityError,
    import_module("MySQLdb" if find_spec("MySQLdb") else "pymysql").IntegrityError,
    asyncmy.errors.IntegrityError,
    IntegrityError,
)


@message("shop.order-placed", key="order_id")
@dataclass
class OrderPlaced:
    """What the shop announces."""

    order_id: str


class Changed(Exception):
    """The caller changed its mind."""


class Model(DeclarativeBase):
    """The root of the shop's tables."""


class Order(Model):
    """What the shop stores."""

    __tablename__ = "orders"
    id: Mapped[str] = mapped_column(primary_key=True)
