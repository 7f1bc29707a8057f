"""End a handler that is cancelled or passes its time limit.

Invariant: such a handler ends, and its neighbours do not. It is interrupted first. If it continues
anyway, its threads are stopped, and the process is replaced once that cuts no long attempt short.
"""

import asyncio
import time
from collections.abc import Mapping
from threading import Thread
from typing import Protocol

from postroom._internal import watchdog
from postroom._internal.replacement import (
    ends_by_itself,
    exit_if_blocked,
    has_standby,
    owns_process,
    request_replacement,
)
from postroom.abilities.workers import fingerprint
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
from postroom.consumer.failures import CancelledByRequest, TimeLimitError
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.scope import ContextScope
from postroom.errors import HandlerTimeout, printable

_RETURN_WITHIN = 3.0
"""Seconds that an interrupted handler has to end before its threads are stopped."""
PATIENCE = 900.0
"""Seconds for which a replacement that would interrupt long attempts is put off."""
_unfinished: list[tuple[ContextScope, float]] = []
"""The handlers that a stop or a limit has left running in a worker process, each with its start."""


class Record(Protocol):
    """What `HandlerStopper` needs of `RunningAttempts`."""

    attempts: dict[Attempt, None]
    stats: AttemptStats
    is_stopping: bool
    tick: float

    def time_limit(self, attempt: Attempt) -> float:
        """Return the seconds after which the attempt's handler is ended."""
        ...

    def process_has_long_attempts(self, since: float) -> bool:
        """Return whether a replacement would interrupt a long attempt."""
        ...


class HandlerStopper:
    """Stops the handlers of one consumer."""

    def __init__(self, options: ConsumerOptions, running: Record) -> None:
        self._options = options
        self._running = running
        self._forced: dict[Attempt, float] = {}
        """When each was first interrupted or passes its limit; its thread may outlast it."""
        self._needs_checks = asyncio.Event()
        self._replacement: tuple[str, float] | None = None
        """Why the process must be replaced, and since when."""
        self.limits = options.handlers.time_limits(options.time_limit)
        """The time limits of all its handlers."""
        watchdog.watched.add(self)

    def guard(self, attempt: Attempt) -> None:
        """Enforce the attempt's time limit even if its handler never releases the GIL."""
        self._needs_checks.set()
        watchdog.deadline.lower(self._running.time_limit(attempt))

    def note_failure(self, attempt: Attempt) -> None:
        """Keep the time limit of a thread that outlasts its attempt."""
        if attempt.scope is None:
            return
        if self.limits and _is_in_handler(attempt):
            self._forced.setdefault(attempt, attempt.started + self._running.time_limit(attempt))
        if (
            (self._running.is_stopping or attempt.is_abandoned)
            and owns_process()
            and _is_in_handler(attempt)
        ):
            _unfinished.append((attempt.scope, attempt.started))

    def cancel(self, requests: Mapping[str, str]) -> None:
        """Interrupt the attempts with these fingerprints; the values say who has asked."""
        for attempt in self._running.attempts if requests else ():
            if attempt.scope is None:  # its handler has not started
                continue
            actor = requests.get(fingerprint(attempt.message.id))
            if actor is not None and not isinstance(attempt.forced, CancelledByRequest):
                self._force(attempt, CancelledByRequest(attempt.message.id, actor))

    async def enforce_limits(self) -> None:
        """End the handlers that must end, until cancelled."""
        interval = min([self._running.tick, *(max(limit / 4, 0.01) for limit in self.limits)])
        try:
            while True:
                if not (
                    (self.limits and self._running.attempts) or self._forced or self._replacement
                ):
                    self._needs_checks.clear()
                    await self._needs_checks.wait()
                await asyncio.sleep(interval)
                self._check()
        finally:
            if self._replacement is not None:  # a hung thread could keep the process from exiting
                request_replacement(self._replacement[0])

    def _check(self) -> None:
        for attempt in self._running.attempts if self.limits else ():
            if attempt.forced is None and self._seconds_left(attempt) < 0:
                self._force(attempt, self._limit_error(attempt))
        for attempt in tuple(self._forced):
            self._follow_up(attempt)
        if self._replacement is not None:
            reason, since = self._replacement
            may_drain = has_standby()
            should_wait = ends_by_itself() or self._running.process_has_long_attempts(since)
            if may_drain or not should_wait or time.monotonic() - since > PATIENCE:
                self._replacement = None
                request_replacement(reason, urgent=not may_drain)

    def handlers(self) -> list[watchdog.Running]:
        """Return the running handlers; the watchdog's thread calls it."""
        return [
            watchdog.Running(self._describe(attempt), self._seconds_left(attempt))
            for attempt in self._running.attempts.copy()
        ]

    def _seconds_left(self, attempt: Attempt) -> float:
        """Return the time until its limit; all of it, if its handler has not been called yet."""
        return self._running.time_limit(attempt) - max(time.monotonic() - attempt.started, 0)

    def _limit_error(self, attempt: Attempt) -> TimeLimitError:
        name = self._options.handlers.name_of(attempt.message)
        seconds = self._running.time_limit(attempt)
        return TimeLimitError(f"handler {name} exceeded its time limit of {seconds:g} s")

    def _force(self, attempt: Attempt, error: HandlerTimeout) -> None:
        attempt.forced = error
        place = "" if attempt.scope is None else location(attempt.scope)
        if place:  # the interruption destroys the evidence
            self._running.stats.note(attempt.message, f"{error}, while at {place}")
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
        if attempt not in self._running.attempts and not _is_in_handler(attempt):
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
