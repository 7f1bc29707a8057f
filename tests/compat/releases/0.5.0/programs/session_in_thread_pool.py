"""A write that a task leaves uncommitted in a long-lived thread pool is reported.

A dead letter or a warning both count, because the pool's thread could still commit it.

docs/explain/consumer.md: "each run starts clean, what it leaves uncommitted is committed or fails
the attempt"

Expected output:

    saved: []
    reported: True
"""

import asyncio
import logging
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from logging.handlers import BufferingHandler

from shell import drain, sql
from sqlalchemy import create_engine, text
from sqlalchemy.orm import scoped_session, sessionmaker

from postroom import Postroom, Query, RetryPolicy, State

app = Postroom.from_url("sqlite:///shop.db")
audit = scoped_session(sessionmaker(create_engine("sqlite:///audit.db")))
pool = ThreadPoolExecutor(1)
log = BufferingHandler(1000)
logging.getLogger("postroom").addHandler(log)


def write_entry():
    audit.execute(text("insert into entry values ('login')"))


@app.task(transaction=False, retry=RetryPolicy(max_attempts=1))
def record() -> None:
    pool.submit(copy_context().run, write_entry).result()


async def main():
    async with app:
        await app.store.migrate()
        with app.begin() as session:
            record.defer(session)
        await drain(app)
        return await app.store.find(Query(states=[State.DEAD]), limit=10)


sql("audit.db", "create table entry (name text)")
dead_letters = asyncio.run(main())
pool.submit(audit.remove).result()
print("saved:", sql("audit.db", "select name from entry"))
warnings = [record for record in log.buffer if "uncommitted" in record.getMessage()]
print("reported:", bool(dead_letters or warnings))
