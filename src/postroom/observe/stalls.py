"""Tell other processes that a consumer is paused, or that its handler does not finish.

A heartbeat has no room for a reason, and the mode `broker` has none. So the reports are rows of the
failure history, under a reserved id for each consumer. A consumer that works writes none.
"""

import asyncio
import json
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from secrets import token_hex
from typing import NamedTuple

from postroom.errors import StoreError
from postroom.store import Failure, FailureLog, Store, Writer, inbox_route

_TICK = 1.0
_RENEWAL, _LIFETIME = 5.0, 15.0
"""Seconds after which a report is repeated, and after which that of a killed process is ignored."""
_STOP_TIMEOUT = 1.0
_MAX_REASON = 500
_DATED = datetime(2000, 1, 1, tzinfo=UTC)
"""Keeps the rows out of the counts of recent failures."""


class Stall(NamedTuple):
    """What holds a consumer up; both fields are empty if nothing does."""

    pause_reason: str = ""
    handler_seconds: float = 0
    """For how long its slowest handler has been running."""


async def report_stalls(store: Writer, consumer: str, current: Callable[[], Stall]) -> None:
    """Record the consumer's stalls until cancelled; one that lasts under a tick is left out."""
    if not (isinstance(store, Store) and isinstance(store, FailureLog)):
        return
    process, previous = token_hex(4), Stall()
    written_at: float | None = None

    async def write(stall: Stall) -> None:
        with suppress(Exception):  # no error may reach the consumer
            now = (await store.now()).timestamp()
            report = [process, now, stall.pause_reason[:_MAX_REASON], stall.handler_seconds]
            row = Failure(
                message_id=_report_id(consumer),
                route=inbox_route(consumer),
                at=_DATED,
                outcome="retry",
                error=json.dumps(report),
            )
            await store.record_failures([row])

    try:
        while True:
            await asyncio.sleep(_TICK)
            stall = current()
            if store.name == "sqlite":  # a running handler holds the only write lock
                stall = Stall(stall.pause_reason)
            is_due = written_at is None or time.monotonic() - written_at >= _RENEWAL
            if any(stall) and any(previous) and is_due:
                written_at = time.monotonic()
                await write(stall)
            elif not any(stall) and written_at is not None:
                await write(stall)
                written_at = None
            previous = stall
    finally:
        if written_at is not None:
            with suppress(TimeoutError):
                await asyncio.wait_for(write(Stall()), _STOP_TIMEOUT)


async def read_stall(store: Store, consumer: str) -> Stall:
    """Return the worst of what the consumer's processes report now."""
    stalls = {"": Stall()}
    # The history is optional, and so is the right to read it.
    with suppress(StoreError, ValueError, TypeError):
        rows = await store.failures(_report_id(consumer)) if isinstance(store, FailureLog) else ()
        now = (await store.now()).timestamp() if rows else 0
        for row in rows:
            process, at, reason, seconds = json.loads(row.error)
            if abs(now - at) < _LIFETIME:
                stalls[process] = Stall(str(reason), float(seconds))
    reasons, durations = zip(*stalls.values(), strict=True)
    return Stall(max(reasons), max(durations))


def _report_id(consumer: str) -> str:
    return f"postroom:stall:{consumer}"
