"""A cancelled message runs after `Store.replay`.

docs/guides/running-work.md: "The message becomes a dead letter with the reason `cancelled by NAME`"
docs/guides/failures.md: "Only the consumer that failed receives the messages, with their attempts
reset."

Expected output:

    cancel: cancelled
    replayed: 1
    exported: 1, dead: 0
"""

import asyncio

from shell import eventually

from postroom import Postroom, Query, State
from postroom.operations import Operations

app = Postroom.from_url("sqlite:///shop.db", broker="sqlite:///broker.db")
exports = app.consumer("exports", lease="1s")
started = asyncio.Event()
exported = []


@exports.on("export", transaction=False)
async def export(request):
    if not started.is_set():
        started.set()
        await asyncio.Event().wait()
    exported.append(request.id)


async def dead_letters():
    return await app.store.find(Query(states=[State.DEAD]), limit=10)


async def main():
    async with app:
        await app.store.migrate()
        with app.begin() as session:
            (request,) = app.put(session, {}, type="export")
        async with app.running_relay(), app.running_consumer(exports):
            await started.wait()

            async def cancelled():
                result = await Operations(app).cancel(request.id, actor="ada")
                return result.outcome == "cancelled"

            await eventually(cancelled)  # a worker lists its attempt with its next heartbeat
            await eventually(dead_letters)
            print("cancel: cancelled")

            query = Query(ids=[request.id], route="inbox:exports")
            print("replayed:", await app.store.replay(query, limit=1, actor="ada", dry_run=False))

            async def has_ended():
                return exported or await dead_letters()

            await eventually(has_ended)
            print(f"exported: {len(exported)}, dead: {len(await dead_letters())}")


asyncio.run(main())
