"""Rows that tasks have loaded from another engine stay readable after the run.

docs/explain/consumer.md: "A session on another engine has its open transaction ended, but keeps its
objects and their values."

Expected output:

    after its session was closed: basic
    in another thread: gold
    queries after the runs: 0
"""

import asyncio

from shell import drain, sql
from sqlalchemy import create_engine, event
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from postroom import Postroom

app = Postroom.from_url("sqlite:///shop.db")
catalog = create_engine("sqlite:///catalog.db")
sessions = {1: Session(catalog), 2: Session(catalog)}
plans = {}


class Model(DeclarativeBase):
    pass


class Plan(Model):
    __tablename__ = "plan"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]


@app.task(transaction=False)
def load(plan_id: int) -> None:
    plans[plan_id] = sessions[plan_id].get(Plan, plan_id)


async def main():
    async with app:
        await app.store.migrate()
        with app.begin() as session:
            load.defer(session, 1)
            load.defer(session, 2)
        await drain(app)


sql("catalog.db", "create table plan as select 1 as id, 'basic' as name union select 2, 'gold'")
asyncio.run(main())
queries = []
event.listen(catalog, "before_cursor_execute", lambda *arguments: queries.append(arguments))
sessions[1].close()
print("after its session was closed:", plans[1].name)
print("in another thread:", plans[2].name)
print("queries after the runs:", len(queries))
