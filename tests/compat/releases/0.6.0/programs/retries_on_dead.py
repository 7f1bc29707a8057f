"""A key continues after a dead letter by default; with `park` it waits for an operator.

docs/explain/ordering.md: "`continue` (default) | Continue"
docs/guides/consumers.md: "With `"park"`, if `OrderPlaced` of order 42 dies, that order's
`OrderPaid` waits, while order 43 continues."
docs/explain/ordering.md: "To unblock a parked key, `postroom dead replay` retries the message in
its position, `dead discard` deletes it, and `held release` leaves it dead."

Expected output:

    default handled: ['discard-2', 'other-1', 'other-2', 'release-2', 'replay-2']
    parking handled: ['other-1', 'other-2']
    after replay: ['replay-1', 'replay-2']
    after discard: ['discard-2']
    after release: ['release-2']
    still dead: ['release-1']
"""

import asyncio

from shell import eventually, sql

from postroom import Postroom, Settings
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations, Selection

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
default = app.consumer("default", begin=begin, errors={KeyError: "dead"})
parking = app.consumer("parking", begin=begin, errors={KeyError: "dead"}, on_dead="park")
failing_ids = {"replay-1", "discard-1", "release-1"}
handled = {"default": [], "parking": []}


@default.on("order")
@parking.on("order")
def bill(order, context):
    if order.id in failing_ids:
        raise KeyError("currency")
    handled[context.consumer].append(order.id)


def parking_rows():
    return sql("shop.db", "select id from postroom_outbox where route = 'inbox:parking'")


async def main():
    async with app:
        await app.store.migrate()
        with begin() as connection:
            for key in ["replay", "discard", "release", "other"]:
                for number in [1, 2]:
                    app.put(connection, {}, type="order", key=key, id=f"{key}-{number}")
        async with (
            app.running_consumer(default),
            app.running_consumer(parking),
            app.running_relay(),
        ):
            await eventually(lambda: len(handled["default"]) == 5)
            await eventually(lambda: len({*handled["parking"], *parking_rows()}) == 8)
            await eventually(lambda: "other-2" in handled["parking"])
            for consumer, message_ids in handled.items():
                print(consumer, "handled:", sorted(message_ids))

            failing_ids.clear()
            operations = Operations(app)
            for key, change in [
                ("replay", operations.replay_dead),
                ("discard", operations.discard_dead),
                ("release", operations.release),
            ]:
                handled["parking"].clear()
                await change(Selection(consumer="parking", key=key)).apply(actor="ops")
                await eventually(lambda key=key: f"{key}-2" in handled["parking"])
                print(f"after {key}:", handled["parking"])
    print("still dead:", parking_rows())


asyncio.run(main())
