"""Stop a handler that is cancelled, passes its time limit, or outlasts the grace period.

Invariant: such a handler ends. There are three steps:

1. Tell it: cancel its task or its transaction, and make `raise_if_cancelled` raise.
2. Interrupt it, once: raise an exception in its threads, and kill its programs.
3. Replace the process, when its other handlers have finished. Only this step is certain to work,
   and the second can leave any lock held, so it is armed first.

An untracked program may be another handler's, so the second step spares it. If one that began
during the attempt still runs by then, the key waits, and the process is replaced. The program is
killed once no other handler runs. Inside another program, such as a web server, it is never killed.

The commit and its hooks count towards the time limit. The first step leaves a commit alone, so one
that ends before the second step succeeds. After the second, the inbox row tells whether it did.
"""

import asyncio
import math
import time
from collections.abc import Mapping
from threading import Thread

from postroom._internal.logs import warn_once
from postroom._internal.printable import printable
from postroom.connections.await_check import is_sqlalchemy
from postroom.connections.handlers.interrupts import (
    roll_back_from_outside,
    roll_back_own_transactions,
)
from postroom.connections.handlers.tracked_threads import (
    bypass_blocked_threads,
    track_running_loop,
)
from postroom.consumer.attempts.deduplication import is_cancelled
from postroom.consumer.attempts.handler_threads import (
    location,
    programs_of,
    stop_threads,
    stop_untracked,
    threads_of,
)
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.running import PATIENCE, RunningAttempts
from postroom.consumer.failures import CancelledByRequest, TimeLimitError
from postroom.consumer.handler_functions import is_async
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.result import Result
from postroom.consumer.scope import ContextScope
from postroom.errors import HandlerTimeout
from postroom.process import programs, watchdog
from postroom.process.handler_work import HandlerWork, work_of
from postroom.process.replacement import (
    arm_exit,
    ends_by_itself,
    exit_if_blocked,
    has_standby,
    owns_process,
    replacement_reason,
    request_replacement,
)
from postroom.store.workers import fingerprint

_RETURN_WITHIN = 3.0
"""Seconds that a handler has to end after it was told, and again after it was interrupted."""
_UNTRACKED_WAIT = 300.0
"""Seconds for which a key waits for an untracked program that cannot be killed."""
_UNTRACKED = "its key waits for a program that began during its attempt, and has no known owner"
_UNTRACKED_FIX = "start it with asyncio's subprocess functions, or kill it in a `finally` block"
_stopped: list[HandlerStopper] = []
"""Those whose consumer has stopped before its handlers, in a worker process."""


class HandlerStopper:
    """Stops the handlers of one consumer."""

    def __init__(self, options: ConsumerOptions, running: RunningAttempts) -> None:
        self._options = options
        self._running = running
        self._forced: dict[Attempt, float] = {}
        """When each was first told to stop, or passes its limit; its thread may outlast it."""
        self._needs_checks = asyncio.Event()
        self._replacement: tuple[str, float] | None = None
        """Why the process must be replaced, and since when."""
        self.limits = options.handlers.time_limits(options.time_limit)
        """The time limits of all its handlers."""
        watchdog.watched.add(self)

    def guard(self, attempt: Attempt) -> None:
        """Enforce the attempt's time limit even if its handler never releases the GIL."""
        self._needs_checks.set()
        attempt.commit_wait = 0  # the handlers of a batch share an attempt
        watchdog.deadline.lower(self._running.time_limit(attempt))

    def note_end(self, attempt: Attempt) -> None:
        """Keep following a handler that outlasts its attempt, as after a `timeout` or a stop."""
        is_cut_short = is_cancelled()
        is_stop = self._running.is_stopping or is_cut_short
        leaves_threads = (is_stop or self.limits) and _is_in_handler(attempt)
        if leaves_threads or (is_cut_short and _has_children(attempt)):
            self._forced.setdefault(attempt, attempt.started + self._running.time_limit(attempt))
            self._tell(attempt)

    async def wait_for_programs(self, attempt: Attempt) -> None:
        """Wait until the programs of a stopped handler have ended: its key must not continue."""
        if attempt.forced is None or attempt.scope is None or is_cancelled():
            return
        # `_follow_up` kills them; the deadline is for one that the kernel cannot end.
        deadline = time.monotonic() + 2 * _RETURN_WITHIN + self._running.tick
        while programs_of(attempt.scope) and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        work = work_of(attempt.scope.await_check)
        while work.may_start_more or work.running_untracked():  # noqa: ASYNC110
            await asyncio.sleep(0.05)

    def has_running_call(self) -> bool:
        """Return whether a handler without a transaction runs, or a thread that one has left."""
        attempts = (*self._running.attempts, *self._forced)
        return any(_is_call(attempt) and _is_in_handler(attempt) for attempt in attempts)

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
        if any(map(is_async, self._options.handlers)):
            track_running_loop()
        try:
            while True:
                may_pass_limit = self.limits and self._running.attempts
                if not (may_pass_limit or self._forced or self._replacement):
                    self._needs_checks.clear()
                    await self._needs_checks.wait()
                slept_at = time.monotonic()
                await asyncio.sleep(interval)
                self._check(slept_at)
        finally:
            if self._forced and owns_process():
                _stopped.append(self)
            if self._replacement is not None:  # a hung thread could keep the process from exiting
                request_replacement(self._replacement[0])

    async def end_handlers(self, *, process_exits: bool) -> None:
        """End what the stopped consumer has left running; it would run beside its repeat."""
        attempts = self._forced
        if any(map(_is_in_handler, attempts)):
            exit_if_blocked(
                lambda: process_exits or any(map(_is_in_handler, attempts)), self._kill_children
            )
        for attempt, told_at in attempts.items():
            if attempt.scope is None:
                continue
            if attempt.is_abandoned:
                cleanup_ends = told_at + 2 * _RETURN_WITHIN + self._running.tick
                while _is_in_handler(attempt) and time.monotonic() < cleanup_ends:  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
            else:
                stop_threads(attempt.scope)
        self._kill_children(untracked=process_exits or replacement_reason() is not None)

    def _kill_children(self, *, untracked: bool = True) -> None:
        """Call it in any thread, when the process exits and so needs no pool any more."""
        for attempt in self._forced.copy():
            if attempt.scope is not None:
                work = work_of(attempt.scope.await_check)
                if untracked:
                    work.add_untracked(attempt.started)
                    stop_untracked(work.running_untracked())
                programs.kill(work.running_children())

    def _check(self, last_check: float) -> None:
        for attempt in self._running.attempts if self.limits else ():
            if attempt.scope is not None and not _is_in_handler(attempt):  # its outcome is written
                attempt.commit_wait += time.monotonic() - max(last_check, attempt.started)
            elif attempt.forced is None and self._seconds_left(attempt) < 0:
                self._force(attempt, self._limit_error(attempt))
        for attempt in tuple(self._forced):
            self._follow_up(attempt)
        if self._replacement is not None:
            reason, since = self._replacement
            may_drain = has_standby()
            should_wait = ends_by_itself() or self._running.process_has_long_attempts(since)
            is_overdue = time.monotonic() - since > PATIENCE
            if may_drain or not should_wait or is_overdue:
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
        used = time.monotonic() - attempt.started - attempt.commit_wait
        return self._running.time_limit(attempt) - max(used, 0)

    def _limit_error(self, attempt: Attempt) -> TimeLimitError:
        name = self._options.handlers.name_of(attempt.message)
        seconds = self._running.time_limit(attempt)
        return TimeLimitError(f"handler {name} exceeded its time limit of {seconds:g} s")

    def _force(self, attempt: Attempt, error: HandlerTimeout) -> None:
        if (scope := attempt.scope) is not None:
            # Before the handler learns of it: a `finally` block that kills a shell orphans these.
            work = work_of(scope.await_check)
            work.add_descendants(programs_of(scope))
            work.add_untracked(attempt.started)
        attempt.forced = error
        place = "" if scope is None else location(scope)
        if place:  # the interruption destroys the evidence
            self._running.stats.note(attempt.message, f"{error}, while at {place}")
        self._tell(attempt)

    def _tell(self, attempt: Attempt) -> None:
        self._forced.setdefault(attempt, time.monotonic())
        self._needs_checks.set()
        if (scope := attempt.scope) is not None:
            work_of(scope.await_check).must_stop = True
            if scope.block is not None and attempt.forced is not None:
                scope.block.interrupt(attempt.forced)

    def _follow_up(self, attempt: Attempt) -> None:
        scope = attempt.scope
        is_running = _is_in_handler(attempt)
        is_over = not (is_running or attempt in self._running.attempts or _has_children(attempt))
        if scope is None or is_over:
            del self._forced[attempt]
            return
        self._tell(attempt)  # after a deadlock, it may have begun again
        if time.monotonic() - self._forced[attempt] < _RETURN_WITHIN:
            return
        if not is_running:
            programs.kill(programs_of(scope))
        elif not attempt.is_abandoned:
            self._interrupt(attempt, scope)
        else:
            self._release(attempt, scope)
        if attempt.forced is not None and not isinstance(attempt.outcome, Result):
            self._end_untracked(attempt, work_of(scope.await_check))

    def _end_untracked(self, attempt: Attempt, work: HandlerWork) -> None:
        if owns_process():
            work.add_untracked(attempt.started)  # a thread of the handler may start the next one
        if not (pids := work.running_untracked()):
            work.may_start_more = False
            return
        warn_once("a stopped handler", _UNTRACKED, _UNTRACKED_FIX)
        reason = f"{self._describe(attempt)} was stopped, and may have left the process {min(pids)}"
        if owns_process():
            self._begin_replacement(reason)
            attempts = self._running.of_process()
            if not any(_is_in_handler(one) and not one.is_abandoned for one in attempts):
                work.may_start_more = True
                stop_untracked(pids)
        elif time.monotonic() - self._forced[attempt] > _UNTRACKED_WAIT:
            work.untracked = frozenset()  # frees the key
            request_replacement(reason)

    def _release(self, attempt: Attempt, scope: ContextScope) -> None:
        """End the transactions that an interrupted handler holds."""
        if _is_call(attempt):  # its threads have had time to roll back
            for thread in threads_of(scope):
                Thread(target=roll_back_own_transactions, args=(thread,), daemon=True).start()
        elif scope.is_committing:
            _roll_back_commit(scope)

    def _interrupt(self, attempt: Attempt, scope: ContextScope) -> None:
        problem = attempt.forced or self._limit_error(attempt)
        self._begin_replacement(f"{self._describe(attempt)} does not end ({problem})")
        attempt.is_abandoned = True
        if scope.has_returned and scope.block is not None:
            scope.block.abandon_commit(problem)
        bypass_blocked_threads(scope.await_check)
        stop_threads(scope)

    def _begin_replacement(self, reason: str) -> None:
        self._replacement = self._replacement or (reason, time.monotonic())
        # A neighbour without a time limit may wait for ever for a lock of the stopped handler.
        seconds_left = (handler.seconds_left for handler in watchdog.running_handlers())
        patience = max([PATIENCE, *filter(math.isfinite, seconds_left)])
        arm_exit(reason, patience, self._kill_children)

    def _describe(self, attempt: Attempt) -> str:
        name = self._options.handlers.name_of(attempt.message)
        return f"{name} ({printable(attempt.message.id)}) of consumer {self._options.name}"


async def end_unfinished_handlers(*, process_exits: bool) -> None:
    """End the handlers that a worker's consumers have left; a program may go on after a command."""
    while _stopped:
        await _stopped.pop().end_handlers(process_exits=process_exits)


def _is_call(attempt: Attempt) -> bool:
    return attempt.registration is not None and not attempt.registration.transaction


def _is_in_handler(attempt: Attempt) -> bool:
    """Return whether code of the handler may be running, which includes its commit."""
    scope = attempt.scope
    if scope is None:
        return False
    if scope.has_returned:
        return scope.runner is not None and (scope.is_committing or not scope.ended)
    has_task = _is_call(attempt) and scope.runner is not None
    return has_task or scope.await_check.token is not None or bool(threads_of(scope))


def _roll_back_commit(scope: ContextScope) -> None:
    """Release the locks of a thread's abandoned commit, or its failure could not be recorded."""
    joined, scope.joined = scope.joined, None  # once is enough
    # Another client's connection may be back in its pool, and in use for another transaction.
    if joined is not None and is_sqlalchemy(joined.connection) and isinstance(scope.runner, int):
        Thread(target=roll_back_from_outside, args=(joined.connection,), daemon=True).start()


def _has_children(attempt: Attempt) -> bool:
    """Return whether the handler has left a process running that must end with it."""
    scope = attempt.scope
    has_succeeded = isinstance(attempt.outcome, Result)
    if scope is None or has_succeeded or (scope.has_returned and attempt.forced is None):
        return False
    work = work_of(scope.await_check)
    return bool(work.running_children() or work.running_untracked())
