"""Kill three processes at random while their periodic tasks cross both changes of daylight saving.

The expected ticks come from arithmetic in UTC and from written-out times, not from Postroom.
"""

import asyncio
import json
import random
import sys
from collections import Counter
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import count
from unittest.mock import patch

from postroom import Postroom, Route, Settings
from postroom.consumer import Consumer
from postroom.relay import RelayOptions
from postroom.store import Query, inbox_route
from tests.sweep.application import LEDGER, Effect
from tests.sweep.backends import Memory
from tests.sweep.database import FaultyDatabase, intercepting
from tests.sweep.faults import PlannedInjector, process
from tests.sweep.loop import LoopClock, virtual_time
from tests.sweep.run import run_repeatably

_LENGTH = timedelta(hours=36)
_LEASE = timedelta(minutes=15)
_SCHEDULES = {
    "five-minutes": "*/5 * * * *",
    "hourly": "0 * * * *",
    "interval": "40m",
    "nightly": "30 2 * * *",
}
_MINUTES = {"five-minutes": 5, "hourly": 60, "interval": 40}
_NIGHTLY_TICKS = {
    # 02:30 does not exist on 31 March, so that tick comes when the clocks change.
    "2030-03-30T00:01Z": ("2030-03-30T02:30+01:00", "2030-03-31T03:00+02:00"),
    # 02:30 comes twice on 27 October, and only the first counts.
    "2030-10-26T23:01Z": ("2030-10-27T02:30+02:00", "2030-10-28T02:30+01:00"),
}
"""By the start of a run."""
_CALLS = ("store.advance_schedule", "store.schedules", "sql.mark", "commit", "store.settle")


def _expected_ticks(start, nightly):
    minutes = [start + timedelta(minutes=n) for n in range(_LENGTH // timedelta(minutes=1))]
    ticks = {
        name: [minute for minute in minutes if minute.timestamp() % (60 * step) == 0]
        for name, step in _MINUTES.items()
    }
    return ticks | {"nightly": list(map(datetime.fromisoformat, nightly))}


class _Deployment:
    def __init__(self, start):
        self.clock = LoopClock(start)
        self._injector = PlannedInjector(self.clock, lambda *_: None, self._kill_caller)
        backend = Memory()
        self.database = FaultyDatabase(
            backend, backend.open(self.clock), self._injector, is_async=True
        )
        self.kills = 0
        self._ended = {}
        """An event for each running process, by its name."""

    async def run(self):
        """Return the ticks that took effect, by task and in commit order."""
        supervisors = [asyncio.create_task(self._supervise(number)) for number in range(3)]
        try:
            await self._kill_at_random()
            await asyncio.sleep(4 * _LEASE.total_seconds())
            assert not any(supervisor.done() for supervisor in supervisors), supervisors
            rows = await self.database.store().find(Query(route=inbox_route(LEDGER)), limit=9999)
        finally:
            self._injector.closed = True
            await asyncio.get_running_loop().cancel_other_tasks()
        effects = {name: [] for name in _SCHEDULES}
        for row in rows:
            name, at = json.loads(row.message.payload).values()
            effects[name].append(datetime.fromisoformat(at).astimezone(UTC))
        return effects

    async def _kill_at_random(self):
        """Kill at any time, or just before or after a call that the next ticks make."""
        while self.clock.elapsed() < _LENGTH.total_seconds():
            await asyncio.sleep(random.uniform(0, 1800))
            if random.random() < 0.7:
                when = random.choice(("once", "after"))
                self._injector.plan(random.choice(_CALLS), "kill", when, 300)
            else:
                for name in random.sample(list(self._ended), random.randint(0, len(self._ended))):
                    await self._kill(name)

    async def _kill_caller(self, _fault):
        await self._kill(process.get())
        await asyncio.Future()

    async def _kill(self, name):
        if ended := self._ended.pop(name, None):
            self.kills += 1
            asyncio.get_running_loop().suspend(name)
            ended.set()
            await self.database.disconnect(name)

    async def _supervise(self, number):
        for generation in count():
            name = f"p{number}.{generation}"
            ended = self._ended[name] = asyncio.Event()
            serving = asyncio.create_task(self._serve(name))
            serving.add_done_callback(lambda _, ended=ended: ended.set())
            await ended.wait()
            assert not serving.done(), serving
            await asyncio.sleep(random.choice((1, 60, 900)))

    async def _serve(self, name):
        process.set(name)
        store = self.database.store()
        settings = Settings(store="memory:", routes=(Route(consumers=(LEDGER,)),))
        app = Postroom(settings, store=store, observers=())
        consumer = Consumer(
            "tasks",
            broker=None,
            begin=self.database.begin,
            store=store,
            routes=app.routes,
            lease=_LEASE,
            poll=_LEASE / 3,
            starts=99,
            clock=self.clock,
        )

        async def tick(context, at):
            await context.put(Effect(context.message.key, at.isoformat()))

        for task, when in _SCHEDULES.items():
            options = {"name": task, "consumer": consumer, "missed": "all"}
            app.periodic(when, timezone="Europe/Berlin", **options)(tick)
        await consumer.run(None, asyncio.Event())


def main():
    seed = int(sys.argv[1]) if sys.argv[1:] else random.SystemRandom().randrange(10**9)
    rarely_sharing = partial(RelayOptions, share=_LEASE / 3)
    totals = Counter()
    for start_text, nightly in _NIGHTLY_TICKS.items():
        start = datetime.fromisoformat(start_text)
        deployment = _Deployment(start)
        with (
            Memory().with_lanes(3),
            # Idle processes would otherwise take a step every few seconds.
            patch("postroom.consumer.scheduler._LONGEST_WAIT", _LEASE),
            patch("postroom.consumer.stored.messages.RelayOptions", rarely_sharing),
            intercepting(deployment.database),
            virtual_time(deployment.clock, seed) as runner,
        ):
            effects = runner.run(deployment.run())
        for name, expected in _expected_ticks(start, nightly).items():
            actual = [tick for tick in effects[name] if tick < start + _LENGTH]
            difference = sorted(map(str, set(actual) ^ set(expected)))
            assert actual == expected, f"seed {seed}, {name}: {difference or 'order or repeats'}"
            totals["ticks"] += len(actual)
        totals["kills"] += deployment.kills
    print(f"{totals['ticks']} ticks, {totals['kills']} kills")


if __name__ == "__main__":
    run_repeatably(main)
