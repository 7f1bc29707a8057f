"""Run relays or consumers until a signal arrives, nothing is left, or the time is up.

With `--once` or `--until-empty`, a relay does not wait for a database that is down at its start.
Messages that are not due are not awaited, nor are the messages behind them. On RabbitMQ, a consumer
in `broker` mode also waits for the retries of other groups.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from postroom._internal.tasks import task_group, wait_at_most
from postroom.cli.counters import EventCounter
from postroom.cli.exit_codes import CommandFailed, Exit, InvalidUsage
from postroom.cli.filters import parse_duration
from postroom.errors import StoreError
from postroom.operations.status.draining import POLL_INTERVAL, Empty

Runner = Callable[[asyncio.Event], Awaitable[None]]


class RunUntil:
    """One stop request and one timeout for any number of runs."""

    def __init__(self, timeout: str | None, *, until_empty: bool) -> None:
        """Take the value of `--timeout`, which counts from the first run."""
        if timeout is not None and not until_empty:
            raise InvalidUsage("--timeout needs --until-empty")
        self.stop = asyncio.Event()
        """Ends every run."""
        self._timeout = timeout
        self._limit = None if timeout is None else parse_duration(timeout, "--timeout")
        self._deadline: float | None = None

    @property
    def is_over(self) -> bool:
        """Whether a stop was requested or the time is up."""
        now = asyncio.get_running_loop().time()
        return self.stop.is_set() or (self._deadline is not None and now >= self._deadline)

    async def run(self, runner: Runner, empty: Empty | None, counter: EventCounter) -> None:
        """Run until `stop` is set or, if `empty` is given, until nothing is left."""
        if empty is None:
            await runner(self.stop)
            return
        if self._deadline is None and self._limit is not None:
            self._deadline = asyncio.get_running_loop().time() + self._limit.total_seconds()
        done, timed_out = asyncio.Event(), False
        async with task_group() as group:
            group.create_task(_run_then_set(runner, done))
            stopping = group.create_task(_run_then_set(lambda _: self.stop.wait(), done))
            try:
                async with asyncio.timeout_at(self._deadline):
                    await _wait_until(empty, done)
            except TimeoutError:
                timed_out = True
            done.set()
            stopping.cancel()
        gave_up = f"gave up after {self._timeout}"
        if timed_out and counter.outage:
            raise CommandFailed(Exit.UNREACHABLE, f"{gave_up}: {counter.outage}")
        if timed_out:
            raise CommandFailed(Exit.PROBLEM, f"{gave_up}: messages are left")


async def _run_then_set(
    runner: Callable[[asyncio.Event], Awaitable[object]], done: asyncio.Event
) -> None:
    """Run, and set `done` afterwards so that an unexpected exit also ends the wait."""
    try:
        await runner(done)
    finally:
        done.set()


async def _wait_until(empty: Empty, done: asyncio.Event) -> None:
    while not done.is_set():
        with suppress(StoreError):  # the relay or consumer reports it and retries
            if await empty():
                return
        await wait_at_most(done.wait(), POLL_INTERVAL)
