"""Replay dead messages in batches: a canary first, at a limited rate, until failures return.

A message has succeeded once it is handled or, for an outbox row, confirmed by the broker. It has
failed if it is dead again or awaits a retry. Failures of the messages that were held behind a
replayed one count towards `max_failures`, but not in `failed`.

A message that dies again can be overtaken within its batch, unless it is parked. It can also end up
behind messages without a version that have the same key and came from the same put.
"""

import asyncio
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any, Self

from postroom._internal.arguments import check_fields
from postroom._internal.clock import Clock, SystemClock, span
from postroom._internal.tasks import to_its_end
from postroom.errors import InboxUnknown, InvalidOperation
from postroom.operations.changes.execute import Executor
from postroom.operations.changes.model import ReplayProgress, Stop
from postroom.operations.changes.order import MAX_BATCH, Key, batches
from postroom.operations.changes.refs import MessageRef, by_source
from postroom.operations.changes.watchers import LetterWatcher, ReplayResult, RowWatcher, Watcher
from postroom.operations.dead.sources import BrokerSource, MessageSource, StoreSource
from postroom.operations.notices import counted, first_line
from postroom.operations.sources import Sources

_BATCH = 100
"""Messages per batch without a rate; at most so many fail before the replay stops."""
_FIRST_POLL, _MAX_POLL = 0.02, 0.5
"""Seconds between two checks for outcomes; the interval doubles while nothing happens."""
_Origin = tuple[MessageSource, str]
"""A source and a route."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplayControl:
    """The options of a controlled replay. Raises InvalidOperation for an invalid one.

    A batch is one second's worth of `rate`, or 100 without one. Nothing is replayed twice, and
    after a failure the key's later batches stay dead.
    """

    canary: int = 0
    """Replay so many messages first, and continue only if all of them succeed."""
    rate: float | None = None
    """The maximum number of messages per second."""
    max_failures: int = 0
    """How many messages after the canary may fail before the replay stops."""
    timeout: timedelta = timedelta(seconds=30)
    """The longest wait for the next outcome, or for a relay or consumer to run."""
    on_progress: Callable[[ReplayProgress], object] | None = None
    """Called with each new state, also with the last one before a cancellation or an error."""
    clock: Clock = field(default_factory=SystemClock)

    def __post_init__(self) -> None:
        """Reject values with which the replay could not proceed."""
        check_fields(self, InvalidOperation)
        if min(self.canary, self.max_failures) < 0:
            raise InvalidOperation("canary and max_failures cannot be negative")
        if self.rate is not None and not 0 < self.rate < math.inf:
            raise InvalidOperation(f"rate must be a positive number, not {self.rate}")
        if self.timeout <= timedelta(0):
            raise InvalidOperation("timeout must be longer than 0")


class _Stopped(Exception):
    """Ends the replay early."""

    def __init__(self, kind: Stop, detail: str) -> None:
        super().__init__(detail)
        self.kind = kind


class ControlledReplay:
    """One run over a fixed list of messages, so that none is replayed twice.

    A batch starts only when the previous one has its outcomes. That keeps the order of a key
    across batches and sources, and bounds the number of new failures. The messages that a batch
    unblocks are awaited too, and their failures count.
    """

    def __init__(self, watchers: Mapping[_Origin, Watcher], control: ReplayControl) -> None:
        self._watchers = watchers
        self._control = control
        self._clock = control.clock
        self._state = ReplayProgress(total=0, phase="replay")
        self._running: set[_Origin] = set()
        self._failed_keys: set[Key] = set()
        self._blocked: dict[MessageRef, str] = {}
        self._unblocked_failures = 0
        self._versions: dict[Key, int] = {}
        """The highest version of each key that has succeeded."""
        self._next_at = -math.inf
        """When the rate allows the next batch."""

    @classmethod
    async def prepare(
        cls, sources: Sources, refs: Sequence[MessageRef], control: ReplayControl
    ) -> Self:
        """Find where the outcomes will appear; raises InboxUnknown."""
        watchers: dict[_Origin, Watcher] = {}
        for source, route in by_source(refs):
            if isinstance(source, StoreSource):
                watchers[source, route] = RowWatcher(source.database.store, route)
            else:
                watchers[source, route] = await _letter_watcher(sources, source)
        return cls(watchers, control)

    async def run(self, refs: Sequence[MessageRef], executor: Executor) -> ReplayProgress | None:
        """Replay the messages in this order; return the last state, or None without messages."""
        if not refs:
            return None
        canary, self._state = self._control.canary, replace(self._state, total=len(refs))
        try:
            if canary:
                self._report(phase="canary")
                await self._replay(refs[:canary], executor)
            if refs[canary:]:
                self._report(phase="replay")
                await self._replay(refs[canary:], executor)
        except _Stopped as stop:
            self._report(phase="done", stopped=stop.kind, detail=str(stop))
        except asyncio.CancelledError:
            self._report(phase="done", stopped="cancelled", detail="the replay was interrupted")
            raise
        else:
            self._report(phase="done", detail=self._blocked_detail())
        return self._state

    async def _replay(self, refs: Sequence[MessageRef], executor: Executor) -> None:
        rate = self._control.rate
        size = _BATCH if rate is None else max(1, min(int(rate), MAX_BATCH))
        for planned in batches(refs, size):
            # The later messages of a failed key stay dead, or they would overtake.
            batch = [one for one in planned if (one.route, one.key) not in self._failed_keys]
            if not batch:
                continue
            if (delay := self._next_at - self._clock.elapsed()) > 0:
                await self._clock.sleep(delay)
            await self._wait_until_running(batch)
            if rate is not None:
                self._next_at = self._clock.elapsed() + len(batch) / rate
            behind = await self._waiting_behind(batch)
            # A cancellation must not separate a change from its count.
            await self._wait_for_outcomes(await to_its_end(self._queue(batch, executor)))
            for start in range(0, len(behind), MAX_BATCH):
                part = behind[start : start + MAX_BATCH]
                unblocked = [ref for ref in part if (ref.route, ref.key) not in self._failed_keys]
                await self._wait_for_outcomes(unblocked, replayed=False)

    async def _waiting_behind(self, batch: Sequence[MessageRef]) -> list[MessageRef]:
        waiting: list[MessageRef] = []
        for origin, refs in by_source(batch).items():
            if isinstance(watcher := self._watchers[origin], RowWatcher):
                waiting += await watcher.waiting_behind(refs)
        return waiting

    async def _queue(self, batch: Sequence[MessageRef], executor: Executor) -> list[MessageRef]:
        """Replay the batch; return the messages to wait for."""
        queued: list[MessageRef] = []
        for refs in by_source(batch).values():
            count = await executor.change(refs)
            self._report(replayed=self._state.replayed + count)
            queued += refs if count else ()
        return queued

    async def _wait_until_running(self, batch: Sequence[MessageRef]) -> None:
        """Wait for a process that takes the messages; without one, they would only pile up."""
        for origin in by_source(batch).keys() - self._running:
            polls = self._polls()
            while (problem := await self._watchers[origin].not_running()) is not None:
                if (delay := next(polls, None)) is None:
                    raise _Stopped("not_running", problem)
                self._report(detail=f"waiting, because {problem}")
                await self._clock.sleep(delay)
            self._running.add(origin)
            self._report(detail=None)

    async def _wait_for_outcomes(
        self, pending: Sequence[MessageRef], *, replayed: bool = True
    ) -> None:
        """Wait until each message has an outcome, or until no further one comes in time."""
        polls = self._polls()
        while pending:
            if (delay := next(polls, None)) is None:
                self._stop_on_failures()
                raise await self._timed_out(pending)
            await self._clock.sleep(delay)
            found: dict[MessageRef, ReplayResult] = {}
            for origin, refs in by_source(pending).items():
                found |= await self._watchers[origin].outcomes(refs)
            self._note_versions(found)
            if not replayed:
                found = self._without_due(found)
            if found:
                record = self._record if replayed else self._record_unblocked
                record([(one, found[one]) for one in pending if one in found])
                pending, polls = [one for one in pending if one not in found], self._polls()
            elif delay == _MAX_POLL:
                # The rest of the batch may be queued behind a failed message until its last retry.
                self._stop_on_failures()
        self._stop_on_failures()
        if self._state.phase == "canary" and (detail := self._blocked_detail()):
            raise _Stopped("blocked", detail)

    def _polls(self) -> Iterator[float]:
        """Yield the seconds to wait before each check, until the timeout."""
        deadline = self._clock.elapsed() + self._control.timeout.total_seconds()
        delay = _FIRST_POLL
        while (left := deadline - self._clock.elapsed()) > 0:
            yield min(delay, left)
            delay = min(2 * delay, _MAX_POLL)

    def _record(self, outcomes: Sequence[tuple[MessageRef, ReplayResult]]) -> None:
        state = self._state
        for ref, outcome in outcomes:
            if outcome.kind == "succeeded":
                # A message that another operator has just changed was not counted as replayed.
                state = replace(state, succeeded=state.succeeded + bool(state.pending))
                continue
            if ref.key is not None:
                self._failed_keys.add((ref.route, ref.key))
            if outcome.kind == "blocked":
                self._blocked[ref] = outcome.reason
                continue
            if state.failed_id is None:
                error = first_line(outcome.reason)
                state = replace(state, failed_id=ref.id, error=error)
            state = replace(state, failed=state.failed + 1)
        self._publish(state)

    def _note_versions(self, outcomes: Mapping[MessageRef, ReplayResult]) -> None:
        for ref, outcome in outcomes.items():
            if outcome.kind == "succeeded" and ref.version is not None:
                key = ref.route, ref.key
                self._versions[key] = max(ref.version, self._versions.get(key, ref.version))

    def _without_due(
        self, outcomes: Mapping[MessageRef, ReplayResult]
    ) -> dict[MessageRef, ReplayResult]:
        """Leave out the keys that only look blocked, because their next version is about to run."""
        blocked = {ref for ref, outcome in outcomes.items() if outcome.kind == "blocked"}
        due = {
            (ref.route, ref.key)
            for ref in blocked
            if ref.version is not None
            and self._versions.get((ref.route, ref.key)) == ref.version - 1
        }
        return {
            ref: outcome
            for ref, outcome in outcomes.items()
            if ref not in blocked or (ref.route, ref.key) not in due
        }

    def _record_unblocked(self, outcomes: Sequence[tuple[MessageRef, ReplayResult]]) -> None:
        for ref, outcome in outcomes:
            if outcome.kind == "failed":
                self._unblocked_failures += 1
                self._failed_keys.add((ref.route, ref.key))
                if self._state.failed_id is None:
                    self._report(failed_id=ref.id, error=first_line(outcome.reason))

    def _stop_on_failures(self) -> None:
        failed, unblocked = self._state.failed, self._unblocked_failures
        canary = self._state.phase == "canary"
        if failed + unblocked <= (0 if canary else self._control.max_failures):
            return
        causes = []
        if failed:
            causes.append(
                f"{counted(failed, 'canary message' if canary else 'message')} failed again"
            )
        if unblocked:
            causes.append(f"{counted(unblocked, 'message')} that the replay had unblocked failed")
        raise _Stopped("failed", ", and ".join(causes))

    async def _timed_out(self, pending: Sequence[MessageRef]) -> _Stopped:
        for origin in by_source(pending):
            if (problem := await self._watchers[origin].not_running()) is not None:
                return _Stopped("not_running", problem)
        in_broker = isinstance(pending[0].source, BrokerSource)
        why = "it may wait for a retry, or behind a backlog" if in_broker else "it is still queued"
        return _Stopped(
            "timeout",
            f"message {pending[0].id} has no outcome after {span(self._control.timeout)}: {why}",
        )

    def _blocked_detail(self) -> str | None:
        return next((f"message {ref.id} {why}" for ref, why in self._blocked.items()), None)

    def _report(self, **changes: Any) -> None:
        self._publish(replace(self._state, **changes))

    def _publish(self, state: ReplayProgress) -> None:
        changed, self._state = state != self._state, state
        if changed and self._control.on_progress is not None:
            self._control.on_progress(state)


async def _letter_watcher(sources: Sources, source: BrokerSource) -> LetterWatcher:
    home = (await sources.inboxes()).get(source.consumer)
    if home is None or home.down:
        raise InboxUnknown(
            f"the inbox of {source.consumer} was not found or cannot be read, so a controlled "
            "replay cannot tell whether its dead letters succeed",
            fix="pass the consumer in `consumers`, or replay without `control`",
        )
    letters = await (source if source.ids is None else replace(source, ids=None)).letters()
    return LetterWatcher(source, home.store, [letter.position for letter in letters])
