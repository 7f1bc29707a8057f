"""Each run gets a new scoped session, which is committed; another open session fails the run.

docs/explain/guarantees.md: "Each run of a handler starts clean, and what it leaves uncommitted is
committed or fails the attempt."
docs/explain/consumer.md: "SQLAlchemy | new scoped sessions | `context.connection` | changes in any
other open session"
docs/explain/consumer.md: "Closing a session, as `with Session()` does, counts as your own
rollback."

Expected output:

    pending in the scoped session: done
    failing: stored
    pending in another session: stored
    pending in a closed session: done
    left by earlier runs: [None, None, None, None]
    bills: ['pending in the scoped session']
"""

import asyncio

from shell import sql
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, scoped_session, sessionmaker

from postroom import Message, Postroom
from postroom.testing.delivering import deliver

engine = create_engine("sqlite:///shop.db")
new_session = sessionmaker(engine)
session = scoped_session(new_session)
app = Postroom.from_engine(session, broker="memory:")
billing = app.consumer("billing", concurrency=1)
left_by_earlier_runs = []
CASES = [
    "pending in the scoped session",
    "failing",
    "pending in another session",
    "pending in a closed session",
]


class Base(DeclarativeBase):
    pass


class Bill(Base):
    __tablename__ = "bills"
    case: Mapped[str] = mapped_column("name", primary_key=True)


@billing.on("order.placed")
def bill(order):
    left_by_earlier_runs.append(session.info.get("id"))
    session.info["id"] = order.id
    if order.id == "pending in another session":
        new_session().add(Bill(case=order.id))
    elif order.id == "pending in a closed session":
        with new_session() as closed:
            closed.add(Bill(case=order.id))
    else:
        session.add(Bill(case=order.id))
    if order.id == "failing":
        raise ValueError("no price")


async def main():
    async with app:
        await app.store.migrate()
        Base.metadata.create_all(engine)
        orders = [Message(id=case, type="order.placed", payload=b"{}") for case in CASES]
        for case, result in zip(CASES, await deliver(billing, *orders), strict=True):
            print(f"{case}: {result}")
    print("left by earlier runs:", left_by_earlier_runs)
    print("bills:", sql("shop.db", "select name from bills"))


asyncio.run(main())
