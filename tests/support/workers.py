"""Record the heartbeats that a worker would send."""

from datetime import timedelta

from postroom.connections import run
from postroom.store import Kept, inbox_route
from postroom.store.workers import FinishedAttempt, RunningAttempt, Worker, fingerprint

ROUTE = inbox_route("tasks")


async def store_messages(store, messages):
    """Put the messages into the inbox of `tasks`, on a memory store."""
    with store.begin() as transaction:
        run(transaction, store.keep([Kept("tasks", message) for message in messages]))
    return messages


def attempt_at(now, message, **fields):
    """Return an attempt that has just become long enough to be listed."""
    defaults = {"handler": "export", "attempt": 1, "started_at": now - timedelta(seconds=3)}
    return RunningAttempt(
        message_id=message.id, type=message.type, key=message.key, **defaults | fields
    )


def finished(attempt, outcome, at):
    return FinishedAttempt(
        fingerprint=fingerprint(attempt.message_id),
        type=attempt.type,
        handler=attempt.handler,
        outcome=outcome,
        finished_at=at,
        seconds=3,
    )


async def record(store, *attempts, **fields):
    """Record a heartbeat that is valid for a minute."""
    now = await store.now()
    defaults = {"name": "w", "consumer": "tasks", "state": "running", "concurrency": 8}
    defaults["started_at"] = now
    worker = Worker(
        host="web-1",
        pid=412,
        version="0.5.0",
        seen_at=now,
        valid_seconds=60,
        running=attempts,
        **defaults | fields,
    )
    await store.record_worker(worker, forget=())
