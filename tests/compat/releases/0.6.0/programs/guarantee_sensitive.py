"""A sensitive message is delivered, but is not kept once it is sent, and its errors are hidden.

docs/explain/guarantees.md: "A sensitive message is delivered like any other. Once it is sent,
replay and `reconcile` cannot recover it, and the embedded broker does not keep it for a group that
subscribes after the others have finished it."
docs/guides/sensitive.md: "An exception's class and traceback, without its text"

Expected output:

    mail got: ['secret-1', 'greeting']
    kept as sent: ['greeting']
    a later group got: ['greeting']
    the dead letter has the class: True, the text: False
    its repr has the payload: False
"""

import asyncio
from dataclasses import dataclass

from shell import eventually, sql

from postroom import Postroom, Query, Settings, State, message
from postroom.connections import sqlite3_transactions

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
mail = app.consumer("mail", begin=begin, errors={ValueError: "dead"})
audit = app.consumer("audit", begin=begin)
received = {"mail": [], "audit": []}


@message("user.reset-requested", sensitive=True)
@dataclass
class ResetRequested:
    text: str


@message("user.greeted")
@dataclass
class Greeted:
    text: str


@mail.on(ResetRequested, Greeted)
@audit.on(ResetRequested, Greeted)
def handle(event, context):
    if context.consumer == "mail" and event.text == "secret-2":
        raise ValueError(event.text)
    received[context.consumer].append(event.text)


async def main():
    async with app:
        await app.store.migrate()
        with begin() as connection:
            resets = ResetRequested("secret-1"), ResetRequested("secret-2")
            app.put(connection, *resets, key="ada")
            app.put(connection, Greeted("greeting"), key="ada", id="greeting")
        async with app.running_consumer(mail), app.running_relay():
            await eventually(lambda: "greeting" in received["mail"])
        async with app.running_consumer(audit):
            await eventually(lambda: "greeting" in received["audit"])
        [dead] = await app.store.find(Query(states=[State.DEAD]), limit=10)
    print("mail got:", received["mail"])
    print("kept as sent:", sql("shop.db", "select id from postroom_outbox where route = 'default'"))
    print("a later group got:", received["audit"])
    has_class, has_text = "ValueError" in dead.error, "secret-2" in dead.error
    print(f"the dead letter has the class: {has_class}, the text: {has_text}")
    print("its repr has the payload:", "secret-2" in repr(dead.message))


asyncio.run(main())
