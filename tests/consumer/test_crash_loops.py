"""Messages that a process may have died of: found out, and no burden to the others."""

import asyncio
import sqlite3
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from postroom._internal.logs import warn_once
from postroom.connections import run
from postroom.consumer.attempts import turns
from postroom.consumer.attempts.admission import Admission
from postroom.consumer.attempts.crash_loops import CrashLoopGuard
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.handlers import Handlers
from postroom.consumer.result import AttemptOutcome, Failed, Result
from postroom.message import Message
from postroom.store.statement import Statement
from postroom.stores.sqlite import SqliteStore
from tests.support.waiting import until

Work = Callable[[], Awaitable[AttemptOutcome]]


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """The next one begins as soon as the first has not ended at once."""
    monkeypatch.setattr(turns, "_MAX_HOLD", 0.02)


@pytest.fixture
async def life(tmp_path: Path) -> Any:
    """Return a function that begins the life of another process."""
    store = SqliteStore(tmp_path / "billing.db")
    await store.open()
    await store.migrate()
    await store.close()

    async def write(statement: Statement) -> int:
        with closing(sqlite3.connect(tmp_path / "billing.db")) as connection, connection:
            connection.execute("begin")
            return run(connection, statement)

    def begin(lease=0) -> CrashLoopGuard:
        declared = SimpleNamespace(name="billing", store=store, starts=3, handlers=Handlers())
        declared.lease, declared.concurrency = timedelta(seconds=lease), 8
        database = SimpleNamespace(write=write, stopping=False)
        return CrashLoopGuard(cast("Any", declared), cast("Any", database))

    return begin


async def attempt_with(guard, name, work, *, is_recovered=True):
    """Take the steps of `Attempts.run` that concern the guard."""
    attempt = Attempt(
        Message(id=name, type="t", payload=b""), None, 1, Admission(lambda: True), is_recovered
    )
    try:
        outcome = await guard.take_turn(attempt) or await work()
        await guard.reset(attempt, outcome)
        return outcome
    finally:
        guard.end_turn(attempt)


async def done() -> AttemptOutcome:
    """End at once."""
    return Result.DONE


async def test_one_that_hangs_stops_no_other(life: Callable[[], CrashLoopGuard]) -> None:
    starts, end = life(), asyncio.Event()

    async def hang() -> AttemptOutcome:
        await end.wait()
        return Result.DONE

    hanging = asyncio.ensure_future(attempt_with(starts, "hangs", hang))
    async with asyncio.timeout(10):
        others = [await attempt_with(starts, str(n), done) for n in range(20)]

    assert others == [Result.DONE] * 20
    assert not hanging.done()
    end.set()
    assert await hanging is Result.DONE


async def test_who_takes_long_is_not_given_up_for_a_killer_beside_it(
    life: Callable[[], CrashLoopGuard],
) -> None:
    """It begins first in every life, and ends once two more messages had their turn."""
    kills = 0
    ends: dict[str, AttemptOutcome] = {}

    while len(ends) < 2:
        starts, dead = life(), asyncio.Event()

        async def take_long(starts: CrashLoopGuard = starts) -> AttemptOutcome:
            await asyncio.sleep(0)  # the killer comes
            for name in ("behind", "after that"):
                await attempt_with(starts, name, done)
            return Result.DONE

        async def kill(dead: asyncio.Event = dead) -> AttemptOutcome:
            dead.set()
            return await asyncio.Future()

        work: dict[str, Work] = {"long": take_long, "killer": kill}
        ends |= await _lived(starts, {one: work[one] for one in work if one not in ends}, dead)
        kills += dead.is_set()

    assert kills == 3
    assert ends["long"] is Result.DONE
    assert isinstance(ends["killer"], Failed)


async def test_no_first_delivery_runs_beside_a_message_that_a_crash_ended(life, monkeypatch):
    monkeypatch.setattr(turns, "_MAX_HOLD", 3600)
    await attempt_with(life(), "crashed", done)  # leaves its count
    guard, log = life(), []

    def work(name):
        async def handle():
            log.append(name)
            await asyncio.sleep(0.01)
            log.append(name)
            return Result.DONE

        return handle

    await asyncio.gather(
        attempt_with(guard, "before", work("before"), is_recovered=False),
        attempt_with(guard, "crashed", work("crashed")),
        attempt_with(guard, "after", work("after"), is_recovered=False),
    )

    assert log == ["before", "before", "crashed", "crashed", "after", "after"]


async def _lived(
    starts: CrashLoopGuard, work: Mapping[str, Work], dead: asyncio.Event
) -> dict[str, AttemptOutcome]:
    """Try all of them in this order until the process is dead; return what has ended before."""
    tasks = {
        name: asyncio.ensure_future(attempt_with(starts, name, one)) for name, one in work.items()
    }
    death = asyncio.ensure_future(dead.wait())
    everything = asyncio.gather(*tasks.values())
    async with asyncio.timeout(10):
        await asyncio.wait((death, everything), return_when=asyncio.FIRST_COMPLETED)
    ended = {name: task.result() for name, task in tasks.items() if task.done()}
    for one in (death, everything):
        one.cancel()
    await asyncio.gather(death, everything, return_exceptions=True)
    return ended


async def test_a_redelivered_duplicate_of_a_success_runs_beside_other_messages(life):
    guard = life()
    taken = []

    async def note_turn():
        taken.extend(guard._counted.values())
        return Result.DUPLICATE

    await attempt_with(guard, "a", done)
    await attempt_with(guard, "a", note_turn)

    assert taken == [turns.Turn.SHARED]


async def test_workers_that_are_killed_young_use_up_no_start(life):
    starts = []

    async def run_until_killed():
        starts.append(1)
        await asyncio.Future()

    for number in range(1, 7):
        guard = life(lease=3600)
        attempt = asyncio.ensure_future(attempt_with(guard, "long", run_until_killed))
        await until(lambda number=number: len(starts) >= min(number, 2))
        if number > 2:
            assert await attempt_with(guard, f"other {number}", done) is Result.DONE
        attempt.cancel()
        await asyncio.wait([attempt])
        assert attempt.cancelled()

    assert len(starts) == 2
    assert await attempt_with(life(), "long", done) is Result.DONE


async def test_a_suspect_that_holds_up_keyless_messages_logs_why(life, caplog):
    for _ in range(2):
        async with asyncio.TaskGroup() as group:
            started = asyncio.Event()

            async def run_until_killed(started=started):
                started.set()
                await asyncio.Future()

            attempt = group.create_task(attempt_with(life(), "long", run_until_killed))
            await started.wait()
            attempt.cancel()
    guard = life(lease=3600)
    guard._orders_keyless = True
    warn_once.cache_clear()

    attempt = asyncio.ensure_future(attempt_with(guard, "long", done))
    await until(lambda: "has run for two leases" in caplog.text)
    guard._stable_at = 0

    assert await attempt is Result.DONE
