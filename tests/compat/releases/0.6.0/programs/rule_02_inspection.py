r"""The inspecting commands change no message, and a retry or replay has the whole message.

docs/explain/guarantees.md: "`status`, `doctor`, `dead list` and `dead show` delete no message and
count no attempt."
docs/explain/guarantees.md: "A retried or replayed message has its original body, headers and broker
fields."

Expected output:

    listed: 1 shown: {'cents': 990}
    unchanged by the commands: True
    first try: b'{"cents":  990}' eu 20 replies b'\x00*'
    retry: b'{"cents":  990}' eu 20 replies b'\x00*'
    replay: b'{"cents":  990}' eu 20 replies b'\x00*'
"""

import asyncio
import json

from shell import eventually, postroom

from postroom import Backoff, Message, Postroom, Query, RetryPolicy, Settings, State
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations, Selection

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
retry = RetryPolicy(max_attempts=2, backoff=Backoff(initial="10ms"))
billing = app.consumer("billing", begin=begin, retry=retry)
received = []


@billing.on("order.placed")
def bill(order):
    received.append(order)
    if len(received) < 3:
        raise ValueError("not yet")


async def main():
    async with app:
        await app.store.migrate()
        headers = {"region": "eu", "severity": 20}
        order = Message(
            id="o-1", type="order.placed", payload=b'{"cents":  990}', key=b"\0*", headers=headers
        )
        with begin() as connection:
            app.put(connection, order, properties={"reply_to": "replies"})
        async with app.running_relay(), app.running_consumer(billing):
            await eventually(lambda: app.store.find(Query(states=[State.DEAD]), limit=1))

        rows = await app.store.find(Query(), limit=10)
        postroom("--app", "program:app", "status")
        postroom("--app", "program:app", "doctor", check=False)
        listed = json.loads(postroom("--app", "program:app", "dead", "list", "--json").stdout)
        shown = postroom("--app", "program:app", "dead", "show", "o-1", "--json").stdout
        print("listed:", listed["count"], "shown:", json.loads(shown)["payload"])
        print("unchanged by the commands:", await app.store.find(Query(), limit=10) == rows)

        await Operations(app).replay_dead(Selection(consumer="billing")).apply(actor="ops")
        async with app.running_consumer(billing):
            await eventually(lambda: len(received) == 3)

    for case, order in zip(["first try", "retry", "replay"], received, strict=True):
        fields = order.broker_fields
        kept = fields.headers["severity"], fields.properties["reply_to"], fields.key
        print(f"{case}:", order.payload, order.headers["region"], *kept)


if __name__ == "__main__":
    asyncio.run(main())
