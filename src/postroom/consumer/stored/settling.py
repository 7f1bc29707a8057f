"""Collect the outcomes of stored messages, and write them to the store together.

A success is settled a little later; after a crash in between, its inbox row makes it a duplicate.
"""

import asyncio
import math
import time

from postroom import events
from postroom.consumer.stored.attempts import HANDLED
from postroom.consumer.stored.read_ahead import ReadAhead, Row
from postroom.consumer.transactions.server_fence import ServerFence
from postroom.outcome import Outcome, Sent, Settled
from postroom.relay.route_worker import RouteWorker, may_settle_again

SETTLE_DELAY = 0.25
"""Seconds for which successes are collected while other handlers run."""
_MAX_LAG = 1.0


class Settler:
    """Decides when the finished rows are settled, and settles them."""

    def __init__(self, worker: RouteWorker, ahead: ReadAhead, fence: ServerFence) -> None:
        self._worker = worker
        self._ahead = ahead
        self._fence = fence
        self._due_at = math.inf
        self._overdue_at = math.inf
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_due(self) -> bool:
        """Whether the next round must settle."""
        return time.monotonic() >= self._due_at

    @property
    def is_overdue(self) -> bool:
        """Whether handlers must wait for the settle; on SQLite, it needs their write lock."""
        return time.monotonic() >= self._overdue_at

    def request_now(self) -> None:
        """Settle in the next round, and start that round."""
        self._due_at = min(self._due_at, time.monotonic())
        self._overdue_at = min(self._overdue_at, self._due_at + _MAX_LAG)
        self._worker.wakeup.set()

    def request_soon(self) -> None:
        """Settle after more successes have had time to arrive."""
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(SETTLE_DELAY, self.request_now)

    async def settle(self) -> int:
        """Settle all finished rows, and return how many; after an error it stays due."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._due_at = math.inf
        self._drop_rows_of_lost_lanes()
        finished = self._ahead.finished.copy()  # handlers add to it during the write
        if finished:
            await self._write(finished)
        self._overdue_at = self._due_at + _MAX_LAG
        return len(finished)

    def _drop_rows_of_lost_lanes(self) -> None:
        """Another owner may have settled them, and an operator may have replayed them since."""
        worker = self._worker
        lost = [row for row in self._ahead.finished if not worker.leases.is_current(row.lane)]
        if lost:
            self._ahead.remove(lost)
            entries = tuple(row.entry for row in lost)
            worker.observers.emit(events.SettleRefused(route=worker.route.name, entries=entries))

    async def _write(self, finished: dict[Row, Outcome]) -> None:
        worker = self._worker
        lanes = {row.lane.number: row.lane for row in finished}.values()
        settled = [
            self._fence.handled(row.entry) if outcome is HANDLED else Settled(row.entry, outcome)
            for row, outcome in finished.items()
        ]
        try:
            done = await worker.settle(sorted(lanes), settled, keep=worker.options.keep_sent)
        except BaseException:
            self._ahead.remove(row for row in finished if not may_settle_again(finished[row]))
            self.request_now()
            raise
        self._ahead.remove(finished)
        for row, outcome in finished.items():
            if not isinstance(outcome, Sent) and row.entry.seq in done:
                worker.report_failure(row.entry, outcome)
