"""A long-lived pool's thread collects the writes of several calls, and commits them later.

docs/guides/connections.md: "Postroom does not clean up a thread that outlives the handler or lacks
the handler's context variables, as after `submit` on a thread pool of your own."

Expected output:

    saved: ['login', 'logout']
    dead letters: 0
"""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context

from shell import drain, sql
from sqlalchemy import create_engine, text
from sqlalchemy.orm import scoped_session, sessionmaker

from postroom import Postroom, Query, RetryPolicy, State

app = Postroom.from_url("sqlite:///shop.db")
audit = scoped_session(sessionmaker(create_engine("sqlite:///audit.db")))
pool = ThreadPoolExecutor(1)


def write_entry(name):
    audit.execute(text("insert into entry values (:name)"), {"name": name})


def commit_entries():
    try:
        audit.commit()
    finally:
        audit.remove()


@app.task(transaction=False, retry=RetryPolicy(max_attempts=1))
def record(name: str) -> None:
    pool.submit(copy_context().run, write_entry, name).result()


async def main():
    async with app:
        await app.store.migrate()
        with app.begin() as session:
            for name in ("login", "logout"):
                record.using(key="ada").defer(session, name)
        await drain(app)
        return await app.store.find(Query(states=[State.DEAD]), limit=10)


sql("audit.db", "create table entry (name text)")
dead_letters = asyncio.run(main())
pool.submit(commit_entries).result()
print("saved:", sql("audit.db", "select name from entry"))
print("dead letters:", len(dead_letters))
