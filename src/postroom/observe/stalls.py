"""Tell other processes that a consumer is paused, or that its handler does not finish.

The reports are reserved rows of the failure table, because a consumer in the mode `broker` has no
row in the relay table. A consumer that works writes none.

On SQLite a running handler holds the only write lock, so the reports are files in a directory
beside the database, which exists only while there is one.
"""

import asyncio
import json
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from secrets import token_hex
from typing import NamedTuple

from postroom._internal.clock import aligned
from postroom.errors import StoreError
from postroom.store import Store
from postroom.store.reserved_rows import StallReport, stalls_id

WATCH = 6.0
"""Seconds for which a backlog must not move to be stalled; a slow handler is reported in five."""
_TICK = 1.0
_RENEWAL, _LIFETIME = 5.0, 15.0
"""Seconds after which a report is repeated, and after which that of a killed process is ignored."""
_STOP_TIMEOUT = 1.0
_MAX_REASON = 500


class Stall(NamedTuple):
    """What holds a consumer up; both fields are empty if nothing does."""

    pause_reason: str = ""
    handler_seconds: float = 0
    """For how long its slowest handler has been running."""


async def report_stalls(store: Store, consumer: str, current: Callable[[], Stall]) -> None:
    """Record the consumer's stalls until cancelled; one that lasts under a tick is left out."""
    process, previous = token_hex(4), Stall()
    written_at: float | None = None

    async def write(stall: Stall) -> None:
        with suppress(Exception):  # no error may reach the consumer
            if (database := store.path) is not None:
                await asyncio.to_thread(_write_file, database, process, consumer, stall)
                return
            now = (await store.now()).timestamp()
            reason = stall.pause_reason[:_MAX_REASON]
            report = StallReport(process, now, reason, stall.handler_seconds)
            await store.record_failures([report.as_failure(consumer)])

    try:
        while True:
            await asyncio.sleep(aligned(_TICK))
            stall = current()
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


async def read_stalls(store: Store, consumers: Iterable[str]) -> dict[str, Stall]:
    """Return the worst current report of each of these consumers, and of any other it finds."""
    stalls = dict.fromkeys(consumers, Stall())
    if (database := store.path) is not None:
        reports = await asyncio.to_thread(_read_files, database)
    else:
        reports = [(name, stall) for name in stalls for stall in await _read_rows(store, name)]
    for name, (reason, seconds) in reports:
        worst = stalls.get(name, Stall())
        stalls[name] = Stall(max(worst.pause_reason, reason), max(worst.handler_seconds, seconds))
    return stalls


async def _read_rows(store: Store, consumer: str) -> Iterable[Stall]:
    stalls = {}
    # The history is optional, and so is the right to read it.
    with suppress(StoreError, ValueError, TypeError):
        rows = await store.failures(stalls_id(consumer))
        now = (await store.now()).timestamp() if rows else 0
        for report in map(StallReport.of, rows):
            if abs(now - report.timestamp) < _LIFETIME:
                stalls[report.process] = Stall(report.pause_reason, report.handler_seconds)
    return stalls.values()


def _directory(database: Path) -> Path:
    return Path(f"{database.resolve()}-stalls")


def _is_current(report: Path) -> bool:
    return abs(time.time() - report.stat().st_mtime) < _LIFETIME


def _write_file(database: Path, process: str, consumer: str, stall: Stall) -> None:
    """Replace this process's report; without a stall, delete it and those that have expired."""
    directory = _directory(database)
    report, draft = directory / f"{process}.json", directory / f"{process}.tmp"
    if any(stall):
        directory.mkdir(exist_ok=True)
        draft.touch(database.stat().st_mode & 0o666)  # a reason is as private as the database
        reason = stall.pause_reason[:_MAX_REASON]
        draft.write_text(json.dumps([consumer, reason, stall.handler_seconds]))
        draft.replace(report)
        return
    report.unlink(missing_ok=True)
    for other in directory.glob("*.json"):
        if not _is_current(other):
            other.unlink()
    with suppress(OSError):  # another process has a report
        directory.rmdir()


def _read_files(database: Path) -> list[tuple[str, Stall]]:
    reports = []
    with suppress(OSError):  # the directory may be deleted at any time
        for report in _directory(database).glob("*.json"):
            with suppress(OSError, ValueError, TypeError):
                consumer, reason, seconds = json.loads(report.read_text())
                if _is_current(report):
                    reports.append((str(consumer), Stall(str(reason), float(seconds))))
    return reports
