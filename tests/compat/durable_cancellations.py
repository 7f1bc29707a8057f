"""Cancel waiting messages, and store the heartbeat members that release 0.6.0 added."""

import json
from dataclasses import replace

from postroom.operations import Operations
from postroom.store.workers import fingerprint
from tests.compat import data, running
from tests.support.waiting import until

CANCELLED = data.message("cancelled", key="Köln")


def worker(now=data.START):
    busy, _ = running.workers(now)
    return replace(
        busy,
        consumer="audit",
        running=(),  # SQLite would keep it in a file
        version="0.6.0",
        awaiting_turn=(fingerprint("crashing"),),
        cancellations="0123456789abcdef",
        cancelling=(fingerprint(running.LONG.id),),
        rate=12.5,
        bottleneck="write_lock",
        is_standing_by=True,
    )


async def fill(database):
    """Return the rows and files. Only `billing` has run since, and made its message dead."""
    store, app = database.store, database.application()
    for name in ("billing", "shipping"):
        data.keep(store, database.begin, name, CANCELLED)
        result = await Operations(app).cancel(CANCELLED.id, consumer=name, actor="Zoë")
        assert result.outcome == "cancelled"

    async def is_dead():
        return any(entry.error for entry in await data.entries(store))

    async with data.running(data.consumer("billing", store, database.begin, [], broker=None)):
        await until(is_dead)
    await store.record_worker(worker(), forget=())

    stored = database.execute("select report from {}postroom_worker")
    reports = {report["consumer"]: report for report in (json.loads(r["report"]) for r in stored)}
    rows = database.read_rows(
        {"messages": "select route, state, blocks, error from {}postroom_outbox order by seq"}
    )
    rows |= {
        "report": reports["audit"],
        # `cancel` waits until each worker's hash equals the one that it computes itself.
        "confirmation": reports["billing"]["cancellations"],
        "audit": [
            [record.action, json.loads(record.detail)]
            for record in await app.store.audit(limit=100)
        ],
    }
    if database.flavor == "sqlite":
        return rows | {"files": running.read_files(database)}
    query = "select * from {}postroom_cancel order by worker"
    return rows | database.read_rows({"cancellations": query})
