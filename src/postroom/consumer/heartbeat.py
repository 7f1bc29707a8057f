"""Record a consumer's process, its long attempts and its counts.

Quick attempts are only counted in memory. A heartbeat's errors never reach the consumer: without
it, peers wait for locks instead (see `PeerHeartbeats`), and `cancel` gets no confirmation.

An attempt is long after three seconds. Its process, start time, attempt number and last progress
text are then recorded, and refreshed every two seconds.
"""

import asyncio
import math
import os
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import cache
from importlib import metadata
from typing import Literal
from zlib import crc32

from postroom._internal.clock import aligned
from postroom._internal.printable import printable
from postroom._internal.redact import without_credentials
from postroom.consumer.attempts.bottleneck import UsageWindow, find_bottleneck
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.attempts.stats import moments
from postroom.consumer.concurrency import runs_in_sequence, slot_count
from postroom.consumer.failures import CancelledByRequest, reason_of, warning
from postroom.consumer.skip_advice import ENOUGH, Advice, skip_advice
from postroom.errors import StoreError, StoreUnavailable
from postroom.store import Store
from postroom.store.workers import RunningAttempt, Worker, fingerprint

_WorkerState = Literal["running", "stopping", "stopped"]
_RUNNING_TICKS = 2
"""Ticks between two heartbeats while an attempt is recorded."""
_ACTIVE, _IDLE = 5.0, 30.0
"""Seconds between two heartbeats after a quick attempt, and otherwise."""
_TIMEOUT, _SHORT_TIMEOUT = 5.0, 1.0
_MAX_PROGRESS = 200
_KEEP_ENDED = timedelta(minutes=10)
"""How long a worker that has stopped or was lost stays in the list."""
_KEEP_OTHERS = timedelta(days=35)
"""The same for a consumer that has no worker left to keep its last success."""
_FIX = "grant select, insert, update and delete on postroom_worker and postroom_cancel"
_TIMEOUTS_TO_WARN = 3
_PEERS_INTERVAL = 60.0
"""Seconds before the peers' records are asked again whether they explain this worker's skips."""
_POOLER_FIX = (
    "unless the database is down, handlers fill a pooler's connections: make its pool larger than "
    "the `concurrency` of all workers together"
)


class Heartbeat:
    """The heartbeat of one running consumer."""

    def __init__(self, parts: SharedParts, store: Store, subscriptions: Sequence[str]) -> None:
        self._subscriptions = subscriptions
        self._options = parts.options
        self._name = parts.name
        self._store = store
        self._running = parts.running
        self._stats = parts.running.stats
        self._skips = parts.skips
        self._rules = parts.rules
        self._fence = parts.database.fence
        self._locks = parts.database.locks
        self._outages = parts.outages
        self._adopted: set[str] = set()
        """The ended workers whose counts it has taken over, until their records are deleted."""
        self._advised: set[str] = set()
        self._peers_at = 0.0
        self._was_suspect = False
        self._window = UsageWindow()
        self._cancellations = parts.cancellations
        self._has_started = self._cancellations.first_heartbeat = asyncio.Event()
        self._emit = parts.observers.emit
        # On SQLite, a heartbeat that waits for a handler's lock must give way to one that lists it.
        self._timeout = _TIMEOUT if parts.database.locks.has_row_locks else _SHORT_TIMEOUT
        # Differs between consumers, or their heartbeats would need several connections at once.
        self._idle_interval = _IDLE * (1 - crc32(parts.name.encode()) % 16 / 60)
        self._started = time.monotonic()
        self._due_at = self._cleanup_at = 0.0
        self._last: object = None
        """The result of `_state` at the last heartbeat."""
        self._has_failed = self._has_warned = False
        self._has_server = parts.database.locks.has_row_locks
        self._timeouts = 0
        """Since the last success, while long attempts ran."""
        self._held: set[str] = set()
        """The ids of the deliveries that were unfinished at `_held_at`."""
        self._held_at = self._finished_at = self._started

    async def run(self) -> None:
        """Send heartbeats until cancelled."""
        running = self._running
        # At once, before a handler on SQLite can keep the store busy.
        await self._beat("running", self._timeout)
        self._has_started.set()
        if not self._cleanup_at and running.are_recorded and not self._has_failed:
            await self._beat("running", self._timeout)  # see `_ended_workers`
        while True:
            interval = aligned(running.tick)
            due = time.monotonic() + interval
            await asyncio.sleep(interval)
            self._window.add(running.totals(), loop_lag=time.monotonic() - due)
            self._outages.update(
                time.monotonic(), running.attempts.values(), self._skips.last_effect_at
            )
            is_news = self._state() != self._last and running.are_recorded
            if is_news or time.monotonic() >= self._due_at or self._is_activity_unreported():
                await self._beat("stopping" if running.is_stopping else "running", self._timeout)
                await self._advise(ENOUGH)

    def _state(self) -> object:
        """Return what is reported as soon as it changes."""
        running = self._running
        cancellations = self._cancellations
        attempts = running.long(), self._awaiting_turn()
        pausing = running.pausing.current(running.attempts)
        activity = running.is_stopping, running.is_standing_by, pausing, self._outages.reason
        checked_server = self._fence.lost_commits.checked_server
        return attempts, activity, checked_server, cancellations.digest, cancellations.in_flight()

    async def send_last(self) -> None:
        """Record the stop; after a failed heartbeat, try only if counts would be lost."""
        if self._running.are_recorded and not (self._has_failed and self._skips.is_empty):
            await self._beat("stopped", _SHORT_TIMEOUT)
            # Peers trust a clean stop, but this one may have been recorded after a failover.
            with suppress(StoreError, TimeoutError):
                async with asyncio.timeout(_TIMEOUT):
                    if self._fence.server is not None and not self._has_failed:
                        await self._fence.check()
        self._peers_at = 0
        await self._advise(1)

    async def _advise(self, minimum: int) -> None:
        """Warn once of each note of `status` that this worker has at least `minimum` cases of."""
        if self._skips.is_empty and not self._rules.unproven:
            return
        own = self._report("running", [], 0)

        def unreported(workers: Sequence[Worker]) -> list[Advice]:
            return [
                advice
                for advice in skip_advice(workers)
                if advice.messages >= minimum and advice.subject not in self._advised
            ]

        is_suspect = bool(unreported([own]))
        if not (is_suspect or any(skipped.reason == "ignored" for skipped in own.skipped)):
            return
        if is_suspect == self._was_suspect and time.monotonic() < self._peers_at:
            return
        self._was_suspect = is_suspect
        self._peers_at = time.monotonic() + _PEERS_INTERVAL
        peers: Sequence[Worker] = ()
        if self._running.are_recorded and not self._has_failed:
            with suppress(Exception):  # the heartbeat reports it
                async with asyncio.timeout(_SHORT_TIMEOUT):
                    peers = await self._store.workers()
        peers = [peer for peer in peers if peer.consumer == own.consumer]
        # A recorded copy has the store's times, like those of its peers.
        if all(peer.name != own.name for peer in peers):
            peers = [own]
        for advice in unreported(peers):
            self._advised.add(advice.subject)
            self._emit(warning(self._options.name, advice.problem, advice.fix))

    @property
    def _has_changed(self) -> bool:
        return self._stats.has_changed or self._skips.has_changed

    def _is_activity_unreported(self) -> bool:
        if not (self._has_changed and self._running.are_recorded):
            return False
        return self._due_at - time.monotonic() > _ACTIVE

    async def _beat(self, state: _WorkerState, timeout: float) -> None:
        running = self._running
        attempts = running.long()
        self._last = self._state()
        interval = _ACTIVE if self._has_changed or self._outages.reason else self._idle_interval
        if attempts:
            interval = _RUNNING_TICKS * running.tick
        self._due_at = time.monotonic() + interval
        try:
            async with asyncio.timeout(timeout):
                if not running.are_recorded:
                    # A read, which no handler on SQLite blocks, shows whether the store is usable.
                    await self._store.cancellations(self._options.name)
                    running.are_recorded = True
                forget = await self._ended_workers() if state == "running" and not attempts else []
                self._stats.has_changed = self._skips.has_changed = False
                worker = self._report(state, attempts, interval)
                await self._store.record_worker(worker, forget=forget)
        except Exception as error:
            self._note_failure(error)
            if attempts and self._has_server and isinstance(error, TimeoutError):
                self._note_timeout()
            return
        self._has_failed = False
        self._timeouts = 0

    def _note_failure(self, error: Exception) -> None:
        self._has_failed = True
        # The consumer reports an outage itself, and in the mode `broker` it needs no open store.
        is_expected = isinstance(error, StoreUnavailable | TimeoutError)
        if self._running.are_recorded or is_expected:
            self._due_at = min(self._due_at, time.monotonic() + _ACTIVE)
        if self._running.are_recorded and not is_expected and not self._has_warned:
            self._has_warned = True
            problem = f"its running attempts cannot be seen or cancelled: {reason_of(error)}"
            self._emit(warning(self._options.name, problem, _FIX))

    def _note_timeout(self) -> None:
        self._timeouts += 1
        if self._timeouts == _TIMEOUTS_TO_WARN:
            problem = "its heartbeats time out, so its running attempts cannot be seen or cancelled"
            self._emit(warning(self._options.name, problem, _POOLER_FIX))

    async def _ended_workers(self) -> list[str]:
        """From time to time, return the workers whose records can be deleted."""
        if time.monotonic() < self._cleanup_at:
            return []
        self._cleanup_at = time.monotonic() + _KEEP_ENDED.total_seconds()
        workers = await self._store.workers()
        ended = [worker for worker in workers if not worker.is_alive and worker.name != self._name]
        if not ended:
            return []
        now = await self._store.now()
        ours = [worker for worker in ended if worker.consumer == self._options.name]
        ours = [worker for worker in ours if now - worker.seen_at > _KEEP_ENDED]
        if any(worker.skipped or worker.rules for worker in ours):
            # Only one worker may take the counts over, so each must be listed before it tries.
            if all(worker.name != self._name for worker in workers):
                self._cleanup_at = 0
                return []
            if self._heir(workers) != self._name:
                ours = []
        for worker in ours:
            if worker.name not in self._adopted:
                self._stats.adopt(worker, now)
                self._rules.adopt(worker.rules)
        self._adopted = {worker.name for worker in ours}
        others = [worker for worker in ended if worker.consumer != self._options.name]
        others = [worker for worker in others if now - worker.seen_at > _KEEP_OTHERS]
        return [worker.name for worker in (*ours, *others)]

    def _heir(self, workers: Sequence[Worker]) -> str | None:
        """Return the consumer's oldest worker that can take over counts now."""
        candidates = [
            (worker.started_at, worker.name)
            for worker in workers
            if worker.consumer == self._options.name
            if worker.state == "running" and not worker.running
        ]
        return min(candidates)[1] if candidates else None

    def _report(self, state: _WorkerState, attempts: list[Attempt], interval: float) -> Worker:
        options = self._options
        now = options.clock.now()
        moment = moments(now)
        last_effect_at = self._skips.last_effect_at
        pause_reason = "" if state == "stopped" else self._outages.reason
        usage = self._window.usage()
        pausing = self._running.pausing
        pausing_ids = () if state == "stopped" else pausing.current(self._running.attempts)
        is_sequential = bool(attempts) and all(
            runs_in_sequence(options, attempt.message) for attempt in attempts
        )
        return Worker(
            name=self._name,
            consumer=options.name,
            host=socket.gethostname(),
            pid=os.getpid(),
            version=_version(),
            concurrency=1 if is_sequential else slot_count(options),
            state=state,
            started_at=moment(self._started),
            seen_at=now,
            valid_seconds=interval + max(options.lease.total_seconds(), _TIMEOUT),
            handlers=self._stats.handlers(moment),
            running=[
                self._describe(attempt, moment)
                for attempt in attempts
                if attempt in self._running.attempts
            ],
            finished=self._stats.finished(moment),
            awaiting_turn=self._awaiting_turn(),
            cancellations=self._cancellations.digest,
            cancelling=self._cancellations.in_flight(),
            is_standing_by=self._running.is_standing_by,
            rate=round(usage.rate, 2) if usage else 0,
            bottleneck=find_bottleneck(usage, self._stats.recent, options) if usage else None,
            skipped=self._skips.counts(moment),
            rules=self._rules.stats(),
            effects=self._skips.effects,
            last_effect_at=moment(last_effect_at) if math.isfinite(last_effect_at) else None,
            subscriptions=self._subscriptions,
            pausing=[pausing.describe(message_id, moment) for message_id in pausing_ids],
            finished_until_at=moment(self._finished_until()),
            pause_reason=pause_reason,
            is_paused_by_lock=bool(pause_reason) and self._locks.conflict_at > last_effect_at,
            checked_server=self._fence.lost_commits.checked_server,
            delays_starts=options.rate_limit is not None or options.mode == "broker",
        )

    def _finished_until(self) -> float:
        """Return a time by which it had received none of its unfinished deliveries."""
        held, now = {delivery.message.id for delivery in self._running.held()}, time.monotonic()
        if held.isdisjoint(self._held):
            self._finished_at = self._held_at if held else now
            self._held, self._held_at = held, now
        return self._finished_at

    def _awaiting_turn(self) -> tuple[str, ...]:
        stalled = self._running.stalled()
        return tuple(fingerprint(attempt.message.id) for attempt in stalled if attempt.awaits_turn)

    def _describe(self, attempt: Attempt, moment: Callable[[float], datetime]) -> RunningAttempt:
        attempt.is_recorded = True
        message = attempt.message
        progress, progress_at = "", None
        if attempt.scope is not None:
            progress_at = attempt.scope.progress_at
            progress = without_credentials(attempt.scope.progress)[:_MAX_PROGRESS]
        forced = attempt.forced
        return RunningAttempt(
            message_id=message.id,
            type=self._options.handlers.type_of(message),
            handler=self._options.handlers.name_of(message),
            key=message.key,
            attempt=attempt.number,
            started_at=moment(attempt.started),
            progress=printable(progress),
            progress_at=None if progress_at is None else moment(progress_at),
            limit=self._running.limit(attempt),
            cancelled_by=forced.actor if isinstance(forced, CancelledByRequest) else None,
        )


@cache
def _version() -> str:
    return metadata.version("postroom")
