"""Store what `move` and `retire` leave, and the workers' records from which they plan.

`orders` has moved its payments to `billing`, and `mailer` is retired. The move of `tickets` to
`support` was interrupted. `stock` has only stopped, so a consumer with its handler takes it over.
"""

import json
from contextlib import suppress
from unittest.mock import patch

from postroom.errors import StoreUnavailable
from postroom.operations import Operations
from tests.compat import data
from tests.compat.data import HOUR, START
from tests.support.waiting import until

ACTOR = "Zoë"
END = START + 2 * HOUR
"""The time of the last write."""
OLD_CODE = {"orders": "placed paid", "mailer": "signed-up", "tickets": "asked", "stock": "counted"}
NEW_CODE = {"orders": "placed", "billing": "paid", "support": "asked", "stock": "counted"}
HANDLED = data.message("handled", type="paid", key="Köln")
MOVED = data.message("moved", type="paid", key="Köln")
UNMOVED = data.message("unmoved", type="asked", key="注文")


class Shop:
    """An application whose consumers have the types in `code`."""

    def __init__(self, database, code):
        self.database, self.app = database, database.application()
        self.operations = Operations(self.app)
        self.effects = []
        """The consumer, message name and idempotency key of each call."""
        self.consumers = {name: self._consumer(name, types) for name, types in code.items()}

    def _consumer(self, name, types):
        options = {"begin": self.database.begin, "clock": self.database.clock}
        consumer = self.app.consumer(name, broker=None, **options)
        for message_type in types.split():
            consumer.on(message_type)(self._handler(message_type))
        return consumer

    def _handler(self, message_type):
        def handle(message, context):
            key = context.idempotency_key("charge")
            self.effects.append((context.consumer, data.name_of(message), key))

        handle.__name__ = handle.__qualname__ = f"on_{message_type}"
        return handle

    def keep(self, consumer, message):
        data.keep(self.database.store, self.database.begin, consumer, message)

    async def work(self, name):
        """Run the consumer until its worker is recorded and its messages are handled."""
        store = self.database.store

        async def is_done():
            is_alive = any(w.consumer == name and w.is_alive for w in await store.workers())
            routes = {entry.route for entry in await data.entries(store)}
            return is_alive and f"inbox:{name}" not in routes

        async with self.app.running_consumer(self.consumers[name]):
            await until(is_done)


async def _interrupt(move, store):
    """Fail the move at its first step after both pauses."""
    tables = type(store.consumer_tables())
    with (
        patch.object(tables, "take_over_rows", side_effect=StoreUnavailable("down")),
        suppress(StoreUnavailable),
    ):
        await move.apply(actor=ACTOR)
    assert len(await store.pauses()) == 2


async def fill(database):
    """Return the stored messages, and the audit records of the move and the retirement."""
    old, new = Shop(database, OLD_CODE), Shop(database, NEW_CODE)
    old.keep("orders", HANDLED)
    for name in OLD_CODE:
        await old.work(name)
    old.keep("orders", MOVED)
    old.keep("tickets", UNMOVED)

    database.clock.advance(HOUR)
    await new.operations.move("orders", "billing").apply(actor=ACTOR)
    await new.operations.retire("mailer").apply(actor=ACTOR)
    await _interrupt(new.operations.move("tickets", "support"), database.store)
    # This worker deletes the ended one, and keeps that worker's history of types.
    database.clock.advance(HOUR)
    await new.work("orders")

    audit = await database.store.audit(limit=100)
    return {
        "messages": {
            row.route: data.described(row.message) for row in await data.entries(database.store)
        },
        "audit": {
            record.action: [record.actor, record.count, json.loads(record.detail)]
            for record in audit
            if record.action in {"move", "retire"}
        },
    }
