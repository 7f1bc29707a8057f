"""When schedules tick, which missed ticks run, and which schedules are refused.

The store has a manual clock, so the program need not wait for the ticks.

docs/guides/periodic.md: "`"latest"`, the default | the latest, unless a newer tick is due | 15:00"
docs/guides/periodic.md: "So after a restart, all ticks that became due in the last minute still
run."
docs/guides/periodic.md: "A new task has no missed ticks"
docs/guides/periodic.md: "Skipped ticks are logged, and recorded in `postroom audit` with the action
`skip`."
docs/reference/tasks.md: "If its hour is skipped, it ticks at the end of that hour; if its hour is
repeated, in the first occurrence."
docs/reference/tasks.md: "`"0 0 13 * FRI"` ticks on every 13th and every Friday."
docs/reference/tasks.md: "So an interval above an hour is refused with any time zone but UTC"
docs/reference/tasks.md: "A triggered run waits for the task's unfinished ticks, and is never
skipped. It also runs while the task is paused."

Expected output:

    no worker from 12:30 to 15:30
      default: 15:00
      all: 13:00 14:00 15:00
      skip: none
    audit: ['skip']
    a worker at 16:00:55
      default: 16:00
      all: 16:00
      skip: 16:00
    a worker at 17:01:05
      default: 17:00
      all: 17:00
      skip: none
    paused and triggered at 17:01, resumed at 19:01: 17:01 20:00
    spring
      fixed: 30.02:30+0100 31.03:00+0200 01.02:30+0200
      24h: 30.00:00+0000 31.00:00+0000 01.00:00+0000
    autumn
      fixed: 27.02:30+0200 28.02:30+0100
      24h: 27.00:00+0000 28.00:00+0000
      starred: 27.02:00+0200 27.02:30+0200 27.02:00+0100 27.02:30+0100
    month
      13th-or-Friday: 08:00 13:00 15:00 22:00 01:00
      last: 28:00
      seconds: 02:15
    */90 * * * * in UTC: SettingsError
    24h in Europe/Berlin: SettingsError
    1h in Europe/Berlin: nothing
    500ms in UTC: SettingsError
    @daily in Mars/Olympus: SettingsError
"""

import asyncio
from collections import defaultdict
from datetime import UTC, datetime, timedelta

from shell import eventually, raised

from postroom import Postroom, Query, Settings
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations
from postroom.stores.sqlite import SqliteStore
from postroom.testing.clock import ManualClock


class Shop:
    def __init__(self, name, start, schedules):
        self.clock = ManualClock(datetime.fromisoformat(start).replace(tzinfo=UTC))
        store = SqliteStore(f"{name}.db", clock=self.clock)
        self.app = Postroom(Settings(broker="memory:"), store=store, observers=[])
        begin = sqlite3_transactions(f"{name}.db")
        options = {"broker": None, "poll": "20ms", "clock": self.clock}
        self.tasks = self.app.consumer("tasks", begin=begin, **options)
        self.ticks = defaultdict(list)
        self.names = list(schedules)
        for task, (schedule, settings) in schedules.items():
            self.app.periodic(schedule, name=task, **settings)(self.recorder(task))

    def recorder(self, task):
        def record(at: datetime):
            self.ticks[task].append(at)

        return record

    async def run_after(self, **time):
        """Let time pass without a worker, and then run one until no tick is due or unfinished."""
        self.clock.advance(timedelta(**time))
        async with self.app.running_consumer(self.tasks):
            await eventually(self.is_idle)

    async def is_idle(self):
        schedules = await self.app.store.schedules()
        not_due = [one for one in schedules if one.next_tick and one.next_tick > self.clock.now()]
        return len(not_due) == len(self.names) and not await self.app.store.find(Query(), limit=1)

    def report(self, form):
        for task in self.names:
            print(
                f"  {task}:", " ".join(f"{at:{form}}" for at in self.ticks.pop(task, [])) or "none"
            )


async def missed():
    schedules = {
        "default": ("1h", {}),
        "all": ("@hourly", {"missed": "all"}),
        "skip": ("0 * * * *", {"missed": "skip"}),
    }
    shop = Shop("missed", "2030-01-07T12:30", schedules)
    async with shop.app as app:
        await app.store.migrate()
        await shop.run_after()
        await shop.run_after(hours=3)
        print("no worker from 12:30 to 15:30")
        shop.report("%H:%M")
        print("audit:", sorted({record.action for record in await Operations(app).audit()}))
        await shop.run_after(minutes=30, seconds=55)
        print("a worker at 16:00:55")
        shop.report("%H:%M")
        await shop.run_after(hours=1, seconds=10)
        print("a worker at 17:01:05")
        shop.report("%H:%M")

        operations = Operations(app)
        await operations.pause(task="all", actor="ada")
        await operations.trigger("all", actor="ada")
        await shop.run_after(hours=2)
        await operations.resume(task="all", actor="ada")
        await shop.run_after(hours=1)
        print(
            "paused and triggered at 17:01, resumed at 19:01:",
            *(f"{at:%H:%M}" for at in shop.ticks["all"]),
        )


async def calendar(title, start, days, form, schedules):
    every = {
        name: (schedule, {"missed": "all", "timezone": zone})
        for name, (schedule, zone) in schedules.items()
    }
    shop = Shop(title, start, every)
    async with shop.app as app:
        await app.store.migrate()
        await shop.run_after()
        await shop.run_after(days=days)
    print(title)
    shop.report(form)


async def main():
    await missed()
    berlin = {"fixed": ("30 2 * * *", "Europe/Berlin"), "24h": ("24h", "UTC")}
    await calendar("spring", "2030-03-29T12:00", 3, "%d.%H:%M%z", berlin)
    autumn = berlin | {"starred": ("*/30 2 27 * *", "Europe/Berlin")}
    await calendar("autumn", "2030-10-26T12:00", 2, "%d.%H:%M%z", autumn)
    month = {
        "13th-or-Friday": ("0 0 13 * FRI", "UTC"),
        "last": ("0 0 L * *", "UTC"),
        "seconds": ("15 0 0 2 * *", "UTC"),
    }
    await calendar("month", "2030-02-01T12:00", 28, "%d:%S", month)

    app = Postroom(Settings(store="memory:"))
    app.consumer("tasks", begin=app.store.begin, broker=None)
    refused = [
        ("*/90 * * * *", "UTC"),
        ("24h", "Europe/Berlin"),
        ("1h", "Europe/Berlin"),
        ("500ms", "UTC"),
        ("@daily", "Mars/Olympus"),
    ]
    for number, (schedule, zone) in enumerate(refused):
        result = raised(declare, app, schedule, name=f"task{number}", timezone=zone)
        print(f"{schedule} in {zone}: {result}")


def declare(app, schedule, **options):
    app.periodic(schedule, **options)(lambda: None)


asyncio.run(main())
