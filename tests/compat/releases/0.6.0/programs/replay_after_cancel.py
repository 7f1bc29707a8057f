"""A replay ends only its own messages' cancellations, and a dry run ends none.

docs/guides/running-work.md: "Once `cancel` has answered "cancelled", the message does not commit
until you replay it."

Expected output:

    dead: ['first', 'second']
    handled after the replay of one: ['first']
    dead: ['second']
"""

import asyncio

from shell import drain

from postroom import Postroom, Query, Settings, State
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations, Selection

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")
handled = []


@app.consumer("exports", begin=begin).on("export")
def export(request):
    handled.append(request.id)


async def print_dead_letters():
    rows = await app.store.find(Query(states=[State.DEAD]), limit=10)
    print("dead:", sorted(row.message.id for row in rows))


async def main():
    async with app:
        await app.store.migrate()
        for request_id in ("first", "second"):
            with begin() as connection:
                app.put(connection, {}, type="export", id=request_id)
            await Operations(app).cancel(request_id, consumer="exports", actor="ada")
        await drain(app)

        await print_dead_letters()
        await app.desk.replay(Query(route="inbox:exports"), dry_run=True)
        await app.desk.replay(Query(route="inbox:exports", ids=["first"]))
        await Operations(app).replay_sent(Selection(ids=["second"])).apply(actor="ada")
        await drain(app)

        print("handled after the replay of one:", handled)
        await print_dead_letters()


asyncio.run(main())
