"""Tell from the workers' records which types a consumer has had a handler for, and when."""

from collections.abc import Iterable
from dataclasses import replace
from datetime import timedelta

from postroom.store.workers import TypeHistory, Worker

INBOX_PRECISION = timedelta(seconds=1)
"""How far the time of an inbox row may be from that of its transaction."""


def type_histories(
    workers: Iterable[Worker], earlier: Iterable[TypeHistory] = ()
) -> dict[str, TypeHistory]:
    """Return the history of each type, from one consumer's workers and what they have inherited."""
    workers = sorted(workers, key=lambda worker: worker.started_at)
    inherited = [*earlier, *(history for worker in workers for history in worker.history)]
    histories: dict[str, TypeHistory] = {}
    for history in sorted(inherited, key=lambda history: history.last_at):
        histories[history.type] = _joined(histories.get(history.type), history)
    for worker in workers:
        # A worker that was killed may have handled messages after its last heartbeat.
        silence = timedelta(seconds=0 if worker.state == "stopped" else worker.valid_seconds)
        for stats in worker.handlers:
            history = TypeHistory(
                type=stats.type,
                handler=stats.handler,
                first_at=worker.started_at,
                last_at=worker.seen_at,
                ids_until_at=worker.seen_at + silence + INBOX_PRECISION,
                last_success_at=stats.last_success_at,
            )
            histories[stats.type] = _joined(histories.get(stats.type), history)
        for name in histories.keys() - {stats.type for stats in worker.handlers}:
            histories[name] = replace(histories[name], is_given_up=True)
    return histories


def _joined(earlier: TypeHistory | None, later: TypeHistory) -> TypeHistory:
    if earlier is None:
        return later
    successes = filter(None, (earlier.last_success_at, later.last_success_at))
    return replace(
        later,
        first_at=later.first_at if earlier.is_given_up else min(earlier.first_at, later.first_at),
        last_at=max(earlier.last_at, later.last_at),
        ids_until_at=max(earlier.ids_until_at, later.ids_until_at),
        last_success_at=max(successes, default=None),
    )
