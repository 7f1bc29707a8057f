"""A put that cannot join the transaction of the application's writes is refused.

docs/explain/guarantees.md: "If Postroom cannot join the transaction of your writes, it refuses
before anything commits."
docs/guides/connections.md: "In these cases `put` writes nothing, and raises `NoTransaction` (with a
SQLAlchemy session, the commit raises it)"
docs/guides/sqlalchemy.md: "writes on a second connection to the same database, or only to another
database | the commit raises `PutRefused`, and nothing is committed"

Expected output:

    no transaction: NoTransaction
    autocommit: NoTransaction
    writes on another engine: PutRefused
    orders: [] messages: []
"""

import asyncio
import sqlite3
from contextlib import closing, contextmanager

from shell import sql
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from postroom import Postroom
from postroom.errors import NoTransaction, PutRefused

engine, other_engine = create_engine("sqlite:///shop.db"), create_engine("sqlite:///other.db")
app = Postroom.from_engine(engine, broker="memory:")


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


@contextmanager
def reported(case):
    try:
        yield
    except PutRefused as error:
        print(f"{case}:", "NoTransaction" if isinstance(error, NoTransaction) else "PutRefused")


async def main():
    async with app:
        await app.store.migrate()
    Base.metadata.create_all(other_engine)

    with reported("no transaction"), closing(sqlite3.connect("shop.db")) as connection:
        app.put(connection, {}, type="order.placed")
    autocommit = engine.execution_options(isolation_level="AUTOCOMMIT")
    with reported("autocommit"), Session(autocommit) as session, session.begin():
        app.put(session, {}, type="order.placed")
    session = Session(engine, binds={Order: other_engine})
    with reported("writes on another engine"), session, session.begin():
        session.add(Order(id=42))
        app.put(session, {}, type="order.placed")

    orders = sql("other.db", "select id from orders")
    print("orders:", orders, "messages:", sql("shop.db", "select id from postroom_outbox"))


asyncio.run(main())
