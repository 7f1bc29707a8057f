"""Cancel a running call, and store its dead letter, its hook and the audit records."""

import asyncio
import json

from postroom import Query, RetryAfter, State
from postroom.operations import Operations
from tests.compat import data
from tests.compat.data import HOUR, START
from tests.support.waiting import until

HOOK_DUE_AT = START + HOUR
CALL = data.message(
    "cancelled",
    type="postroom:tasks:export",
    topic="postroom:tasks:export",
    key="Köln",
    payload=b'{"report":7}',
    content_type="application/json",
)
"""Its id is fixed, so the recording also shows how the id of its hook is derived."""


class Shop:
    """Declares the task. Each call and hook that succeeds appends its arguments to `calls`."""

    def __init__(self, database, *, is_broken=False):
        self.calls = []
        self.app = app = database.application()
        # A short lease shortens the time until an attempt is listed.
        self.consumer = app.consumer("tasks", begin=database.begin, broker=None, poll=0.05, lease=3)

        @app.task(name="export", transaction=False)
        async def export(report: int):
            if is_broken:
                await asyncio.Event().wait()
            self.calls.append(("export", report))

        @export.on_failure
        async def apologize(error, report):
            if is_broken:
                raise RetryAfter(HOOK_DUE_AT - START, count_attempt=False)
            self.calls.append(("apologize", error, report))


async def fill(database):
    """Return the call and its hook, the call's error, and the audit records."""
    store = database.store
    shop = Shop(database, is_broken=True)
    data.keep(store, database.begin, "tasks", CALL)

    async def is_listed():
        return any(worker.running for worker in await store.workers())

    async with data.running(shop.consumer):
        await until(is_listed)
        result = await Operations(shop.app).cancel(CALL.id, actor="Zoë")
        assert result.outcome == "cancelled"
        await until(lambda: store.find(Query(states=[State.WAITING]), limit=1))

    (dead,) = await store.find(Query(states=[State.DEAD]), limit=1)
    audit = {
        record.action: json.loads(record.detail.replace(result.attempt.worker, "WORKER"))
        for record in await shop.app.store.audit(limit=100)
    }
    return {"messages": await data.stored_messages(store), "error": dead.error, "audit": audit}
