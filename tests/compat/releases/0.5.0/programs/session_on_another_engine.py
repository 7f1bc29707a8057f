"""A row that a task keeps in a session on another engine has current values in the next run.

docs/explain/consumer.md: "Any other session that you keep has its objects expired after the run"

Expected output:

    balance: [151]
"""

import asyncio

from shell import drain, sql
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, scoped_session, sessionmaker

from postroom import Postroom

app = Postroom.from_url("sqlite:///shop.db")
tasks = app.consumer("tasks", broker=None, concurrency=1)
ledger = scoped_session(sessionmaker(create_engine("sqlite:///ledger.db")))
kept = []


class Model(DeclarativeBase):
    pass


class Account(Model):
    __tablename__ = "account"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int]


@app.task(transaction=False)
def read() -> None:
    kept.append(ledger.get(Account, 1))


@app.task(transaction=False)
def add_interest() -> None:
    sql("ledger.db", "update account set balance = balance + 50")  # someone else's deposit
    ledger.get(Account, 1).balance += 1
    ledger.commit()


async def main():
    async with app:
        await app.store.migrate()
        with app.begin() as session:
            read.using(key="1").defer(session)
            add_interest.using(key="1").defer(session)
        await drain(app)


sql("ledger.db", "create table account as select 1 as id, 100 as balance")
asyncio.run(main())
print("balance:", sql("ledger.db", "select balance from account"))
