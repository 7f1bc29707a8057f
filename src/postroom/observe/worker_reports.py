"""Tell from the heartbeats whether a consumer is paused, or has a handler that does not finish."""

from collections.abc import Iterable
from datetime import datetime
from typing import NamedTuple

from postroom.store import Store
from postroom.store.workers import Worker

WATCH = 6.0
"""Seconds for which a backlog must not move to be stalled; a slow handler is reported in five."""


class Stall(NamedTuple):
    """What holds a consumer up; both fields are empty if nothing does."""

    pause_reason: str = ""
    handling_since: datetime | None = None
    """When its slowest long attempt began."""


def stall_of(consumer: str, workers: Iterable[Worker]) -> Stall:
    """Return the worst that a live worker of the consumer reports."""
    alive = [worker for worker in workers if worker.consumer == consumer and worker.is_alive]
    return Stall(
        max((worker.pause_reason for worker in alive), default=""),
        min((attempt.started_at for worker in alive for attempt in worker.running), default=None),
    )


async def read_stalls(store: Store, consumers: Iterable[str]) -> dict[str, Stall]:
    """Return what holds up each of these consumers."""
    workers = await store.workers()
    return {name: stall_of(name, workers) for name in consumers}
