"""Run handlers that have no transaction: check the inbox, call the handler, record the result.

The lease of a stored message's lane keeps other processes from calling it at the same time.
"""

import asyncio
import math
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import copy_context
from functools import partial

from postroom import events
from postroom._internal.cache import BoundedCache
from postroom._internal.call_groups import CallGroups
from postroom._internal.observers import Observers
from postroom.chain import caused_by
from postroom.connections import persistently_async
from postroom.connections.call_scope import CallScope, call_sessions_of
from postroom.consumer.attempts.admission import Claim
from postroom.consumer.attempts.deduplication import Deduplicator
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.failures import LeaseLostError, warning
from postroom.consumer.handlers import (
    AsyncCallContext,
    CallContext,
    CallState,
    Handler,
    is_async,
    private_copy,
    require_run,
)
from postroom.consumer.middleware import MiddlewareStack
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.result import Result
from postroom.consumer.scope import ContextScope
from postroom.consumer.transactions.shared_steps import SharedStep
from postroom.consumer.transactions.threads import ThreadPool, Timeout
from postroom.errors import StoreError, StoreUnavailable, printable
from postroom.message import Message
from postroom.outbox import PreparedPut, SyncOutbox
from postroom.store import InboxLookup
from postroom.tracing import ProcessSpan

_LEASE_CHECK = 1.0
"""The longest time in seconds between two looks at the lease."""
_THREAD_FIX = "give its client a timeout, or call context.raise_if_cancelled() between its steps"
CallTask = asyncio.Task[BaseException | None]
Puts = Sequence[PreparedPut]


class CallFailedError(Exception):
    """The handler raised `__cause__`, which says nothing about the consumer's database."""


class CallRunner:
    """Calls each message's handler at least once, and commits its puts once."""

    def __init__(
        self, options: ConsumerOptions, deduplicator: Deduplicator, observers: Observers
    ) -> None:
        self._options = options
        self._deduplicator = deduplicator
        self._emit = observers.emit
        self._middleware = MiddlewareStack(options.name, options.handlers)
        self._outbox = SyncOutbox(options.store, routes=options.routes, limits=options.limits)
        self._sessions = call_sessions_of(options.begin) or options.handlers.app_sessions
        self._threads = ThreadPool(options.concurrency, f"postroom-{options.name}-call")
        self._inbox = options.store if isinstance(options.store, InboxLookup) else None
        self._lookups = asyncio.Semaphore(2)  # the store must stay free for the lease
        self._groups = options.store if isinstance(options.store, CallGroups) else None
        self._shared_lookup = SharedStep(self._are_new)
        self._shared_record: SharedStep[tuple[Message, Claim]] | None = None
        if self._groups is not None:
            self._shared_record = SharedStep(partial(deduplicator.record_calls, self._groups))
        self.unrecorded = BoundedCache[tuple[int, str], Puts]()
        """By seq and id: calls that succeeded, so that a database error does not repeat them."""
        self.running: set[object] = set()
        """An item for each running handler, also for a thread that is no longer awaited."""

    def close(self) -> None:
        """Stop the threads."""
        self._threads.close()

    async def apply(self, attempt: Attempt) -> Result:
        """Like `Deduplicator.apply`, but the handler's error is raised as a CallFailedError."""
        options = self._options
        result = None
        message = attempt.message
        claim = attempt.claim
        record = partial(self._deduplicator.record_call, attempt)
        puts = self.unrecorded.get((claim.seq, message.id)) if claim else None
        # Only a transaction of its own checks versions, and waits for a former owner's commit.
        is_plain = claim is not None and not attempt.suspect and options.versions is None
        # A record that has failed would also make each group fail.
        shared_record = self._shared_record if is_plain and puts is None else None
        if puts is None:
            handler, event = options.handlers.of(message, options.max_payload_bytes)
            if not (is_plain and await self._is_new(message)):
                check = partial(record, None)
                checked = await persistently_async(check, options.clock)
                if checked is not Result.DONE:
                    return checked
            attempt.admission.start()
        try:
            if puts is None:
                puts = await self._call(handler, event, attempt)
                if claim is not None:
                    self.unrecorded[claim.seq, message.id] = puts
            alone = partial(persistently_async, partial(record, puts), options.clock)
            if shared_record is None or claim is None or puts:
                result = await alone()
            else:
                call = (message, claim)
                result = await shared_record.run(call, success=Result.DONE, alone=alone)
        finally:
            if result is not Result.DONE:
                self._emit(events.RolledBack(consumer=options.name, message=message))
        return result

    async def _is_new(self, message: Message) -> bool:
        """Return True if the store sees no inbox row, which is cheaper than a transaction."""
        alone = partial(self._are_new, [message.id])
        if self._groups is None:
            return await alone()
        return await self._shared_lookup.run(message.id, success=True, alone=alone)

    async def _are_new(self, ids: Sequence[str]) -> bool:
        inbox = self._inbox
        if inbox is None:
            return False
        try:
            async with self._lookups:
                if self._groups is not None:
                    return not await self._groups.count_marked(self._options.name, ids)
                (message_id,) = ids
                return self._options.name not in await inbox.handled(message_id)
        except StoreError as error:
            if not isinstance(error, StoreUnavailable):
                self._inbox = None  # its role may not read the inbox
            return False

    async def _call(self, handler: Handler, event: object, attempt: Attempt) -> Puts:
        message = attempt.message
        claim = attempt.claim
        span = attempt.span
        if claim is not None and claim.remaining() <= 0:
            raise LeaseLostError
        options = self._options
        awaited = is_async(handler)
        name, limit = options.handlers.name_and_timeout(message)
        limit = limit or options.timeout
        timeout = Timeout(name, limit.total_seconds() if limit else math.inf)
        note = partial(self._note, asyncio.get_running_loop(), message)
        state = CallState(self._outbox, note, self._in_thread)
        scope = ContextScope(options.follow_up_ids)
        context = (AsyncCallContext if awaited else CallContext)(
            consumer=options.name,
            message=private_copy(message),
            attempt=attempt.number,
            _tenant=options.tenant,
            _span=span,
            _scope=scope,
            _call=state,
        )
        call = partial(self._middleware.around(handler, awaited=awaited), event, context)

        def blocking() -> None:
            with self._running(message, span, scope):
                require_run(call())
                scope.await_check.require_started()

        async def run() -> BaseException | None:
            try:
                async with self._sessions(awaited) as state.thread_scope:
                    if awaited:
                        with self._running(message, span, scope):
                            require_run(await call())
                            await scope.await_check.finish(context)
                    else:
                        await self._in_thread(blocking, state.thread_scope)
            except BaseException as error:  # a task that raises SystemExit would stop the loop
                return error
            return None

        self._emit(events.Handling(consumer=options.name, message=message, handler=name))
        await self._supervise(asyncio.create_task(run()), state, timeout, claim, awaited=awaited)
        while scope.puts:  # noqa: ASYNC110 - rare: another thread began one in time
            await asyncio.sleep(0.001)
        self._emit(events.Handled(consumer=options.name, message=message))
        return state.puts

    async def _in_thread(self, function: Callable[[], object], sessions: CallScope) -> object:
        def in_scope() -> object:
            self.running.add(function)
            try:
                with sessions():
                    return function()
            finally:
                self.running.discard(function)

        variables = copy_context()
        return await self._threads.run(lambda _job: variables.run(in_scope))

    async def _supervise(
        self,
        task: CallTask,
        state: CallState,
        timeout: Timeout,
        claim: Claim | None,
        *,
        awaited: bool,
    ) -> None:
        """Wait until the handler has ended, even after a timeout: its key must not continue."""
        try:
            state.interruption = await _interruption(task, timeout, claim)
            if state.interruption is not None:
                if awaited:
                    task.cancel()
                else:
                    problem = f"{state.interruption}, but its thread cannot be stopped"
                    self._emit(warning(self._options.name, problem, _THREAD_FIX))
                await asyncio.wait((task,))
            await asyncio.gather(*state.threads, return_exceptions=True)
        except asyncio.CancelledError:
            state.interruption = LeaseLostError()
            for work in (task, *state.threads):
                work.cancel()
            await asyncio.wait((task,))
            raise
        # A coroutine may have swallowed its cancellation, whereas a thread has done all its work.
        error = (state.interruption if awaited else None) or task.result()
        if error is not None:
            raise CallFailedError from error

    @contextmanager
    def _running(self, message: Message, span: ProcessSpan, scope: ContextScope) -> Iterator[None]:
        # Only `context.put` commits with the inbox row; it takes its ids from the scope.
        ids = self._options.follow_up_ids(message, own_transaction=True)
        self.running.add(scope)
        try:
            with caused_by(message, ids), span.current(), scope.await_check:
                yield
        finally:
            scope.ended = True
            self.running.discard(scope)

    def _note(self, loop: asyncio.AbstractEventLoop, message: Message, text: str) -> None:
        event = events.Noted(consumer=self._options.name, message=message, text=printable(text))
        loop.call_soon_threadsafe(self._emit, event)


async def _interruption(task: CallTask, timeout: Timeout, claim: Claim | None) -> Exception | None:
    """Wait for the task; return the reason if it must be stopped first."""
    deadline = time.monotonic() + timeout.seconds
    while not task.done():
        leased = claim.remaining() if claim else math.inf
        if leased <= 0:
            return LeaseLostError()
        allowed = deadline - time.monotonic()
        if allowed <= 0:
            return timeout.error()
        await asyncio.wait((task,), timeout=min(leased, allowed, _LEASE_CHECK))
    return None
