"""Two workers put each tick once and run the ticks in order; a paused task has none.

docs/explain/guarantees.md: "Each tick of a periodic task is put once, however many processes run or
are killed, and runs unless its task is paused or its policy for missed ticks skips it. The audit
log records pauses and skipped ticks."
docs/guides/periodic.md: "The ticks of a task run one at a time and in order."
docs/guides/periodic.md: "`timezone` is an IANA name, and is `"UTC"` by default"

Expected output:

    seconds after the first tick: [0.0, 1.0, 2.0]
    on whole seconds in UTC: True
    ticks of the paused task after its pause: []
    audit: pause by ada
"""

import asyncio
from datetime import UTC, datetime, timedelta

from shell import eventually

from postroom import Postroom, Settings
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations

ticks, paused_ticks = [], []


def new_worker():
    app = Postroom(Settings(store="sqlite:///shop.db"))
    app.consumer("tasks", begin=sqlite3_transactions("shop.db"), broker=None)

    @app.periodic("1s", missed="all")
    def count_stock(at: datetime):
        ticks.append(at)

    @app.periodic("1s")
    def close_day(at: datetime):
        paused_ticks.append(at)

    return app


async def main():
    async with new_worker() as first, new_worker() as second:
        await first.store.migrate()
        operations = Operations(first)
        async with (
            first.running_consumer(*first.consumers),
            second.running_consumer(*second.consumers),
        ):
            await eventually(lambda: ticks and paused_ticks)
            await operations.pause(task="close_day", actor="ada")
            paused_at = datetime.now(UTC) + timedelta(seconds=1)
            await eventually(lambda: len([at for at in ticks if at > paused_at]) >= 2)
        records = await operations.audit()
    print("seconds after the first tick:", [(at - ticks[0]).total_seconds() for at in ticks[:3]])
    forms = {(at.microsecond, at.utcoffset()) for at in ticks}
    print("on whole seconds in UTC:", forms == {(0, timedelta(0))})
    print(
        "ticks of the paused task after its pause:", [at for at in paused_ticks if at > paused_at]
    )
    print("audit:", *(f"pause by {record.actor}" for record in records if record.action == "pause"))


asyncio.run(main())
