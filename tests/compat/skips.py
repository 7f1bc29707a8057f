"""Store a stopped worker's heartbeat, with its counts of skipped deliveries and of rules."""

import json
from dataclasses import replace

from postroom.store.workers import RuleStats, SkipCount
from tests.compat import data, running
from tests.compat.data import HOUR, START

COUNTS = {"duplicate": 3, "stale": 2, "ignored": 18240, "expired": 1}


def worker(now=START):
    _, stopped = running.workers(now)
    skipped = tuple(
        SkipCount(
            reason=reason,
            type="_other" if reason == "ignored" else data.TYPE,
            count=count,
            streak=1,
            first_at=now - HOUR,
            last_at=now - HOUR / 4,
        )
        for reason, count in COUNTS.items()
    )
    rules = (
        RuleStats(option="ids", rule="ids.body('größe')", has_found=False, missed=30),
        RuleStats(option="key_from", rule="customer_of", has_found=True, missed=2),
    )
    return replace(
        stopped,
        version="0.7.0",
        skipped=skipped,
        rules=rules,
        effects=41,
        last_effect_at=now - HOUR / 2,
    )


async def fill(database):
    """Return the report. It is parsed, because a release may add members."""
    stopped = worker(await database.store.now())
    await database.store.record_worker(stopped, forget=())
    rows = database.execute("select name, report from {}postroom_worker")
    (report,) = (row["report"] for row in rows if row["name"] == stopped.name)
    return {"report": json.loads(report)}
