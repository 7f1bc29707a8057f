"""Store the schedules of periodic tasks, and ticks that have not run yet."""

from datetime import UTC, datetime, timedelta

from tests.compat import data
from tests.compat.data import START
from tests.support.waiting import until

END = START + timedelta(minutes=130)
"""The time of the last write, 14:10 in UTC."""
_QUERIES = {
    "schedules": "select * from {}postroom_schedule order by consumer, name",
    "skips": "select at, action, count from {}postroom_audit where action = 'skip'",
}


def utc(hour, minute=0, *, day=1):
    return datetime(2025, 1, day, hour, minute, tzinfo=UTC)


class Shop:
    """Declares the periodic tasks. Each run appends its name and `at`, as text, to `runs`."""

    def __init__(self, database, *, with_retired=False):
        self.runs = []
        self.store = database.store
        self.app = app = database.application()
        self.consumer = app.consumer("tasks", begin=database.begin, broker=None, poll=0.05)

        @app.periodic("1h", missed="all")
        def count_stock(at: datetime):
            self.runs.append(("count_stock", at.isoformat()))

        # Missed at 13:30 and 14:30 in Berlin, of which only the latest runs.
        @app.periodic("30 13,14 * * *", timezone="Europe/Berlin", name="close-day", sensitive=True)
        def close_day(at: datetime):
            self.runs.append(("close-day", at.isoformat()))

        @app.periodic("@daily", missed="skip")
        def back_up():
            self.runs.append(("back_up", None))

        if with_retired:
            app.periodic("15m", name="retired")(lambda: None)
        self.count_stock = count_stock

    async def next_ticks(self):
        return {record.name: record.next_tick for record in await self.store.schedules()}

    async def run_until(self, next_ticks):
        """Run the consumer until each schedule has come this far."""

        async def has_advanced():
            return await self.next_ticks() == next_ticks

        async with data.running(self.consumer):
            await until(has_advanced)


NEXT_TICKS = {
    "back_up": utc(0, day=2),
    "close-day": utc(12, 30, day=2),
    "count_stock": utc(15),
    "retired": None,
}
"""At the end of the recording."""


async def fill(database):
    """Return the schedules, the ticks and the records of skipped ticks."""
    first_ticks = {"close-day": utc(12, 30), "count_stock": utc(13), "retired": utc(12, 15)}
    await Shop(database, with_retired=True).run_until(NEXT_TICKS | first_ticks)

    # A paused consumer puts its ticks, and runs none.
    await database.store.pause("inbox:tasks", actor="Zoë", reason="")
    database.clock.advance(END - START)
    shop = Shop(database)
    await shop.run_until(NEXT_TICKS)
    await database.store.resume("inbox:tasks", actor="Zoë", reason="")
    with database.begin() as connection:
        shop.count_stock.defer(connection, at=utc(14, 5))

    assert not shop.runs
    rows = database.read_rows(_QUERIES)
    for schedule in rows["schedules"]:
        # A release may put the same ticks in more or fewer changes.
        schedule["revision"] = min(schedule["revision"], 2)
    return rows | {"ticks": await data.portable_entries(database.store)}
