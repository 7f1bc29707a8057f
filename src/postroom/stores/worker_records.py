"""Convert a worker's heartbeat to the JSON that every store keeps, and back. Pure functions.

Times are stored as seconds before the heartbeat, so a worker's clock need not match the store's.
Unknown members are ignored, so that a later release can add some.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import fields, replace
from datetime import datetime, timedelta
from typing import Any

from postroom.store.workers import (
    FinishedAttempt,
    HandlerStats,
    PausingMessage,
    RuleStats,
    RunningAttempt,
    SkipCount,
    Worker,
)

_LISTS: Mapping[str, type] = {
    "handlers": HandlerStats,
    "running": RunningAttempt,
    "finished": FinishedAttempt,
    "skipped": SkipCount,
    "rules": RuleStats,
    "pausing": PausingMessage,
}
_FIELDS: Mapping[type, list[str]] = {
    kind: [field.name for field in fields(kind)] for kind in (Worker, *_LISTS.values())
}


def encode(worker: Worker) -> str:
    """Return the worker as JSON in ASCII."""

    def convert(value: Any) -> object:
        if isinstance(value, datetime):
            return round((worker.seen_at - value).total_seconds(), 3)
        return {name: getattr(value, name) for name in _FIELDS[type(value)]}

    return json.dumps(worker, default=convert, separators=(",", ":"))


def decode_all(records: Iterable[tuple[str, datetime]], now: datetime) -> list[Worker]:
    """Return the workers of these texts and times; of two with one name, the second counts."""
    workers: dict[str, Worker] = {}
    for text, seen_at in records:
        try:
            worker = _build(Worker, json.loads(text), seen_at)
            is_overdue = abs((now - seen_at).total_seconds()) > worker.valid_seconds
        except ValueError, TypeError, AttributeError, OverflowError:
            continue  # another program wrote it; the next heartbeat replaces it
        if worker.is_alive and is_overdue:
            worker = replace(worker, state="lost")
        workers[worker.name] = worker
    return sorted(workers.values(), key=lambda worker: (worker.consumer, worker.name))


def lost_with_key(workers: Iterable[Worker], key: str) -> list[str]:
    """Return the workers whose last heartbeat still names the key, for `erase` to delete."""
    return [
        worker.name
        for worker in workers
        if not worker.is_alive
        if any(attempt.key == key for attempt in worker.running)
        or any(message.key == key for message in worker.pausing)
    ]


def _build[T](kind: type[T], members: Mapping[str, Any], seen_at: datetime) -> T:
    values: dict[str, Any] = {}
    for name in members.keys() & _FIELDS[kind]:
        value = members[name]
        if name in _LISTS:
            value = tuple(_build(_LISTS[name], item, seen_at) for item in value)
        elif isinstance(value, list):
            value = tuple(value)
        elif (name.endswith("_at") or name == "since") and value is not None:
            value = seen_at - timedelta(seconds=value)
        values[name] = value
    return kind(**values)
