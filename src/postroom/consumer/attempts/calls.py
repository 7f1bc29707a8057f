"""Run handlers that have no transaction: check the inbox, call the handler, record the result.

Invariant: a call is recorded only while this process owns its lane, or the row that it has handed
over. The lease keeps other processes from making the same call meanwhile, and the check at the
commit keeps a process that was frozen from committing puts after its successor has moved on.

To record their results, a consumer's calls share at most four connections of the user's pool.

A retry must not overlap its call. So the key of a `def` handler that ignores its timeout waits,
with a warning. If an `async def` handler times out or raises, its key waits for the functions that
it has started with `run_sync`, and up to five minutes for those of `asyncio.to_thread`,
`run_in_executor`, `run_in_threadpool` and `sync_to_async`.

A `def` handler that returns after it was told to stop, but before it is interrupted, has succeeded,
unless `raise_if_cancelled` has raised in it.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from contextvars import copy_context
from functools import partial
from operator import attrgetter
from typing import Any

from postroom import events
from postroom._internal.cache import BoundedCache
from postroom._internal.printable import printable
from postroom.connections import persistently_async
from postroom.connections.await_check import AwaitCheck
from postroom.connections.failures.outages import caused_by_data
from postroom.connections.handlers.call_scope import CallScope, call_sessions_of
from postroom.connections.handlers.tracked_threads import bypass_blocked_threads
from postroom.consumer.attempts.deduplication import Progress
from postroom.consumer.attempts.handler_threads import threads_of
from postroom.consumer.attempts.parts import AttemptParts
from postroom.consumer.attempts.request import Attempt, LeasedRow, StoredRow
from postroom.consumer.concurrency import slot_count
from postroom.consumer.contexts import AsyncCallContext, CallContext, CallState
from postroom.consumer.derived import follow_up_ids, payload_limit, stalled_after
from postroom.consumer.failures import LeaseLostError, warning
from postroom.consumer.handler_functions import require_run
from postroom.consumer.registration import Registration, private_copy
from postroom.consumer.result import Result
from postroom.consumer.scope import ContextScope
from postroom.consumer.transactions.executor import Transaction
from postroom.consumer.transactions.shared_steps import SharedStep
from postroom.consumer.transactions.threads import ThreadJob, ThreadPool, Timeout
from postroom.errors import StoreError, StoreUnavailable
from postroom.message import Message
from postroom.message.chain import caused_by, clear_chain_block
from postroom.outbox.put import EncodedPut
from postroom.policies.retry import RetryAfter
from postroom.process.frames import clear_locals
from postroom.process.handler_work import WorkingThread, work_of

_LEASE_CHECK = 1.0
"""The longest time in seconds between two looks at the lease."""
_POLL = 0.05
_LOOKUP_ROWS = 128
_LOOKUP_SECONDS = 1.0
"""How long a lookup is valid. Only the lane's owner records a call, so a short wait is safe."""
_QUICK = 0.02
"""A call of fewer seconds frees its slot before it is recorded, so that more share a commit."""
_GROUP_SECONDS = 0.015
_MAX_WITHOUT_SLOT = 32
_POOL_THREAD_WAIT = 300.0
"""Seconds to wait for a failed coroutine's pool threads; one may be meant to run forever."""
_UNKNOWN_COMMIT = "it is unknown whether the last call was recorded"
_THREAD_FIX = (
    "give its client a timeout, call context.raise_if_cancelled() between its steps, or set "
    "`time_limit`"
)
CallTask = asyncio.Future[BaseException | None]
"""A handler's task or thread; its result is what the handler raised."""
Puts = Sequence[EncodedPut]
_Call = Callable[[], Awaitable[object]]


class CallFailedError(Exception):
    """The handler raised `__cause__`, which says nothing about the consumer's database."""


class _MayRun(Exception):
    """Rolls back the check before a call."""


class Calls:
    """Calls each message's handler at least once, and commits its puts once."""

    def __init__(self, parts: AttemptParts) -> None:
        self._options = options = parts.options
        self._max_bytes = payload_limit(options)
        self._database = parts.database
        self._cancellations = parts.cancellations
        self._versions = parts.versions
        self._deduplicator = parts.deduplicator
        self._emit = parts.observers.emit
        self._middleware = parts.middleware
        self._encoder = parts.database.executor.sync_outbox._writer.encoder  # noqa: SLF001
        self._sessions = call_sessions_of(options.begin) or options.handlers.app_sessions
        self._sync_scope: CallScope | None = None
        self._slot_count = slots = slot_count(options)
        self._threads = ThreadPool(slots, f"postroom-{options.name}-call")
        self._run_sync_threads = ThreadPool(slots, f"postroom-{options.name}-sync")
        """Separate, or a sync handler would use up its timeout while it waits for a thread."""
        self._may_read_inbox = True
        self._lookups = asyncio.Lock()
        self._awaiting_lookup: list[StoredRow] = []
        self._max_without_slot = min(4 * slots, _MAX_WITHOUT_SLOT)
        self.without_slot: set[Attempt] = set()
        """The calls that await their record and have freed their slot; a crash repeats them."""
        self._shared_record = SharedStep(self._record_together)
        self._unrecorded = BoundedCache[tuple[int, str], Puts]()
        """By seq and id: calls that succeeded, so that a database error does not repeat them.

        An eviction repeats a call, as a crash would; its puts still commit once.
        """

    def awaits_record(self, row: StoredRow) -> bool:
        """Return whether the row's call has succeeded, and only its commit is missing."""
        return (row.entry.seq, row.entry.message.id) in self._unrecorded

    def forget_success(self, row: StoredRow) -> None:
        """Make the row's next attempt, if it has one, call the handler again."""
        self._unrecorded.pop((row.entry.seq, row.entry.message.id), None)

    def close(self) -> None:
        """Stop the threads."""
        self._threads.close()
        self._run_sync_threads.close()

    async def apply(self, attempt: Attempt, registration: Registration) -> Result:
        """Call the handler unless its message is a duplicate, and commit its inbox row and puts.

        Raises like `Attempts._commit`, but the handler's error as a CallFailedError.
        """
        message = attempt.message
        leased = attempt.leased
        row = leased and leased.row
        puts = self._unrecorded.get((row.entry.seq, message.id)) if row else None
        # Only a transaction of its own checks versions, and waits for a former owner's commit.
        is_plain = row is not None and not attempt.is_recovered and self._options.versions is None
        # A record that has failed would also make each group fail.
        may_share = is_plain and puts is None
        if puts is None:
            event = await registration.event_of(message, self._max_bytes)
            is_new = is_plain and leased is not None and await self._is_new(leased)
            if not is_new and (checked := await self._look_up_in_transaction(attempt)):
                return checked
            if cancellation := self._cancellations.of(message.id):
                raise cancellation
            attempt.admission.start()
        may_be_committed = puts is not None and not registration.inbox
        result = None
        try:
            if puts is None:
                puts = await self._call(attempt, registration, event)
                if row is not None:
                    self._unrecorded[row.entry.seq, message.id] = puts
            record = partial(self._record, attempt, puts)
            if may_share and row is not None and not puts:
                linger = self._free_slot_if_quick(attempt)
                result = await self._shared_record.run(
                    row, success=Result.DONE, alone=record, linger=linger
                )
            else:
                result = await record()
        except Exception as error:
            if may_be_committed and caused_by_data(error):
                # The earlier commit may have stored these puts, and no inbox row tells.
                raise CallFailedError from RetryAfter(0.01, _UNKNOWN_COMMIT, count_attempt=False)
            raise
        finally:
            self.without_slot.discard(attempt)
            if result is not Result.DONE:
                self._emit(events.RolledBack(consumer=self._options.name, message=message))
        return result

    def _free_slot_if_quick(self, attempt: Attempt) -> float:
        """In a backlog, let the next call start; return how long the record may wait for it."""
        is_quick = time.monotonic() - attempt.started < _QUICK
        if not is_quick or attempt.backlog.waiting() < self._slot_count:
            return 0
        if len(self.without_slot) >= self._max_without_slot:
            return 0
        self.without_slot.add(attempt)
        attempt.backlog.free_slot()
        return _GROUP_SECONDS

    async def _is_new(self, leased: LeasedRow) -> bool:
        """Return True if a recent lookup has found no inbox row; each result is used once."""
        row = leased.row
        if not row.is_new or time.monotonic() - row.looked_up_at > _LOOKUP_SECONDS:
            row.is_new = False
            self._awaiting_lookup.append(row)
            try:
                async with self._lookups:
                    if not row.is_new:
                        await self._look_up(leased)
            finally:
                self._awaiting_lookup.remove(row)
        is_new, row.is_new = row.is_new, False
        return is_new

    async def _look_up(self, leased: LeasedRow) -> None:
        """Look up the row together with those that wait or start next, or else alone."""
        now = time.monotonic()
        waiting = self._awaiting_lookup
        others = [*waiting, *leased.next_rows(_LOOKUP_ROWS)]
        rows = [row for row in others if now - row.looked_up_at > _LOOKUP_SECONDS]
        if leased.row not in rows:
            rows.append(leased.row)
        are_new = await self._are_new([row.entry.message.id for row in rows])
        for row in rows:
            row.looked_up_at = now
            row.is_new = are_new
        if not are_new and len(rows) > 1:
            leased.row.is_new = await self._are_new([leased.row.entry.message.id])

    async def _are_new(self, ids: Sequence[str]) -> bool:
        """Return True if the store sees no inbox row, which is cheaper than a transaction."""
        if not self._may_read_inbox:
            return False
        try:
            return not await self._options.store.count_marked(self._options.name, ids)
        except StoreError as error:
            if not isinstance(error, StoreUnavailable):
                self._may_read_inbox = False
            return False

    async def _look_up_in_transaction(self, attempt: Attempt) -> Result | None:
        """Write the inbox row and roll back; return a result if the handler must not run."""
        try:
            return await self._record(attempt, None)
        except _MayRun:
            return None

    def _record(self, attempt: Attempt, puts: Puts | None) -> Awaitable[Result]:
        """Commit the inbox row and the puts; `puts` is None before the handler has run."""
        return persistently_async(partial(self._try_record, attempt, puts), self._options.clock)

    async def _try_record(self, attempt: Attempt, puts: Puts | None) -> Result:
        progress = Progress()
        message = attempt.message
        is_head = attempt.is_head or puts is not None

        async def work(transaction: Transaction) -> Result:
            guard = await self._deduplicator.mark(
                transaction, message, is_head=is_head, may_be_locked=attempt.is_recovered
            )
            if guard is Result.STALE and puts is not None and attempt.leased is not None:
                # A stale call commits its inbox row too, which only its owner may do.
                await self._require_lanes(transaction, [attempt.leased.row])
            if isinstance(guard, Result):
                return guard
            if puts is None:
                self._database.require_running()
                raise _MayRun
            if attempt.leased is not None:
                await self._require_lanes(transaction, [attempt.leased.row])
            await self._versions.wake_successor(transaction.joined, message)
            progress.marked = bool(puts)
            for prepared in puts:
                await transaction.put(prepared)
            progress.handled = True
            return Result.DONE

        try:
            async with self._database.own_connection:
                return await self._database.run(
                    work, message, attempt.span, lambda: [message] if progress.handled else []
                )
        except _MayRun:
            raise
        except Exception as error:
            raise progress.attribute(error)  # noqa: B904 - `attribute` sets the cause

    async def _record_together(self, rows: Sequence[StoredRow]) -> bool:
        """Commit the inbox rows of calls without puts, all or none.

        After False, each needs `_record`, which finds and reports the one at fault.
        """
        messages = [row.entry.message for row in rows]

        async def work(transaction: Transaction) -> None:
            await self._deduplicator.mark(transaction, messages, is_head=True, may_be_locked=True)
            await self._require_lanes(transaction, rows)

        try:
            async with self._database.own_connection:
                await self._database.run(work, handled=lambda: messages)
        except Exception:
            return False
        return True

    async def _require_lanes(self, transaction: Transaction, rows: Sequence[StoredRow]) -> None:
        """Raise LeaseLostError unless this process still owns the rows' lanes.

        The check needs no lock: it follows the inbox rows, for which a new owner waits.
        """
        if any(map(attrgetter("is_forgotten"), rows)):
            raise LeaseLostError
        lanes = {row.lane for row in rows}
        owned = self._options.store.owned_many(lanes)
        if await transaction.joined.run(owned) < len(lanes):
            await self._require_handed_over(transaction, rows)

    async def _require_handed_over(
        self, transaction: Transaction, rows: Sequence[StoredRow]
    ) -> None:
        store = self._options.store
        for row in rows:
            handover = row.handover
            if not (handover and await transaction.joined.run(store.still_handed_over(handover))):
                raise LeaseLostError

    async def _call(self, attempt: Attempt, registration: Registration, event: object) -> Puts:
        """Call the handler in a task or thread of its own, and return its puts."""
        message = attempt.message
        options = self._options
        if attempt.leased is not None and attempt.leased.seconds_left() <= 0:
            raise LeaseLostError
        awaited = registration.is_async
        note = partial(self._note, asyncio.get_running_loop(), message)
        scope = attempt.scope = ContextScope(partial(follow_up_ids, options))
        run_sync = partial(self._run_sync, scope.await_check)
        state = scope.block = CallState(self._encoder, note, run_sync)
        context = (AsyncCallContext if awaited else CallContext)(
            consumer=options.name,
            message=private_copy(message),
            attempt=attempt.number,
            _tenant=options.tenant,
            _span=attempt.span,
            _scope=scope,
            _call=state,
        )
        handler = self._middleware.around(registration.handler, awaited=awaited)
        call = partial(self._invoke, partial(handler, event), context, attempt, scope)
        name = registration.name
        self._emit(events.Handling(consumer=options.name, message=message, handler=name))
        attempt.started = time.monotonic()
        task: CallTask
        if awaited:
            task = scope.runner = asyncio.create_task(self._in_task(call, state))
        else:
            sessions = self._sync_scope or await self._find_sync_scope()
            work = partial(self._in_thread, call, scope.await_check, sessions)
            task = self._threads.start(ThreadJob(work, copy_context()))
        try:
            await self._supervise(task, state, registration, attempt)
        except CallFailedError as failure:
            raised = task.result() if task.done() and not task.cancelled() else None
            if raised is not None and raised is not failure.__cause__:
                clear_locals(raised)  # a timeout is reported in its place
            if count := sum(len(put.messages) for put in state.puts):
                note(f"the failed attempt's puts were dropped: {count}")
            raise
        finally:
            scope.runner = None
        scope.has_returned = True
        while scope.puts:  # noqa: ASYNC110 - rare: another thread began one in time
            await asyncio.sleep(0.001)
        self._emit(events.Handled(consumer=options.name, message=message))
        return state.puts

    async def _invoke(
        self,
        handler: Callable[[object], Any],
        context: object,
        attempt: Attempt,
        scope: ContextScope,
    ) -> None:
        """Call the handler, in its task or thread; raise if it leaves a put unawaited."""
        clear_chain_block()
        message = attempt.message
        awaited = isinstance(context, AsyncCallContext)
        # Only `context.put` commits with the inbox row; it takes its ids from the scope.
        ids = follow_up_ids(self._options, message, own_transaction=True)
        try:
            with caused_by(message, ids), attempt.span.current(), scope.await_check as await_check:
                result = await handler(context) if awaited else handler(context)
                if result is not None:
                    require_run(result)
                if awaited and (await_check.unfinished or await_check.failures):
                    await await_check.finish(context)
                elif await_check.unfinished:
                    await_check.require_started()
        finally:
            scope.ended = True

    async def _in_task(self, call: _Call, state: CallState) -> BaseException | None:
        try:
            async with self._sessions(True) as state.thread_scope:  # noqa: FBT003
                await call()
        except BaseException as error:  # a task that raises SystemExit would stop the loop
            return error
        return None

    async def _find_sync_scope(self) -> CallScope:
        async with self._sessions(False) as self._sync_scope:  # noqa: FBT003
            return self._sync_scope

    async def _in_thread(
        self, call: _Call, await_check: AwaitCheck, sessions: CallScope, job: ThreadJob
    ) -> object:
        job.in_call = True
        is_helper = await_check.token is not None  # of a coroutine, through `run_sync`
        with WorkingThread(work_of(await_check), is_helper=is_helper), sessions():
            return await call()

    def _run_sync(
        self, await_check: AwaitCheck, function: Callable[[], object], sessions: CallScope
    ) -> Awaitable[object]:
        async def call() -> object:
            return function()

        work = partial(self._in_thread, call, await_check, sessions)
        return self._run_sync_threads.run(ThreadJob(work, copy_context()))

    async def _supervise(
        self, task: CallTask, state: CallState, registration: Registration, attempt: Attempt
    ) -> None:
        """Wait until the handler has ended, even after a timeout: its key must not continue."""
        limit = registration.timeout or self._options.timeout
        timeout = Timeout(registration.name, limit.total_seconds() if limit else math.inf)
        try:
            await self._wait_while_allowed(task, state, timeout, attempt)
            if state.error is not None and registration.is_async:
                task.cancel()
            elif state.error is not None and attempt.forced is None:
                problem = f"{state.error}, but its thread cannot be stopped"
                self._emit(warning(self._options.name, problem, _THREAD_FIX))
            if state.error or state.threads:
                await _wait_unless_abandoned(task, state, attempt)
            if registration.is_async and (state.error or task.result()):
                await self._wait_for_pool_threads(attempt, registration.name)
        except asyncio.CancelledError:
            state.error = LeaseLostError()
            for work in (task, *state.threads):
                work.cancel()
            await asyncio.wait((task,))
            raise
        # A coroutine may have swallowed its cancellation, whereas a thread has done all its work,
        # unless an exception was raised in it.
        has_raised = attempt.is_abandoned or (attempt.scope and attempt.scope.has_raised)
        error = state.error if registration.is_async or has_raised else None
        error = error or task.result()
        if attempt.is_abandoned:
            for work in (task, *state.threads):
                work.cancel()  # or the pool would wait for its thread
            await asyncio.wait((task,), timeout=_POLL)
        if error is not None:
            raise CallFailedError from (attempt.forced or error)

    async def _wait_for_pool_threads(self, attempt: Attempt, handler: str) -> None:
        """Wait for the `to_thread` and `sync_to_async` calls that a failed coroutine has left."""
        deadline = time.monotonic() + _POOL_THREAD_WAIT
        delay = _POLL
        while not attempt.is_abandoned and attempt.scope and threads_of(attempt.scope):
            if attempt.forced is None and time.monotonic() >= deadline:
                problem = f"handler {handler} has failed, and its key continues beside its thread"
                fix = "give the thread's client a timeout, or set `time_limit`"
                self._emit(warning(self._options.name, problem, fix))
                bypass_blocked_threads(attempt.scope.await_check)
                return
            await asyncio.sleep(delay)
            delay = min(2 * delay, _LEASE_CHECK)

    async def _wait_while_allowed(
        self, task: CallTask, state: CallState, timeout: Timeout, attempt: Attempt
    ) -> None:
        """Return when the handler has ended, or `state.error` says why it must."""
        leased = attempt.leased
        deadline = attempt.started + timeout.seconds
        while not task.done() and state.error is None:
            leased_for = leased.seconds_left() if leased else math.inf
            now = time.monotonic()
            if leased_for <= 0:
                state.error = LeaseLostError()
            elif now >= deadline:
                state.error = timeout.error()
            else:
                seconds = min(leased_for, deadline - now, _LEASE_CHECK)
                if isinstance(task, asyncio.Task):
                    await asyncio.sleep(0)  # a quick coroutine ends now, and needs no timer
                if not task.done():
                    await asyncio.wait((task,), timeout=seconds - (time.monotonic() - now))
                if time.monotonic() - now > seconds + _LEASE_CHECK / 2:
                    await self._await_renewal(task, attempt)

    async def _await_renewal(self, task: CallTask, attempt: Attempt) -> None:
        """After the event loop was blocked, give the lease a moment: no peer may have taken it."""
        leased = attempt.leased
        if leased is None or leased.seconds_left() > 0:
            return
        attempt.has_stalled = True
        deadline = time.monotonic() + min(stalled_after(self._options), _LEASE_CHECK)
        while not task.done() and leased.seconds_left() <= 0 and time.monotonic() < deadline:
            await asyncio.wait((task,), timeout=_POLL)

    def _note(self, loop: asyncio.AbstractEventLoop, message: Message, text: str) -> None:
        event = events.Noted(consumer=self._options.name, message=message, text=printable(text))
        loop.call_soon_threadsafe(self._emit, event)


async def _wait_unless_abandoned(task: CallTask, state: CallState, attempt: Attempt) -> None:
    """Wait for the handler and its threads, unless those can take no further step in Python."""
    while not attempt.is_abandoned:
        if running := [work for work in (task, *state.threads) if not work.done()]:
            await asyncio.wait(running, timeout=_POLL if attempt.forced else _LEASE_CHECK)
        elif attempt.forced and attempt.scope and threads_of(attempt.scope):
            await asyncio.sleep(_POLL)  # a cancelled coroutine leaves its `to_thread` running
        else:
            await asyncio.gather(*state.threads, return_exceptions=True)
            return
