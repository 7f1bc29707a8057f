"""What only tasks need: ticks, debounces, hooks at an expiry, clock checks and time limits."""

from collections.abc import Callable
from datetime import datetime, timedelta

from postroom.codecs.unique import DEBOUNCE
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.failure_hooks import CALL_EXPIRED
from postroom.consumer.failures import warning
from postroom.consumer.result import Unavailable
from postroom.consumer.stored.debounces import DebouncedCalls
from postroom.consumer.stored.hung_handlers import HungHandlers
from postroom.consumer.stored.outcomes import HANDLED, RowOutcomes
from postroom.consumer.stored.read_ahead import ReadAhead, Row
from postroom.consumer.stored.ticks import StaleTicks
from postroom.message import Entry, made_at
from postroom.relay.plan import EXPIRED, Plan
from postroom.store.outcome import Outcome
from postroom.store.tasks import TICK

_MAX_CLOCK_SKEW = timedelta(minutes=1)


class TaskSteps:
    """The steps around an attempt of `InboxWorker`; a plain message passes through them."""

    def __init__(
        self,
        parts: SharedParts,
        ahead: ReadAhead,
        outcomes: RowOutcomes,
        now: Callable[[], datetime],
    ) -> None:
        """`now` returns the store's time."""
        self._parts = parts
        self._outcomes = outcomes
        self._now = now
        self._stale_ticks = StaleTicks(parts, ahead)
        self._hung = HungHandlers(parts)
        self._debounced = DebouncedCalls(parts)
        self._checks_clocks = parts.options.broker is None and parts.database.locks.has_row_locks

    def forget(self) -> None:
        """Drop what a failover has outdated."""
        self._debounced.forget()

    def queue_expired_calls(self, todo: Plan) -> None:
        """Leave the expired calls with a hook to `run`, which may wait for an inbox row."""
        calls = {
            settled.entry.seq: settled.entry
            for settled in todo.give_up
            if settled.outcome is EXPIRED and self._outcomes.may_have_hook(settled.entry.message)
        }
        if calls:
            todo.send = sorted([*todo.send, *calls.values()], key=lambda entry: entry.seq)
            todo.give_up = [settled for settled in todo.give_up if settled.entry.seq not in calls]

    def handles_expiry(self, row: Row) -> bool:
        """Return whether the row must get to `run` even after its expiry, for its hook."""
        message = row.entry.message
        return message.expires_at is not None and self._outcomes.may_have_hook(message)

    def runs_alone(self, row: Row) -> bool:
        """Return whether the row needs a step that a batch would leave out."""
        headers = row.entry.message.headers
        return self.handles_expiry(row) or TICK in headers or DEBOUNCE in headers

    def needs_token(self, row: Row) -> bool:
        """The hooks of expired calls would use up the rate, and make newer calls expire too."""
        return CALL_EXPIRED not in row.entry.message.headers

    async def run(self, row: Row, attempt: Attempt) -> Outcome | Unavailable:
        """Make the attempt, unless the row has expired, is skipped or must wait."""
        message = row.entry.message
        if message.expires_at and message.expires_at <= self._now() and self.handles_expiry(row):
            return await self._outcomes.of_expired(row)
        if message.deliver_at is not None and self._checks_clocks:
            self._check_callers_clock(row.entry)
        if TICK in message.headers:
            if await self._stale_ticks.skip(row, attempt.admission):
                return HANDLED
            attempt.message = row.entry.message  # it may have been marked as sensitive
        is_debounced = DEBOUNCE in message.headers
        if is_debounced and await self._debounced.skip(row):
            return HANDLED
        if self._hung.may_exist and not attempt.is_recovered:
            postponed = await self._hung.postponement(attempt, self._now())
            if postponed is not None:
                return postponed
        if is_debounced:
            result = await self._debounced.run(row, attempt)
        else:
            result = await self._parts.attempts.run(attempt)
        return await self._outcomes.of(row, attempt, result)

    def _check_callers_clock(self, entry: Entry) -> None:
        """Warn once if the caller's time, taken from the id, is far from the database's."""
        callers_time = made_at(entry.message.id)
        if callers_time is None or entry.created_at is None:
            return
        if abs(callers_time - entry.created_at) > _MAX_CLOCK_SKEW:
            self._checks_clocks = False
            problem = (
                f"the delay of {entry.message.id} counts from {callers_time.isoformat()} by its "
                f"caller's clock, but the database stored it at {entry.created_at.isoformat()}"
            )
            fix = (
                "unless it was stored late, synchronize the clocks; `postroom doctor` compares them"
            )
            self._parts.observers.emit(warning(self._parts.options.name, problem, fix))
