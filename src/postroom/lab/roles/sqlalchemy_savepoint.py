"""The `autocommit` order service on SQLAlchemy, with a default engine.

The sqlite3 driver sends no BEGIN before a SAVEPOINT, so SQLite commits when the savepoint is
released, and a later rollback has no effect on it.
"""

from sqlalchemy import Engine, create_engine, text
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import Session

from postroom.connections.sqlalchemy import begin_immediately
from postroom.errors import NoTransaction
from postroom.lab import shop
from postroom.lab.faults import planted_bugs
from postroom.lab.journal import Journal
from postroom.lab.roles.config import ProcessConfig

_COUNT = text("SELECT orders FROM customers WHERE name = :name")
_UPDATE = text("UPDATE customers SET orders = :n WHERE name = :name")
_WRITE = text(
    "INSERT INTO orders (message_id, customer, n, amount, placed_at)"
    " VALUES (:id, :name, :n, :amount, 0)"
)


def run(config: ProcessConfig, journal: Journal) -> None:
    """Put each message in a savepoint; roll back every second transaction."""
    url = f"sqlite:///{config.env.file('shop')}"
    plain = create_engine(url, connect_args={"timeout": 10})
    fixed = begin_immediately(create_engine(url, connect_args={"timeout": 10}))
    for number in range(config.orders):
        try:
            _order(plain, config, number)
        except NoTransaction as error:
            journal.write("put-refused", error=error.reason)
            _order(fixed, config, number)
        except OperationalError as error:
            # Upgrading a read lock can fail against another writer; skip the order.
            journal.write("refused", error=str(error.orig))
    plain.dispose()
    fixed.dispose()


def _order(engine: Engine, config: ProcessConfig, number: int) -> None:
    name = shop.customer(number % config.customers)
    outbox = planted_bugs.outbox(config)
    with Session(engine) as session:
        with session.begin_nested():
            n = session.execute(_COUNT, {"name": name}).scalar_one() + 1
            order = shop.OrderPlaced(customer=name, n=n, amount=number)
            (sent,) = outbox.put(session, order)
        session.execute(_UPDATE, {"n": n, "name": name})
        session.execute(_WRITE, {"id": sent.id, "name": name, "n": n, "amount": number})
        if number % 2:
            session.rollback()
        else:
            session.commit()
