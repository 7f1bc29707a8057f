"""Store the heartbeat of a worker that one message keeps pausing."""

import json
from dataclasses import replace
from datetime import timedelta

from postroom.store.workers import PausingMessage
from tests.compat import data, running
from tests.compat.data import HOUR, START

MESSAGE_ID = data.message("pausing").id


def worker(now=START):
    busy, _ = running.workers(now)
    pausing = PausingMessage(
        message_id=MESSAGE_ID,
        handler="export",
        key="Köln",
        error="ConnectionError: die Börse ist zu",
        pauses=12,
        others_succeed=True,
        first_at=now - HOUR / 4,
        last_at=now - timedelta(seconds=2),
    )
    return replace(
        busy, version="0.8.0", state="running", running=(), pausing=(pausing,), delays_starts=False
    )


async def fill(database):
    """Return the report. It is parsed, because a release may add members."""
    await database.store.record_worker(worker(await database.store.now()), forget=())
    (row,) = database.execute("select report from {}postroom_worker")
    return {"report": json.loads(row["report"])}
