"""Make the first attempt at several messages in one transaction.

Invariant: a batch commits whole, or has no effect and counts as no attempt. It is then split until
the message at fault is alone, so that one message's error is never charged to another.

A duplicate splits a batch too, so a long run of duplicates is no faster than without batches.
"""

import time
from collections.abc import Awaitable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from postroom import events
from postroom.connections import persistently_async
from postroom.connections.failures.outages import conflict
from postroom.connections.handlers.commit_guard import CommitGuard, commits_blocked
from postroom.consumer.attempts.admission import Admission, NotAdmittedError
from postroom.consumer.attempts.classification import FailureClassifier
from postroom.consumer.attempts.deduplication import Progress, is_cancelled
from postroom.consumer.attempts.parts import AttemptParts
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.derived import payload_limit
from postroom.consumer.failures import (
    CancelledByRequest,
    TimeLimitError,
    hide_if_sensitive,
    reason_of,
    requested_retry,
)
from postroom.consumer.handler_functions import BatchHandler
from postroom.consumer.registration import Handler, Registration
from postroom.consumer.result import BatchOutcome, Result, Split
from postroom.consumer.transactions.executor import Transaction
from postroom.consumer.transactions.locks import LockTimeoutError
from postroom.inbox import SeenBefore
from postroom.message import Message
from postroom.message.chain import CHAIN, header_of, start_batch
from postroom.message.derived_ids import refusing_puts_without_cause
from postroom.policies.retry import RetryAfter
from postroom.process.frames import clear_locals
from postroom.tracing import NO_SPAN, ProcessSpan, tracer

_NOT_ALL_NEW = "one message is a duplicate, or must wait for a stored message of its key"


@dataclass(slots=True)  # not frozen, which would triple the cost of each one
class BatchItem:
    """A message of a batch, and the handler that takes its event."""

    registration: Registration
    event: object
    message: Message


class Invocation(NamedTuple):
    """One run of a handler, for one message or for several."""

    position: int
    """The index of the message to take out of the batch if this run fails."""
    messages: list[Message]
    handler: Handler
    event: object
    context: object


@dataclass(slots=True)
class _Batch:
    items: Sequence[BatchItem]
    admission: Admission
    is_head: bool
    may_be_locked: bool
    attempt: Attempt
    """Shows the running handler, with its first message."""
    span: ProcessSpan = NO_SPAN
    item_spans: Sequence[ProcessSpan] = ()
    tries: int = 0
    progress: Progress = field(default_factory=Progress)
    at_fault: int = 0
    """The index of the message to take out if the batch fails now."""
    has_chain_headers: bool = False


class _BatchFailedError(Exception):
    """Carries any error, also a SystemExit, as its `__cause__`."""


class Batches:
    """The batches of one running consumer."""

    def __init__(self, parts: AttemptParts, failures: FailureClassifier) -> None:
        self._options = options = parts.options
        self._max_bytes = payload_limit(options)
        self._database = parts.database
        self._versions = parts.versions
        self._deduplicator = parts.deduplicator
        self._cancellations = parts.cancellations
        self._stopped = parts.stopped
        self._crash_loops = parts.crash_loops
        self._failures = failures
        self._running = parts.running
        self._stopper = parts.stopper
        self._observers = parts.observers
        self._driver = parts.driver
        self._middleware = parts.middleware

    def may_include(self, message: Message) -> bool:
        """Return False if the message's version is checked, or its handler has no transaction."""
        handlers = self._options.handlers
        registration = handlers.find(message) if handlers.has_calls else None
        if registration is not None and not registration.transaction:
            return False
        return message.version is None or not self._versions.applies_to(message)

    async def run(
        self,
        messages: Sequence[Message | None],
        recovered: Mapping[int, str],
        *,
        admission: Admission,
        is_head: bool,
    ) -> BatchOutcome:
        """Apply all the messages in one transaction.

        None in `messages` stands for one that the caller wants attempted alone. `recovered` maps
        indexes to the ids of messages that may have crashed a process. Raises LockTimeoutError if
        another transaction has locked one of the inbox rows.
        """
        options = self._options
        began = options.clock.elapsed()
        if await self._cancellations.refresh(0 if recovered else self._cancellations.max_age):
            return Split(0)  # the single-message path reports the outage
        if not is_head:
            await self._stopped.refresh()
        items: dict[str, BatchItem] = {}
        for index, message in enumerate(messages):
            item = None if message is None else await self._item_of(message)
            if item is None or item.message.id in items:
                return Split(index)
            items[item.message.id] = item
        may_be_locked = bool(recovered) or (is_head and self._database.locks.may_have_peer(items))
        first = next(iter(items.values()))
        attempt = Attempt(first.message, first.registration, 1, admission)
        batch = _Batch([*items.values()], admission, is_head, may_be_locked, attempt)
        work = partial(self._commit_or_split, batch)
        outcome = await self._crash_loops.run_batch(recovered, work, admission)
        if outcome is Result.DONE:
            seconds = options.clock.elapsed() - began
            done = [item.message for item in batch.items]
            for message in done:
                self._failures.forget(message)
                self._running.stats.add(message, "succeeded", seconds / len(done))
            self._observers.emit_each(
                lambda message: events.Committed(
                    consumer=options.name, message=message, seconds=seconds
                ),
                done,
            )
        return outcome

    async def _item_of(self, message: Message) -> BatchItem | None:
        """Return None for a message that is likely to fail the whole batch."""
        registration = self._options.handlers.find(message)
        if registration is None or not self.may_include(message):
            return None
        if self._cancellations.of(message.id):
            return None
        if self._failures.has_carried_over(message) or self._deduplicator.why_stopped(message):
            return None
        try:
            event = await registration.event_of(message, self._max_bytes)
        except Exception:
            return None
        return BatchItem(registration, event, message)

    async def _commit_or_split(self, batch: _Batch) -> BatchOutcome:
        consumer = self._options.name
        messages = batch.attempt.batch = [item.message for item in batch.items]
        batch.span, batch.item_spans = tracer().process_batch(messages, consumer, self._driver)
        ended = "interrupted"
        self._running.begin(batch.attempt)
        if self._stopper.limits:
            self._stopper.guard(batch.attempt)
        try:
            await persistently_async(partial(self._commit, batch), self._options.clock)
            ended = Result.DONE.value
            return Result.DONE  # noqa: TRY300 - `finally` ends the span
        except SeenBefore:
            ended = "divided"
            reason = _NOT_ALL_NEW
            at_fault = len(messages) // 2
        except _BatchFailedError as failure:
            hide_if_sensitive(failure, messages)
            error = failure.__cause__ or failure
            batch.span.fail(error)
            if is_cancelled() or isinstance(error, KeyboardInterrupt | LockTimeoutError):
                raise error from None
            ended = "divided"
            reason = reason_of(error)
            at_fault = batch.at_fault
            self._note_delay(batch.progress, error)
            clear_locals(failure)
            if isinstance(error, CancelledByRequest | TimeLimitError):
                self._note_forced_end(batch.progress, error)
                await self._stopper.wait_for_programs(batch.attempt)
        finally:
            self._running.end(batch.attempt)
            self._stopper.note_end(batch.attempt)
            batch.span.end(ended)
        divided = events.BatchDivided(consumer=consumer, count=len(messages), error=reason)
        self._observers.emit(divided)
        return Split(at_fault)

    def _note_delay(self, progress: Progress, error: BaseException) -> None:
        """Apply a RetryAfter to the first message of each key in the last handler call."""
        request = requested_retry(error)
        if request and progress.started:
            _, messages = progress.started[-1]
            heads = {(message.key or message.id): message for message in messages[::-1]}
            for head in heads.values():
                self._failures.carry_over(head.id, request)

    def _note_forced_end(
        self, progress: Progress, error: CancelledByRequest | TimeLimitError
    ) -> None:
        """Record it at once, or the next process would form the same batch."""
        _, messages = progress.started[-1]
        if len(messages) > 1 and self._options.mode != "broker":
            reason = f"its batch was ended ({error})"  # a row with an error joins no batch
            self._note_delay(progress, RetryAfter(0.01, reason, count_attempt=False))
        if isinstance(error, CancelledByRequest):  # it may have interrupted the next handler
            self._failures.carry_over(error.message_id, error)
        elif len(messages) == 1:
            self._failures.carry_over(messages[0].id, error)

    async def _commit(self, batch: _Batch) -> None:
        """Raises SeenBefore if a handler must be skipped, and otherwise _BatchFailedError."""
        batch.tries += 1
        batch.progress = progress = Progress()
        try:
            if batch.tries > 1:  # the handlers of the last try may have changed their events
                for index, item in enumerate(batch.items):
                    batch.at_fault = index
                    item.event = await item.registration.event_of(item.message, self._max_bytes)
            batch.at_fault = 0
            work = partial(self._apply, batch, progress)
            await self._database.run(work, None, batch.span, progress.uncommitted_messages)
        except BaseException as error:
            await self._deduplicator.note_rollback(progress, error)
            if isinstance(error, SeenBefore):
                raise
            if conflict(error):
                self._running.stats.batch_conflicts += 1
            raise _BatchFailedError from error
        self._deduplicator.note_commit(progress)

    async def _apply(self, batch: _Batch, progress: Progress, transaction: Transaction) -> None:
        """Steps 3 to 5 of `Attempts.run`, for each handler of the batch."""
        self._database.require_running()

        def mark(messages: list[Message]) -> Awaitable[CommitGuard | None]:
            return self._deduplicator.mark(
                transaction, messages, is_head=batch.is_head, may_be_locked=batch.may_be_locked
            )

        async with commits_blocked(transaction.joined) as are_commits_blocked:
            messages = [item.message for item in batch.items]
            # Not reset: the commit hooks need it, and each transaction has its own context.
            start_batch(messages)
            batch.has_chain_headers = any(header_of(each.headers, CHAIN) for each in messages)
            contexts = [
                transaction.context(message, 1, span)
                for message, span in zip(messages, batch.item_spans, strict=True)
            ]
            if are_commits_blocked:
                await mark(messages)
            for invocation in invocations(batch.items, contexts):
                # A handler that commits must not commit other messages' inbox rows.
                guard = None if are_commits_blocked else await mark(invocation.messages)
                if not progress.started:  # a batch that has begun finishes
                    batch.admission.start()
                    batch.attempt.connected = time.monotonic()
                batch.at_fault = invocation.position
                self._refuse_cancelled(invocation.messages)
                await self._invoke(batch, progress, transaction, invocation, guard)
                # Check now, or the next handler could write outside any transaction.
                await transaction.joined.require()
            batch.at_fault = len(messages) // 2
            self._refuse_cancelled(messages)
            consumer = self._options.name
            self._observers.emit_each(
                lambda message: events.Handled(consumer=consumer, message=message), messages
            )

    def _refuse_cancelled(self, messages: Sequence[Message]) -> None:
        if any(self._cancellations.of(message.id) for message in messages):
            raise NotAdmittedError  # splits the batch

    async def _invoke(
        self,
        batch: _Batch,
        progress: Progress,
        transaction: Transaction,
        invocation: Invocation,
        guard: CommitGuard | None,
    ) -> None:
        messages = invocation.messages
        registration = batch.items[invocation.position].registration
        # A run for several messages has no cause, and stays in the batch's span.
        is_single = len(messages) == 1
        span = batch.item_spans[invocation.position] if is_single else NO_SPAN
        as_cause = transaction.scope.caused_by(messages[0]) if is_single else nullcontext()
        handler = self._middleware.around(invocation.handler)
        attempt = batch.attempt
        attempt.message = messages[0]
        attempt.registration = registration
        if not is_single:
            transaction.scope.progress = f"the first of {len(messages)} messages in one call"
        attempt.scope = transaction.scope
        attempt.started = time.monotonic()
        if self._stopper.limits:
            self._stopper.guard(attempt)
        with refusing_puts_without_cause(), as_cause, span.current():
            async with transaction.interruptible(registration):
                self._deduplicator.note_start(progress, guard, messages, registration.name)
                await transaction.call(handler, invocation.event, invocation.context, guard)
                if guard is not None:
                    await guard.require()
                if batch.has_chain_headers:
                    # Or the next handler's savepoint would collect them for its own chain.
                    await transaction.collect_events()


def invocations(items: Sequence[BatchItem], contexts: Sequence[object]) -> Iterator[Invocation]:
    """Yield the handler runs, preserving the order of each key."""
    for group in _grouped(items):
        handler = items[group[0]].registration.handler
        if isinstance(handler, BatchHandler):
            yield Invocation(
                group[len(group) // 2],
                [items[index].message for index in group],
                handler.call_batch,
                [items[index].event for index in group],
                [contexts[index] for index in group],
            )
            continue
        for index in group:
            item = items[index]
            yield Invocation(index, [item.message], handler, item.event, contexts[index])


def _grouped(items: Sequence[BatchItem]) -> list[list[int]]:
    """Return the indexes of the items, grouped by handler as far as key order allows.

    A message joins its handler's last group, unless a message of its key is in a later group.
    """
    groups: list[list[int]] = []
    of_key: dict[str | None, int] = {}
    of_handler: dict[int, int] = {}
    for index, item in enumerate(items):
        handler_id = id(item.registration.handler)
        group = of_handler.get(handler_id, -1)
        if group < of_key.get(item.message.key, 0):
            group = of_handler[handler_id] = len(groups)
            groups.append([])
        groups[group].append(index)
        if item.message.key is not None:
            of_key[item.message.key] = group
    return groups
