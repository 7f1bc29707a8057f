"""Track the attempts that are running, and end one that is cancelled or passes its time limit.

Invariant: such a handler ends, and its neighbours do not. It is interrupted first. If it continues
anyway, its threads are stopped, and the process is replaced once that cuts no long attempt short.
"""

import asyncio
import math
import time
from collections.abc import Mapping
from threading import Thread
from weakref import WeakSet

from postroom._internal import watchdog
from postroom._internal.replacement import (
    ends_by_itself,
    exit_if_blocked,
    has_standby,
    owns_process,
    request_replacement,
)
from postroom.abilities.workers import fingerprint
from postroom.connections.idle import IDLE_SECONDS, handler_pools
from postroom.connections.interrupts import roll_back_own_transactions
from postroom.consumer.attempts.handler_threads import (
    kill_subprocesses_later,
    location,
    replace_pool_threads,
    stop_threads,
    threads_of,
)
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.stats import AttemptStats
from postroom.consumer.attempts.turns import process_turns
from postroom.consumer.failures import CancelledByRequest, TimeLimitError
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.result import Result
from postroom.consumer.scope import ContextScope
from postroom.errors import HandlerTimeout, printable

_LONG = 3.0
"""The most seconds after which an attempt is recorded."""
_RETURN_WITHIN = 3.0
"""Seconds that an interrupted handler has to end before its threads are stopped."""
_PATIENCE = 900.0
"""Seconds for which a replacement that would interrupt long attempts is put off."""
_in_process: "WeakSet[RunningAttempts]" = WeakSet()
_unfinished: list[tuple[ContextScope, float]] = []
"""The handlers that a stop or a limit has left running in a worker process, each with its start."""


class RunningAttempts:
    """The attempts of one consumer, from their admission to their outcome."""

    def __init__(self, options: ConsumerOptions, stats: AttemptStats) -> None:
        self._options = options
        self.stats = stats
        """Counts those that have ended."""
        self.attempts: dict[Attempt, None] = {}
        self.are_recorded = False
        """Whether the store has the tables for heartbeats."""
        self.is_stopping = False
        self.tick = max(min(options.lease.total_seconds() / 15, 1), 0.05)
        """Seconds between two looks at the attempts."""
        self._forced: dict[Attempt, float] = {}
        """When each was first interrupted or passes its limit; its thread may outlast it."""
        self._needs_checks = asyncio.Event()
        self._replacement: tuple[str, float] | None = None
        """Why the process must be replaced, and since when."""
        self.limits = options.handlers.time_limits(options.time_limit)
        """The time limits of all its handlers."""
        self.turns = process_turns()
        """Shared by the consumers of one process."""
        _in_process.add(self)
        watchdog.watched.add(self)

    def begin(self, attempt: Attempt) -> None:
        """Add the attempt; `end` must follow."""
        self.attempts[attempt] = None
        if self.limits:
            self._needs_checks.set()
            self.guard(attempt)

    def guard(self, attempt: Attempt) -> None:
        """Enforce the attempt's time limit even if its handler never releases the GIL."""
        watchdog.deadline.lower(self.time_limit(attempt))

    def end(self, attempt: Attempt) -> None:
        """Remove and count the attempt; a thread that a `timeout` has left keeps its time limit."""
        del self.attempts[attempt]
        handler_pools.used_at = time.monotonic()
        if attempt.scope is None:  # its handler was not called
            return
        if not attempt.is_batch:
            self.stats.add_attempt(attempt)
        if isinstance(attempt.outcome, Result):
            return
        if self.limits and _is_in_handler(attempt):
            self._forced.setdefault(attempt, attempt.started + self.time_limit(attempt))
        if (
            (self.is_stopping or attempt.is_abandoned)
            and owns_process()
            and _is_in_handler(attempt)
        ):
            _unfinished.append((attempt.scope, attempt.started))

    def long(self) -> list[Attempt]:
        """Return the attempts to record and to hand over; during a stop, all but the quick ones."""
        seconds = min(self._options.stalled_after, _LONG)
        before = time.monotonic() - (self.tick / 2 if self.is_stopping else seconds)
        return [attempt for attempt in self.attempts.copy() if attempt.started < before]

    def time_limit(self, attempt: Attempt) -> float:
        """Return the seconds after which the attempt's handler is ended."""
        registration = attempt.registration
        limit = (registration and registration.time_limit) or self._options.time_limit
        return math.inf if limit is None else limit.total_seconds()

    def cancel(self, requests: Mapping[str, str]) -> None:
        """Interrupt the attempts with these fingerprints; the values say who has asked."""
        for attempt in self.long() if requests else ():
            actor = requests.get(fingerprint(attempt.message.id))
            if actor is not None and not isinstance(attempt.forced, CancelledByRequest):
                self._force(attempt, CancelledByRequest(attempt.message.id, actor))

    async def enforce_limits(self) -> None:
        """End the handlers that must end, until cancelled."""
        interval = min([self.tick, *(max(limit / 4, 0.01) for limit in self.limits)])
        try:
            while True:
                if not ((self.limits and self.attempts) or self._forced or self._replacement):
                    self._needs_checks.clear()
                    await self._needs_checks.wait()
                await asyncio.sleep(interval)
                self._check()
        finally:
            if self._replacement is not None:  # a hung thread could keep the process from exiting
                request_replacement(self._replacement[0])

    async def release_idle_connections(self) -> None:
        """In a worker process, free the handlers' connections whenever no consumer has work."""
        while owns_process():
            await asyncio.sleep(IDLE_SECONDS * 2 / 3)
            if not any(running.attempts for running in _in_process):
                await handler_pools.release()

    def _check(self) -> None:
        for attempt in self.attempts if self.limits else ():
            if attempt.forced is None and self._seconds_left(attempt) < 0:
                self._force(attempt, self._limit_error(attempt))
        for attempt in tuple(self._forced):
            self._follow_up(attempt)
        if self._replacement is not None:
            reason, since = self._replacement
            may_drain = has_standby()
            should_wait = ends_by_itself() or self._process_has_long_attempts(since)
            if may_drain or not should_wait or time.monotonic() - since > _PATIENCE:
                self._replacement = None
                request_replacement(reason, urgent=not may_drain)

    def _process_has_long_attempts(self, since: float) -> bool:
        """Also count an attempt that began soon after the hang at `since`: it may become long."""
        return any(
            running.long() or any(attempt.started < since + _LONG for attempt in running.attempts)
            for running in _in_process
            if running.turns is self.turns
        )

    def handlers(self) -> list[watchdog.Running]:
        """Return the running handlers; the watchdog's thread calls it."""
        return [
            watchdog.Running(self._describe(attempt), self._seconds_left(attempt))
            for attempt in self.attempts.copy()
        ]

    def _seconds_left(self, attempt: Attempt) -> float:
        """Return the time until its limit; all of it, if its handler has not been called yet."""
        return self.time_limit(attempt) - max(time.monotonic() - attempt.started, 0)

    def _limit_error(self, attempt: Attempt) -> TimeLimitError:
        name = self._options.handlers.name_of(attempt.message)
        seconds = self.time_limit(attempt)
        return TimeLimitError(f"handler {name} exceeded its time limit of {seconds:g} s")

    def _force(self, attempt: Attempt, error: HandlerTimeout) -> None:
        attempt.forced = error
        place = "" if attempt.scope is None else location(attempt.scope)
        if place:  # the interruption destroys the evidence
            self.stats.note(attempt.message, f"{error}, while at {place}")
        if attempt.scope is not None:
            seconds = time.monotonic() - attempt.started
            kill_subprocesses_later(attempt.scope, seconds, delay=_RETURN_WITHIN)
        self._interrupt(attempt)

    def _interrupt(self, attempt: Attempt) -> None:
        self._forced.setdefault(attempt, time.monotonic())
        self._needs_checks.set()
        if attempt.scope is not None and attempt.scope.block and attempt.forced is not None:
            attempt.scope.block.interrupt(attempt.forced)

    def _follow_up(self, attempt: Attempt) -> None:
        if attempt not in self.attempts and not _is_in_handler(attempt):
            del self._forced[attempt]
        elif time.monotonic() - self._forced[attempt] < _RETURN_WITHIN:
            self._interrupt(attempt)  # after a deadlock, it may have begun again
        elif attempt.scope is not None:
            # At each check, because a handler may catch the exception.
            scope = attempt.scope
            problem = attempt.forced or self._limit_error(attempt)
            if scope.is_committing and scope.block is not None:
                scope.block.abandon_commit(problem)
            stop_threads(scope, time.monotonic() - attempt.started)
            is_call = attempt.registration is not None and not attempt.registration.transaction
            if attempt.is_abandoned and is_call:  # its threads have had time to roll back
                for thread in threads_of(scope):
                    Thread(target=roll_back_own_transactions, args=(thread,), daemon=True).start()
            elif not attempt.is_abandoned:
                attempt.is_abandoned = True
                replace_pool_threads(scope)
                reason = f"{self._describe(attempt)} does not end ({problem})"
                self._replacement = self._replacement or (reason, time.monotonic())

    def _describe(self, attempt: Attempt) -> str:
        name = self._options.handlers.name_of(attempt.message)
        return f"{name} ({printable(attempt.message.id)}) of consumer {self._options.name}"


def should_postpone_replacement(since: float) -> bool:
    """Return whether to keep working, because no new process would while a long attempt drains."""
    if has_standby() or time.monotonic() - since > _PATIENCE:
        return False
    return any(running.long() for running in _in_process)


def end_unfinished_handlers(*, before_lifespans: bool) -> None:
    """Before a worker exits, end the handlers that continue; they would run beside their repeats.

    With `before_lifespans`, the exit leaves time for the worker lifespans to stop.
    """
    _unfinished[:] = [(scope, started) for scope, started in _unfinished if threads_of(scope)]
    scopes = [scope for scope, _ in _unfinished]
    if scopes:
        exit_if_blocked(lambda: any(map(threads_of, scopes)), before_lifespans=before_lifespans)
    for scope, started in _unfinished:
        stop_threads(scope, time.monotonic() - started)


def _is_in_handler(attempt: Attempt) -> bool:
    scope = attempt.scope
    return scope is not None and (not scope.ended or scope.is_committing or bool(threads_of(scope)))
