"""A message keeps its id and its idempotency keys through a retry and a replay.

Other services have stored the keys, so their exact values must stay too.

docs/explain/guarantees.md: "A message's id never changes on a retry or replay"
docs/guides/external-calls.md: "Pass the service the idempotency key, which every repeat shares."
docs/guides/failures.md: "Only the consumer that failed receives the messages, with their attempts
reset."

Expected output:

    billing attempt 1: o-1 03ce60486b1543aa8dfa6c18aaf0d45b b467686e7a656bfc41c1d714864ab792
    billing attempt 2: o-1 03ce60486b1543aa8dfa6c18aaf0d45b b467686e7a656bfc41c1d714864ab792
    billing attempt 1: o-1 03ce60486b1543aa8dfa6c18aaf0d45b b467686e7a656bfc41c1d714864ab792
    mail attempt 1: o-1 87ee3c454bf58d816dbb8c723eba5a97 e68c0d99921c6c5b95c28e9b5427fbad
"""

import asyncio

from shell import eventually, sql

from postroom import Backoff, Postroom, RetryPolicy, Settings
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations, Selection

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
retry = RetryPolicy(max_attempts=2, backoff=Backoff(initial="10ms"))
billing = app.consumer("billing", begin=begin, retry=retry)
mail = app.consumer("mail", begin=begin)
billing_lines, mail_lines = [], []


def describe(context):
    keys = context.idempotency_key("charge"), context.idempotency_key("grüße")
    return f"{context.consumer} attempt {context.attempt}: {context.message.id} {' '.join(keys)}"


@billing.on("order.placed")
def bill(_order, context):
    billing_lines.append(describe(context))
    if len(billing_lines) < 3:
        raise ValueError("not yet")


@mail.on("order.placed", transaction=False)
def send_mail(_order, context):
    mail_lines.append(describe(context))


async def main():
    async with app:
        await app.store.migrate()
        with begin() as connection:
            app.put(connection, {}, type="order.placed", id="o-1")
        async with app.running_consumer(billing), app.running_consumer(mail), app.running_relay():
            dead = "select id from postroom_outbox where state = 'dead'"
            await eventually(lambda: mail_lines and sql("shop.db", dead))
            await Operations(app).replay_dead(Selection(consumer="billing")).apply(actor="ops")
            await eventually(lambda: len(billing_lines) == 3)
    print(*billing_lines, *mail_lines, sep="\n")


asyncio.run(main())
