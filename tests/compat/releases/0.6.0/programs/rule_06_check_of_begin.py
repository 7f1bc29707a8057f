"""A consumer whose transactions do not commit to the store's database takes no message.

docs/explain/guarantees.md: "A consumer acknowledges nothing until it has checked that its handlers'
transactions commit to the store's database. If they do not, it refuses to start"
docs/guides/consumers.md: "raises `SettingsError` if `begin` does not commit, does not roll back, or
uses another database."

Expected output:

    another_database: refused
    without_commit: refused
    without_rollback: refused
    handled by a correct consumer, at attempt 1
"""

import asyncio
import sqlite3
from contextlib import closing, contextmanager

from shell import eventually, sql

from postroom import Consumer, Postroom, Settings
from postroom.connections import sqlite3_transactions
from postroom.errors import SettingsError

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
attempts = []


def another_database():
    return sqlite3_transactions("copy.db")()


@contextmanager
def without_commit():
    with closing(sqlite3.connect("shop.db", check_same_thread=False)) as connection:
        connection.execute("begin immediate")
        yield connection


@contextmanager
def without_rollback():
    with without_commit() as connection:
        try:
            yield connection
        finally:
            connection.commit()


def billing_with(begin):
    billing = Consumer("billing", begin=begin, store=app.store)
    billing.on("order.placed")(lambda _order, context: attempts.append(context.attempt))
    return billing


async def main():
    async with app:
        await app.store.migrate()
        sql("shop.db", "vacuum into 'copy.db'")
        with begin() as connection:
            app.put(connection, {}, type="order.placed")
        await app.relay().step()

        for faulty_begin in [another_database, without_commit, without_rollback]:
            try:
                async with app.running_consumer(billing_with(faulty_begin)):
                    print(f"{faulty_begin.__name__}: started")
            except SettingsError:
                print(f"{faulty_begin.__name__}: refused")

        async with app.running_consumer(billing_with(begin)):
            await eventually(lambda: attempts)
    print("handled by a correct consumer, at attempt", *attempts)


asyncio.run(main())
