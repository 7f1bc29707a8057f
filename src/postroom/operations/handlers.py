"""Sum up each task or message type: its backlog, and what the workers have counted."""

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from postroom.errors import StoreError
from postroom.operations.sources import Database, Sources
from postroom.operations.status.model import UNSENT
from postroom.store import Query, inbox_route
from postroom.store.workers import HandlerStats, Worker

MAX_COUNTED = 5000
"""How many rows of each state are read for a consumer's backlog."""
_MIN_WINDOW = 1.0


@dataclass(frozen=True, slots=True, kw_only=True)
class HandlerSummary:
    """One task or message type; the counts cover the last five to ten minutes of live workers."""

    consumer: str
    type: str
    handler: str | None
    """None if no recorded worker handles the type."""
    backlog: int
    """Its stored messages that are ready, running, waiting or held."""
    is_backlog_complete: bool
    succeeded: int
    failed: int
    per_minute: float
    mean_seconds: float | None
    max_seconds: float | None
    last_success_at: datetime | None
    last_failure_at: datetime | None
    last_error: str
    """From the failure history, or else the class of the exception."""
    last_failed_id: str | None


async def handler_summaries(
    sources: Sources, workers: Sequence[tuple[Database, Worker]]
) -> list[HandlerSummary]:
    """Return the summaries by consumer and type."""
    homes = {worker.consumer: database for database, worker in workers} | sources.homes
    summaries = []
    for consumer, database in sorted(homes.items()):
        own = [worker for _, worker in workers if worker.consumer == consumer]
        if not database.down:
            with sources.tolerating(database):
                summaries += await _of_consumer(sources, database, consumer, own)
    return summaries


async def _of_consumer(
    sources: Sources, database: Database, consumer: str, workers: Sequence[Worker]
) -> list[HandlerSummary]:
    backlog, is_complete = await _backlog(database, inbox_route(consumer))
    by_type: dict[str, list[tuple[Worker, HandlerStats]]] = defaultdict(list)
    for worker in workers:
        for stats in worker.handlers:
            by_type[stats.type].append((worker, stats))
    summaries = []
    for kind in sorted({*by_type, *backlog}):
        recorded = [stats for _, stats in by_type[kind]]
        recent = [(worker, stats) for worker, stats in by_type[kind] if _is_recent(worker, workers)]
        succeeded = sum(stats.succeeded for _, stats in recent)
        failed = sum(stats.failed for _, stats in recent)
        seconds = sum(stats.total_seconds for _, stats in recent)
        count = succeeded + failed
        failing = [(stats.last_failure_at, stats) for stats in recorded if stats.last_failure_at]
        failed_at, failure = max(failing, key=lambda pair: pair[0], default=(None, None))
        successes = [stats.last_success_at for stats in recorded if stats.last_success_at]
        summary = HandlerSummary(
            consumer=consumer,
            type=kind,
            handler=recorded[0].handler if recorded else None,
            backlog=backlog[kind],
            is_backlog_complete=is_complete,
            succeeded=succeeded,
            failed=failed,
            per_minute=sum(
                _per_minute(worker, stats) for worker, stats in recent if worker.is_alive
            ),
            mean_seconds=seconds / count if count else None,
            max_seconds=max(stats.max_seconds for _, stats in recent) if count else None,
            last_success_at=max(successes, default=None),
            last_failure_at=failed_at,
            last_error=await _error(sources, database, consumer, failure) if failure else "",
            last_failed_id=failure.last_failed_id if failure else None,
        )
        summaries.append(summary)
    return summaries


def _is_recent(worker: Worker, workers: Sequence[Worker]) -> bool:
    """One that was just replaced counts too, or the failures that ended it would not be seen."""
    live = (other for other in workers if other.is_alive)
    return any(other.seen_at - worker.seen_at < timedelta(minutes=5) for other in live)


def _per_minute(worker: Worker, stats: HandlerStats) -> float:
    window = max((worker.seen_at - stats.since).total_seconds(), _MIN_WINDOW)
    return 60 * (stats.succeeded + stats.failed) / window


async def _backlog(database: Database, route: str) -> tuple[Counter[str], bool]:
    """Count the unfinished rows by type; return also whether that is all of them."""
    counts = Counter[str]()
    is_complete = True
    for state in UNSENT:
        query = Query(states=(state,), route=route)
        types = await database.store.types(query, limit=MAX_COUNTED)
        counts.update(types)
        is_complete &= len(types) < MAX_COUNTED
    return counts, is_complete


async def _error(sources: Sources, database: Database, consumer: str, stats: HandlerStats) -> str:
    if stats.last_failed_id is None:
        return stats.last_error
    try:
        failures = await database.store.failures(stats.last_failed_id)
    except StoreError as error:
        message = f"the failed attempts in {database.title} could not be read: {error.reason}"
        sources.warn("not_readable", message)
        return stats.last_error
    errors = [failure.error for failure in failures if failure.route == inbox_route(consumer)]
    return errors[-1] if errors else stats.last_error
