"""Record failed attempts in the database, in the background and without affecting delivery.

Failures have their own table, because a column would vanish with its row, and a message that the
broker retries has no row. A crash or a long outage can lose some of these records.
"""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from postroom import events
from postroom._internal.redact import without_credentials
from postroom._internal.tasks import wait_at_most
from postroom.errors import StoreUnavailable
from postroom.store import Failure, Store, inbox_route
from postroom.store.reserved_ids import notes_id

_MAX_QUEUED = 10_000
_BATCH = 500
_MAX_ERROR = 1000
_RETRY_DELAY = 1.0
_NOTE_DELAY = 0.2
_CLOSE_TIMEOUT = 2.0
_FAILURES = frozenset(
    {
        events.Retried,
        events.Dead,
        events.Dropped,
        events.HandlerFailed,
        events.DeadLettered,
        events.Noted,
    }
)


class FailureRecorder:
    """An observer that writes each failure to the store of the relay or consumer that had it."""

    def __init__(self, store: Store, warn: Callable[[events.Warned], None]) -> None:
        """Record the relay's failures in `store`, and report lost records to `warn`."""
        self._store = store
        self._warn = warn
        self._stores: dict[str, Store] = {}
        self._queues: dict[int, _Queue] = {}
        """By the identity of the store."""

    def add_consumer(self, name: str, store: Store) -> None:
        """Record this consumer's failures in its own store."""
        self._stores[name] = store

    def __call__(self, event: events.Event) -> None:
        """Queue the event if it is a failure."""
        if type(event) not in _FAILURES or (failure := _failure_of(event)) is None:
            return
        store = self._stores.get(getattr(event, "consumer", ""), self._store)
        if id(store) not in self._queues:
            self._queues[id(store)] = _Queue(store, self._warn)
        self._queues[id(store)].add(failure)

    def _ignores(self, kind: type[events.Event]) -> bool:
        """See `Observers.emit`."""
        return kind not in _FAILURES

    async def close(self) -> None:
        """Write what is queued, within a short deadline; call it before the stores close."""
        queues, self._queues = self._queues, {}
        await asyncio.gather(*(queue.close() for queue in queues.values()))


def _failure_of(event: events.Event) -> Failure | None:
    match event:
        case events.Retried() | events.Dead() | events.Dropped():
            message, route = event.entry.message, event.entry.route
            attempt = event.entry.attempts if isinstance(event, events.Retried) else None
        case events.HandlerFailed() | events.DeadLettered():
            message, route = event.message, inbox_route(event.consumer)
            attempt = event.attempt if isinstance(event, events.HandlerFailed) else None
        case events.Noted():
            return Failure(
                message_id=notes_id(event.message.id),
                route=inbox_route(event.consumer),
                at=datetime.now(UTC),
                outcome="note",
                error=without_credentials(event.text)[:_MAX_ERROR],
            )
        case _:
            return None
    dropped = isinstance(event, events.Dropped)
    return Failure(
        message_id=message.id,
        route=route,
        at=datetime.now(UTC),
        outcome="retry" if attempt is not None else "dropped" if dropped else "dead",
        error=without_credentials(event.error)[:_MAX_ERROR],
        attempt=attempt,
    )


class _Queue:
    """The failures for one store. Those that occur during a write form the next batch."""

    def __init__(self, store: Store, warn: Callable[[events.Warned], None]) -> None:
        self._store = store
        self._warn = warn
        self._warned = False
        self._last_at = datetime.min.replace(tzinfo=UTC)
        self._queued: list[tuple[Failure, float]] = []
        self._task: asyncio.Task[None] | None = None
        self._closing = asyncio.Event()

    def add(self, failure: Failure) -> None:
        if len(self._queued) >= _MAX_QUEUED:
            self._report(f"{_MAX_QUEUED} are waiting for the database", "check that it is up")
            return
        self._queued.append((failure, time.monotonic()))
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._drain(), name="record failures")

    async def close(self) -> None:
        self._closing.set()
        if self._task is not None and not self._task.done():
            with suppress(TimeoutError):
                await asyncio.wait_for(self._task, _CLOSE_TIMEOUT)

    async def _drain(self) -> None:
        while self._queued:
            if len(self._queued) < _BATCH and self._queued[-1][0].outcome == "note":
                # Every webhook has a note; a transaction for each would slow the sender.
                await wait_at_most(self._closing.wait(), _NOTE_DELAY)
            last_try = self._closing.is_set()
            try:
                await self._write()
            except StoreUnavailable:
                pass  # the relay or consumer reports the outage
            except Exception as error:  # noqa: BLE001 - no error may reach the relay
                self._queued.clear()
                self._report(str(error), "grant select, insert and delete on postroom_failure")
            else:
                continue
            if last_try:
                return
            await wait_at_most(self._closing.wait(), _RETRY_DELAY)

    async def _write(self) -> None:
        # Use the store's clock, which also dates the message's rows.
        now, elapsed = await self._store.now(), time.monotonic()
        batch = []
        for failure, queued_at in self._queued[:_BATCH]:
            # A slow reply to `now` must not date a failure before the previous batch.
            at = max(now - timedelta(seconds=elapsed - queued_at), min(self._last_at, now))
            batch.append(replace(failure, at=at))
        await self._store.record_failures(batch)
        self._last_at = batch[-1].at
        del self._queued[: len(batch)]

    def _report(self, reason: str, fix: str) -> None:
        if not self._warned:
            self._warned = True
            problem = f"failed attempts are not recorded, but delivery is unaffected: {reason}"
            self._warn(events.Warned(about="failure history", problem=problem, cure=fix))
