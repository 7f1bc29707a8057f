"""Decide whether a failed attempt is the fault of its message, or of an outage.

Invariant: an outage counts as no attempt. Otherwise a long one would dead-letter every message, and
the policy `ignore` would drop their effects.
"""

import math
import time
from collections.abc import Awaitable
from contextlib import suppress

from postroom._internal.cache import BoundedCache
from postroom._internal.clock import Clock
from postroom._internal.printable import printable
from postroom.connections.failures.outages import (
    caused_by_data,
    caused_by_server,
    conflict,
    connection_lost,
    disk_full,
    failed_statement,
    network_failure,
    outage,
    transaction_timed_out,
)
from postroom.connections.handlers.commit_guard import EndedByHandler
from postroom.consumer.attempts.admission import NOT_ADMITTED, NotAdmittedError
from postroom.consumer.attempts.calls import CallFailedError
from postroom.consumer.attempts.deduplication import NotBegunError, is_cancelled
from postroom.consumer.attempts.parts import AttemptParts
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.derived import failure_policy
from postroom.consumer.failures import (
    AmbiguousError,
    FailurePolicy,
    from_handler,
    hide_if_sensitive,
    reason_of,
    reason_without_sql,
    requested_retry,
)
from postroom.consumer.result import AttemptOutcome, Failed, Locked, Unavailable
from postroom.consumer.transactions.database import CLAIM_STATEMENTS
from postroom.consumer.transactions.locks import LockTimeoutError
from postroom.consumer.versions import VersionGapError
from postroom.errors import CodecUnavailable, HandlerTimeout, SettingsError
from postroom.message import Message
from postroom.policies.retry import RetryAfter
from postroom.store.statement import Statement

_MAX_UNCOUNTED = 5
_MIN_SECONDS = 10.0
_HAS_IDLE_TIMEOUT = (
    "select 1 from pg_settings where name = 'idle_in_transaction_session_timeout' "
    "and cast(setting as bigint) between 1 and cast(:ms as bigint)"
)
_IDLE_TIMEOUT = (
    "the handler lost its connection again, and ran for longer than the server's "
    "idle_in_transaction_session_timeout; raise that, or use transaction=False"
)


class OutageClassifier:
    """Distinguishes database outages from handler errors. Outages do not count as attempts.

    An error such as "database is locked" usually means an outage, which affects every message. But
    a handler can cause the same error: through a second database, a lock of its own, or a pause
    longer than the server's idle-in-transaction timeout. These rules separate the two cases:

    - A full disk is an outage, however long it lasts. So is an error after which a probe fails.
    - A message's first such error is treated as an outage without a probe.
    - From the second one on, only that message waits and the others continue. It is retried without
      counting until it has failed more than `_MAX_UNCOUNTED` times over at least `_MIN_SECONDS`,
      with a successful probe after each failure. After that, the error counts like any other.

    The same rules apply when a handler's put or the commit fails, unless its data was rejected. The
    probe then repeats the failed statement.

    So sessions that are terminated repeatedly for a few seconds cost no message an attempt.
    """

    def __init__(self, clock: Clock) -> None:
        """Start with no recorded errors."""
        self._clock = clock
        self._history = BoundedCache[str, tuple[int, float]]()
        """By id: how many errors resembled an outage, and since when; an eviction resets that."""

    def forget(self, message_id: str) -> None:
        """Reset a message's record: it succeeded, was dead-lettered, or hit a real outage."""
        self._history.pop(message_id, None)

    def has_errors(self, message_id: str) -> bool:
        """Return whether an earlier error of the message resembled an outage."""
        return message_id in self._history

    def is_first(self, message_id: str) -> bool:
        """Record the error and return True if it is the message's first; otherwise return False."""
        if message_id in self._history:
            return False
        self._history[message_id] = (1, self._clock.elapsed())
        return True

    def is_uncounted(self, message_id: str) -> bool:
        """Record an error that occurred with the database up; return whether it goes uncounted."""
        now = self._clock.elapsed()
        times, since = self._history.get(message_id, (0, now))
        self._history[message_id] = (times + 1, since)
        return times < _MAX_UNCOUNTED or now - since < _MIN_SECONDS


class FailureClassifier:
    """Turns the error of an attempt into its outcome."""

    def __init__(self, parts: AttemptParts) -> None:
        options = parts.options
        self._has_batches = options.batch > 1
        self._peers = parts.peers
        self._cancellations = parts.cancellations
        self._policy = failure_policy(options)
        self._handlers = options.handlers
        self._database = parts.database
        self._deduplicator = parts.deduplicator
        self._outages = OutageClassifier(options.clock)
        self._carried_over = BoundedCache[str, RetryAfter | HandlerTimeout]()
        """By message id; the handler of an evicted message is called once more."""

    async def classify(self, attempt: Attempt, error: BaseException) -> AttemptOutcome:
        """Return the outcome; raise a cancellation, and the error of a wrong `begin`."""
        message = attempt.message
        if isinstance(error, NotAdmittedError):
            return NOT_ADMITTED
        is_lock = isinstance(error, LockTimeoutError) or conflict(error)
        self._database.locks.conflict_at = time.monotonic() if is_lock else -math.inf
        if not isinstance(error, NotBegunError):
            hide_if_sensitive(error, [message])
        if isinstance(error, CallFailedError):
            raised = error.__cause__ or error
            raised.__traceback__ = from_handler(raised)
            return self._by_policy(message, requested_retry(raised) or raised)
        if is_cancelled() or isinstance(error, KeyboardInterrupt):
            raise error
        cause = error.__cause__ if isinstance(error, NotBegunError) else None
        if isinstance(cause, SettingsError):
            raise cause from None
        error.__traceback__ = from_handler(error)
        if not isinstance(error, VersionGapError):
            attempt.span.fail(cause or error)
        reason = await self._check(self._deduplicator.unmark(message))
        if reason is not None:
            return Unavailable(reason)
        failed = self._refused_retry(message, error) or _claim_timeout(attempt, error)
        outcome = failed or await self._server_timeout(attempt, error)
        outcome = outcome or await self._network_outage(error)
        return outcome or await self._attribute(message, error)

    async def _network_outage(self, error: BaseException) -> Unavailable | None:
        """Probe the database after an error that a client or the handler may have raised."""
        if requested_retry(error) or not network_failure(error):
            return None
        reason = await self._check(self._database.probe())
        return None if reason is None else Unavailable(reason)

    async def _server_timeout(
        self, attempt: Attempt, error: BaseException
    ) -> Failed | Unavailable | None:
        """Count the attempt of a handler whose transaction the server ended for taking too long."""
        message = attempt.message
        if attempt.scope is None or attempt.leased is not None:
            return None
        if transaction_timed_out(error):
            return self._by_policy(message, error)
        # asyncpg and psycopg2 drop the server's reason, so ask after a second lost connection.
        is_postgresql = self._database.executor.store_driver == "postgresql"
        if is_postgresql and connection_lost(error) and self._outages.has_errors(message.id):
            values = {"ms": int(1000 * (time.monotonic() - attempt.started))}
            with suppress(Exception):  # then it is an outage
                if await self._database.write(Statement(_HAS_IDLE_TIMEOUT, [values])):
                    return self._by_policy(message, HandlerTimeout(_IDLE_TIMEOUT))
        return None

    def carry_over(self, message_id: str, error: RetryAfter | HandlerTimeout) -> None:
        """Keep an error that cannot be recorded now, as in a batch, for the message's next try."""
        if self._cancellations.of(message_id) is None:  # or it could outlast a replay
            self._carried_over[message_id] = error

    def has_carried_over(self, message: Message) -> bool:
        """Return whether the next try only has to record an error."""
        return message.id in self._carried_over

    async def take_carried_over(self, message: Message) -> Failed | Unavailable | None:
        """Return the outcome of the message's last run, which could not be recorded then."""
        error = self._carried_over.pop(message.id)
        reason = await self._check(self._deduplicator.unmark(message))
        if reason is not None:
            return Unavailable(reason)
        return None if self._deduplicator.why_stopped(message) else Failed(error)

    async def wait_for_peer(self, message: Message) -> Locked | None:
        """Return the outcome of a message with a locked inbox row, if a live worker runs it."""
        for worker in await self._peers.read():
            is_listed = any(attempt.message_id == message.id for attempt in worker.running)
            # Only one message of a batch is listed.
            ends_batch = self._has_batches and worker.state == "stopping" and worker.running
            if worker.is_alive and (is_listed or ends_batch):
                return Locked(self._database.locks.note_locked(message.id), by_peer=True)
        return None

    async def after_lock_timeout(self, message: Message) -> Locked:
        """Return the outcome of a message whose inbox row stayed locked."""
        return await self.wait_for_peer(message) or Locked(self._database.locks.postpone(message))

    def is_ignored(self, message: Message, error: BaseException) -> bool:
        """Return whether the message counts as handled despite this error."""
        return self._policy_for(message).action(error) == "ignore"

    def _policy_for(self, message: Message) -> FailurePolicy:
        return self._policy.for_message(message, self._handlers)

    def forget(self, message: Message, *, will_be_retried: bool = False) -> None:
        """Drop the error history of a message that is committed or dead."""
        self._outages.forget(message.id)
        if not will_be_retried:
            self._carried_over.pop(message.id, None)
            self._deduplicator.forget(message)

    def _refused_retry(self, message: Message, error: BaseException) -> Failed | None:
        """Return the final failure of a handler that has committed, unless its error is ignored."""
        reason = self._deduplicator.why_stopped(message)
        if reason is None or self.is_ignored(message, error):
            return None
        refusal = EndedByHandler(reason).with_traceback(error.__traceback__)
        refusal.__cause__ = None if isinstance(error, EndedByHandler) else error
        return Failed(refusal)

    async def _attribute(self, message: Message, error: BaseException) -> AttemptOutcome:
        request = requested_retry(error)
        if request:
            return Failed(request)
        outage_reason = None if isinstance(error, CodecUnavailable) else outage(error)
        counts_at_once = self._policy_for(message).names(error)
        is_own = self._database.note_failure(error)
        if isinstance(error, NotBegunError):
            error = error.__cause__ or error
            counts_at_once = False
            if outage_reason is not None or not caused_by_data(error):
                return await self._before_handler(message, error, is_own)
            outage_reason = reason_without_sql(error)
        elif is_own:
            # Rejected data counts at once, unless a trigger or a limit rejects the probe's too.
            outage_reason = outage_reason or reason_without_sql(error)
            counts_at_once = caused_by_data(error)
        if outage_reason is not None:
            # The probe would miss a full disk that has only the handler's table.
            if not counts_at_once and (disk_full(error) or self._outages.is_first(message.id)):
                return Unavailable(printable(outage_reason))
            reason = await self._check(self._database.probe())
            if reason is not None:
                self._outages.forget(message.id)
                return Unavailable(reason)
            if not counts_at_once and self._outages.is_uncounted(message.id):
                return Failed(AmbiguousError(reason_of(error)))
        return self._by_policy(message, error)

    def _by_policy(self, message: Message, error: BaseException) -> Failed | Unavailable:
        if self._policy_for(message).action(error) == "pause":
            return Unavailable(reason_of(error))
        return Failed(error)

    async def _before_handler(
        self, message: Message, error: BaseException, is_own: bool
    ) -> Locked | Unavailable:
        """Classify a database failure before the handler: one locked row, or an outage."""
        database = self._database
        timed_out = is_own and (conflict(error) or caused_by_server(error))
        may_be_lock = timed_out or isinstance(error, LockTimeoutError)
        if not (database.locks.has_row_locks and may_be_lock):
            return Unavailable(printable(outage(error) or reason_without_sql(error)))
        reason = await self._check(database.probe())
        if reason is not None:
            return Unavailable(reason)
        return await self.after_lock_timeout(message)

    async def _check(self, check: Awaitable[str | None]) -> str | None:
        """Return why the database cannot be used now, whether the error is transient or not."""
        try:
            return await self._database.with_timeout(check)
        except Exception as error:
            return reason_of(error)


def _claim_timeout(attempt: Attempt, error: BaseException) -> Failed | None:
    """Count no attempt while a finished call waits for a claim: another transaction holds it."""
    awaits_claim = attempt.leased is not None and failed_statement(error) in CLAIM_STATEMENTS
    if awaits_claim and (conflict(error) or caused_by_server(error)):
        return Failed(AmbiguousError(reason_without_sql(error)))
    return None
