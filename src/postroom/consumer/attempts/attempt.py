"""Make one attempt at a message, whether it was delivered by a broker or stored in the inbox."""

from collections.abc import Awaitable, Mapping, Sequence
from functools import partial

from postroom import events
from postroom._internal.cache import BoundedCache
from postroom._internal.observers import Observers
from postroom.connections import outage, persistently_async
from postroom.connections.commit_guard import EndedByHandler
from postroom.connections.outages import (
    caused_by_data,
    caused_by_server,
    conflict,
)
from postroom.consumer.attempts.active import ActiveTasks
from postroom.consumer.attempts.admission import NOT_ADMITTED, Admission, NotAdmittedError
from postroom.consumer.attempts.calls import CallFailedError, CallRunner
from postroom.consumer.attempts.crash_loops import CrashLoopGuard
from postroom.consumer.attempts.deduplication import (
    BatchFailedError,
    Deduplicator,
    NotBegunError,
    is_cancelled,
)
from postroom.consumer.attempts.invocations import Call
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.turns import process_turns
from postroom.consumer.failures import (
    AmbiguousError,
    OutageClassifier,
    from_handler,
    hide_if_sensitive,
    reason_of,
    reason_without_sql,
    requested_retry,
)
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.result import (
    AttemptOutcome,
    BatchOutcome,
    Failed,
    Locked,
    Result,
    Split,
    Unavailable,
)
from postroom.consumer.transactions.database import ConsumerDatabase
from postroom.consumer.transactions.locks import LockTimeoutError
from postroom.consumer.versions import VersionGapError, VersionTracker
from postroom.errors import SettingsError, printable
from postroom.message import Message
from postroom.retry import RetryAfter
from postroom.tracing import NO_SPAN, ProcessSpan, tracer


def _record(span: ProcessSpan, outcome: AttemptOutcome) -> str:
    """Record a failure on the span, and return the outcome's name."""
    if isinstance(outcome, Result):
        return outcome.value
    if outcome is NOT_ADMITTED:
        return "waiting"
    if isinstance(outcome, Unavailable):
        return "unavailable"
    if isinstance(outcome, Locked) or isinstance(outcome.error, VersionGapError):
        return "waiting"
    span.fail(outcome.error)
    return "failed"


async def _traced(work: Awaitable[AttemptOutcome], span: ProcessSpan) -> AttemptOutcome:
    ended = "interrupted"
    try:
        outcome = await work
        ended = _record(span, outcome)
    except BaseException as error:
        span.fail(error)
        raise
    finally:
        span.end(ended)
    return outcome


class AttemptRunner:
    """Runs a message's handler in a transaction, and distinguishes failures from outages."""

    def __init__(
        self,
        options: ConsumerOptions,
        database: ConsumerDatabase,
        versions: VersionTracker,
        *,
        active: ActiveTasks,
        observers: Observers,
        driver: str,
    ) -> None:
        """`driver` is the name of the broker's driver, for spans; empty if it is unknown."""
        self._consumer = options.name
        self._driver = driver
        self._handlers = options.handlers
        self._max_bytes = options.max_payload_bytes
        self._failures = options.failures
        self._clock = options.clock
        self._active = active
        self._database = database
        self._versions = versions
        self._observers = observers
        self._deduplicator = Deduplicator(options, database, versions, observers)
        self.calls = CallRunner(options, self._deduplicator, observers)
        self._crash_loops = CrashLoopGuard(options, database)
        self.delayed = BoundedCache[str, RetryAfter]()
        """By message id: a request that the next attempt must apply, without another call."""
        self._outages = OutageClassifier(options.clock)
        self._turns = process_turns()
        self._attempt_uncounted = partial(self._turns.share, self._attempt)
        self._apply = self._apply_either if options.handlers.has_calls else self._transact
        self._try = self._with_token if options.rate_limit else self._decode_and_apply

    def attempt(self, attempt: Attempt) -> Awaitable[AttemptOutcome]:
        """Apply the message unless it already took effect, and return the outcome.

        It passes through only the layers that it needs.
        """
        if not self._database.is_begin_verified:
            return self._verify_and_attempt(attempt)
        run = self._attempt_suspect if attempt.suspect else self._attempt_uncounted
        span = tracer().process(attempt.message, attempt.number, self._consumer, self._driver)
        if span is NO_SPAN:
            return run(attempt)
        attempt.span = span
        return _traced(run(attempt), span)

    async def _verify_and_attempt(self, attempt: Attempt) -> AttemptOutcome:
        reason = await self._database.verify_begin()
        return await self.attempt(attempt) if reason is None else Unavailable(reason)

    async def _attempt_suspect(self, attempt: Attempt) -> AttemptOutcome:
        try:
            return await self._crash_loops.run(
                attempt.name or attempt.message.id,
                attempt.number,
                partial(self._attempt, attempt),
                marked=attempt.name is None and self._handlers.uses_inbox(attempt.message),
                after_crash=attempt.after_crash,
                admission=attempt.admission,
            )
        except NotAdmittedError:
            return NOT_ADMITTED

    async def attempt_batch(
        self,
        messages: Sequence[Message | None],
        suspects: Mapping[int, str],
        *,
        admission: Admission,
        is_head: bool,
    ) -> BatchOutcome:
        """Apply all the messages in one transaction, as their first attempt.

        None in `messages` stands for one that the caller wants attempted alone. `suspects` maps
        indexes to the ids of messages that may have crashed a process. Raises LockTimeoutError if
        another transaction has locked one of the inbox rows.
        """
        began = self._clock.elapsed()
        calls: dict[str, Call] = {}
        for index, message in enumerate(messages):
            call = None if message is None else self._batch_call(message)
            if call is None or call.message.id in calls:
                return Split(index)
            calls[call.message.id] = call
        work = partial(self._apply_batch, is_head, bool(suspects), admission)
        batch = [*calls.values()]
        if suspects:
            outcome = await self._crash_loops.run_batch(suspects, partial(work, batch), admission)
        else:
            outcome = await self._turns.share(work, batch)
        if outcome is Result.DONE:
            seconds = self._clock.elapsed() - began
            consumer = self._consumer
            done = [call.message for call in calls.values()]
            for message in done:
                self._outages.forget(message.id)
                self._versions.committed(message)
            self._observers.emit_each(
                lambda message: events.Committed(
                    consumer=consumer, message=message, seconds=seconds
                ),
                done,
            )
        return outcome

    def may_share_batch(self, message: Message) -> bool:
        """Return False if the message's version is checked, or its handler has no transaction."""
        return not (self._versions.applies_to(message) or self._handlers.is_call(message))

    async def close(self) -> None:
        """Take back the counted starts that no handler followed."""
        await self._crash_loops.close()

    def forget(self, message: Message) -> None:
        """Drop the error history of a message that will not be retried."""
        self._deduplicator.stopped.pop(message.id, None)
        self._outages.forget(message.id)

    async def _attempt(self, attempt: Attempt) -> AttemptOutcome:
        message = attempt.message
        if message.id in self.delayed and (delay := await self._take_delay(message)):
            return delay
        began = self._clock.elapsed()
        outcome: AttemptOutcome
        try:
            outcome = await self._apply(attempt)
        except BaseException as error:
            outcome = await self._failed(attempt, error)
        # `ignore` never applies to Unavailable: ignoring an outage would lose the effect.
        if isinstance(outcome, Failed) and self._failures.action(outcome.error) == "ignore":
            outcome = await self._ignore(attempt)
        if outcome is Result.DUPLICATE and message.id in self._active.stored:
            outcome = Result.STORED  # stored while it waited for its transaction
        if isinstance(outcome, Result):
            self._committed(outcome, message, self._clock.elapsed() - began)
        return outcome

    async def _take_delay(self, message: Message) -> Failed | Unavailable | None:
        request = self.delayed.pop(message.id)
        reason = await self._check(self._deduplicator.unmark(message))
        if reason is not None:
            return Unavailable(reason)
        return None if message.id in self._deduplicator.stopped else Failed(request)

    def _apply_either(self, attempt: Attempt) -> Awaitable[Result]:
        if self._handlers.is_call(attempt.message):
            return self.calls.apply(attempt)
        return self._transact(attempt)

    def _transact(self, attempt: Attempt) -> Awaitable[Result]:
        return persistently_async(partial(self._try, attempt), self._clock)

    def _decode_and_apply(self, attempt: Attempt) -> Awaitable[Result]:
        # For each try, because a handler may change its event.
        handler, event = self._handlers.of(attempt.message, self._max_bytes)
        return self._deduplicator.apply(attempt, handler, event)

    async def _with_token(self, attempt: Attempt) -> Result:
        await attempt.admission.require_token()  # a try after a deadlock is another start
        return await self._decode_and_apply(attempt)

    async def _ignore(self, attempt: Attempt) -> AttemptOutcome:
        """Write only the inbox row."""
        try:
            return await persistently_async(partial(self._deduplicator.apply, attempt), self._clock)
        except BaseException as error:
            return await self._failed(attempt, error)

    async def _failed(self, attempt: Attempt, error: BaseException) -> AttemptOutcome:
        if isinstance(error, NotAdmittedError):
            return NOT_ADMITTED
        if not isinstance(error, NotBegunError):
            hide_if_sensitive(error, [attempt.message])
        if isinstance(error, CallFailedError):
            raised = error.__cause__ or error
            raised.__traceback__ = from_handler(raised)
            return self._by_policy(requested_retry(raised) or raised)
        if is_cancelled() or isinstance(error, KeyboardInterrupt):
            raise error
        cause = error.__cause__ if isinstance(error, NotBegunError) else None
        if isinstance(cause, SettingsError):
            raise cause from None
        error.__traceback__ = from_handler(error)
        if not isinstance(error, VersionGapError):
            attempt.span.fail(cause or error)
        message = attempt.message
        reason = await self._check(self._deduplicator.unmark(message))
        if reason is not None:
            return Unavailable(reason)
        return self._refused_retry(message, error) or await self._classify(message, error)

    def _refused_retry(self, message: Message, error: BaseException) -> Failed | None:
        """Return the final failure of a handler that has committed, unless its error is ignored."""
        reason = self._deduplicator.stopped.get(message.id)
        if reason is None or self._failures.action(error) == "ignore":
            return None
        refusal = EndedByHandler(reason).with_traceback(error.__traceback__)
        refusal.__cause__ = None if isinstance(error, EndedByHandler) else error
        return Failed(refusal)

    def _batch_call(self, message: Message) -> Call | None:
        """Return the call for a message; None if it is likely to fail the whole batch."""
        if not self.may_share_batch(message) or message.id in self.delayed:
            return None
        if message.id in self._deduplicator.stopped:
            return None
        try:
            handler, event = self._handlers.of(message, self._max_bytes)
        except Exception:
            return None
        return Call(handler, event, message, 1)

    async def _apply_batch(
        self, is_head: bool, suspect: bool, admission: Admission, calls: Sequence[Call]
    ) -> BatchOutcome:
        messages = [call.message for call in calls]
        span, spans = tracer().process_batch(messages, self._consumer, self._driver)
        is_retry = False

        def work() -> Awaitable[bool]:
            nonlocal is_retry
            for index, call in enumerate(calls if is_retry else ()):
                try:  # the handlers of the last try may have changed their events
                    _, call.event = self._handlers.of(call.message, self._max_bytes)
                except Exception as error:
                    raise BatchFailedError(index) from error
            is_retry = True
            return self._deduplicator.apply_batch(
                calls, admission=admission, is_head=is_head, suspect=suspect, span=span, spans=spans
            )

        ended = "interrupted"
        try:
            if await persistently_async(work, self._clock):
                ended = Result.DONE.value
                return Result.DONE
            ended = "divided"
            reason = "one message is a duplicate, or must wait for a stored message of its key"
            index = len(calls) // 2
        except BatchFailedError as failure:
            hide_if_sensitive(failure, messages)
            error = failure.__cause__ or failure
            span.fail(error)
            if is_cancelled() or isinstance(error, KeyboardInterrupt | LockTimeoutError):
                raise error from None
            ended = "divided"
            reason = reason_of(error)
            index = failure.index
            request = requested_retry(error)
            if request:
                self.delayed.update((message.id, request) for message in failure.heads)
        finally:
            span.end(ended)
        self._observers.emit(
            events.BatchDivided(consumer=self._consumer, count=len(calls), error=reason)
        )
        return Split(index)

    def _committed(self, result: Result, message: Message, seconds: float) -> None:
        """Record that the message's transaction committed, and emit its event."""
        if result is not Result.STORED:
            self._deduplicator.stopped.pop(message.id, None)
        self._outages.forget(message.id)
        self._versions.committed(message)
        event: events.Event
        if result is Result.DONE:
            event = events.Committed(consumer=self._consumer, message=message, seconds=seconds)
        elif result is Result.STORED:
            event = events.Stored(consumer=self._consumer, message=message)
        else:
            stale = result is Result.STALE
            event = events.Duplicate(consumer=self._consumer, message=message, stale=stale)
        self._observers.emit(event)

    async def _classify(self, message: Message, error: BaseException) -> AttemptOutcome:
        """Attribute the error to the message or to an outage, by `OutageClassifier`'s rules."""
        request = requested_retry(error)
        if request:
            return Failed(request)
        suspected = outage(error)
        counts_at_once = self._failures.names(error)
        is_own = self._database.note_failure(error)
        if isinstance(error, NotBegunError):
            error = error.__cause__ or error
            counts_at_once = False
            if suspected is not None or not caused_by_data(error):
                return await self._classify_before_handler(message, error, is_own)
            suspected = reason_without_sql(error)
        elif is_own:
            # Rejected data counts at once, unless a trigger or a limit rejects the probe's too.
            suspected = suspected or reason_without_sql(error)
            counts_at_once = caused_by_data(error)
        if suspected is not None:
            if not counts_at_once and self._outages.is_first(message.id):
                return Unavailable(printable(suspected))
            reason = await self._check(self._database.probe())
            if reason is not None:
                self._outages.forget(message.id)
                return Unavailable(reason)
            if not counts_at_once and self._outages.is_uncounted(message.id):
                return Failed(AmbiguousError(reason_of(error)))
        return self._by_policy(error)

    def _by_policy(self, error: BaseException) -> Failed | Unavailable:
        if self._failures.action(error) == "pause":
            return Unavailable(reason_of(error))
        return Failed(error)

    async def _classify_before_handler(
        self, message: Message, error: BaseException, is_own: bool
    ) -> Locked | Unavailable:
        """Classify a database failure before the handler: one locked row, or an outage."""
        database = self._database
        timed_out = is_own and (conflict(error) or caused_by_server(error))
        if not (
            database.locks.has_row_locks and (timed_out or isinstance(error, LockTimeoutError))
        ):
            return Unavailable(printable(outage(error) or reason_without_sql(error)))
        reason = await self._check(database.probe())
        if reason is not None:
            return Unavailable(reason)
        return Locked(database.locks.postpone(message))

    async def _check(self, check: Awaitable[str | None]) -> str | None:
        """Return why the database cannot be used now, whether the error is transient or not."""
        try:
            return await self._database.with_timeout(check)
        except Exception as error:
            return reason_of(error)
