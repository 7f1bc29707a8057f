"""List the ids that `derive_ids` gives to follow-up messages, which other inboxes keep."""

from postroom import Query
from postroom.operations import Operations, Selection
from tests.compat import data, databases

CAUSE = data.message("cause", key="Köln")
HANDLERS = {
    "in a transaction": {},
    "without an inbox": {"inbox": False},
    "without a transaction": {"transaction": False},
}


def _put_follow_ups(_message, context):
    context.put(data.ORDER, data.ORDER)
    context.put({"city": "Köln"}, type="shop.shipped")
    context.put({"city": "Köln"}, type="shop.shipped", key="注文", topic="parcels")


async def _handle_twice(options):
    async with databases.migrated(databases.SQLITE) as database:
        app = database.application()
        billing = app.consumer(
            "billing", begin=database.begin, broker=None, derive_ids=True, keep_handled=True
        )
        billing.on(data.TYPE, **options)(_put_follow_ups)
        data.keep(app.store, database.begin, "billing", CAUSE)
        await data.consume_until(billing)

        reprocess = Operations(app).reprocess(Selection(consumer="billing", ids=[CAUSE.id]))
        await reprocess.apply(actor="Zoë")
        await data.consume_until(billing)

        (cause,) = await data.find(app.store, Query(route="inbox:billing"))
        ids = [entry.message.id for entry in await data.find(app.store, Query(route="default"))]
    assert len(ids) == 8
    return {"ids": ids[:4], "reprocessed": ids[4:], "headers": dict(cause.message.headers)}


async def record():
    return {name: await _handle_twice(options) for name, options in HANDLERS.items()}
