"""Open a transaction with the user's `begin`, and run work in it: in a task or in a thread.

Invariant: `Executor.run` returns only if the work has returned and `begin` has ended without an
error. If a `begin` that swallows an error counted as a commit, a message would be acknowledged
without its effect.

The work is written once, as a coroutine that takes a `Transaction`. With sync handlers it never
suspends, so one thread runs it from `begin` to the commit.
"""

import asyncio
import time
import types
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    ExitStack,
    nullcontext,
    suppress,
)
from contextvars import Context as EmptyContext
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, cast

from postroom._internal.logs import get_logger
from postroom._internal.sensitive_errors import hide_text
from postroom.connections.at_once import Awaited
from postroom.connections.await_check import HookAwaitCheck, is_sqlalchemy, running_task_or_thread
from postroom.connections.detect import raises_commit_errors
from postroom.connections.failures.outages import (
    network_failure,
    outage,
    tag_commit_error,
    too_many_connections,
)
from postroom.connections.failures.redaction import redact_error
from postroom.connections.handlers.commit_guard import CommitGuard
from postroom.connections.handlers.commits import HandlerCommits, commits_of
from postroom.connections.handlers.interrupts import (
    closed_sessions,
    discard_if_wrong_server,
    driver_connections,
    interrupt_aiosqlite,
    kill_query,
    resolved,
)
from postroom.connections.handlers.second_transactions import RunningHandler, watch_sqlalchemy
from postroom.connections.handlers.session_claims import SessionClaims
from postroom.connections.idle import handler_pools
from postroom.connections.transaction import join, join_async
from postroom.consumer.concurrency import slot_count
from postroom.consumer.contexts import AsyncContext, Context
from postroom.consumer.derived import derives_ids, follow_up_ids
from postroom.consumer.failures import warning
from postroom.consumer.handler_functions import is_async, require_run
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.registration import Handler, Registration, private_copy
from postroom.consumer.scope import (
    ContextScope,
    ScopedOutbox,
    ScopedSyncOutbox,
)
from postroom.consumer.transactions.connection_limit import (
    ConnectionQueue,
    RefusedBeforeHandlerError,
)
from postroom.consumer.transactions.threads import ThreadBlock, ThreadJob, ThreadPool, Timeout
from postroom.errors import HandlerTimeout, SettingsError, StoreUnavailable
from postroom.events.observers import Observers
from postroom.message import Message
from postroom.message.chain import clear_chain_block, handles_sensitive
from postroom.message.derived_ids import connections_in_use, without_cause
from postroom.outbox import Outbox, SyncOutbox
from postroom.outbox.put import EncodedPut
from postroom.process.handler_work import WorkingThread, work_of
from postroom.store.statement import Statement
from postroom.tracing import NO_SPAN, ProcessSpan

_log = get_logger("postroom.consumer")
_NOTHING = nullcontext()
_KILL_WITHIN = 2.0
"""Seconds to wait for a connection on which to stop an interrupted handler's MySQL statement."""
_commit_of = ContextVar[object]("postroom_commit_of")
"""Marks the tasks that a commit starts with the transaction's task."""

type Work[T] = Callable[[Transaction], Awaitable[T]]
"""The body of a transaction; it may await only that transaction."""


class Executor:
    """Runs the transactions of one consumer."""

    def __init__(self, options: ConsumerOptions) -> None:
        """Raise SettingsError if the handlers that share `begin` are both sync and async."""
        kinds = {is_async(handler) for handler in options.handlers.transactional()}
        if len(kinds) > 1:
            raise SettingsError(
                f"consumer {options.name} mixes plain and coroutine functions as handlers; "
                "make them all sync or all async, because they share one `begin`"
            )
        self.options = options
        confirm = options.confirm_commits
        self.must_confirm = not raises_commit_errors(options.begin) if confirm is None else confirm
        """Whether `begin` may hide a failed commit."""
        self.store_driver = options.store.name
        self.committing_handlers: set[str] = set()
        """The names of the handlers that have committed or rolled back; they get a savepoint."""
        self.outbox = Outbox(options.store, routes=options.routes, limits=options.limits)
        self.sync_outbox = SyncOutbox(options.store, routes=options.routes, limits=options.limits)
        self._is_guess = not kinds and options.handlers.has_calls
        """Whether no handler runs in `begin`, which may then be of the other kind."""
        self._is_async = True in kinds if kinds else any(map(is_async, options.handlers))
        # Spare threads for the consumer's own writes, which must not wait for slow handlers.
        self._threads = ThreadPool(slot_count(options) + 2, f"postroom-{options.name}")
        self._queue = ConnectionQueue(self._warn_of_limit)
        self.turn: asyncio.Lock | None = None
        """Set if the next transaction may begin during a commit; handlers then wait for it."""

    async def run[T](
        self, work: Work[T], cause: Message | None = None, span: ProcessSpan = NO_SPAN
    ) -> T:
        """Run `work` in a new transaction and commit; an error or a cancellation rolls it back.

        Messages that are put up to and during the commit record `cause` as their cause, and `span`
        is current for as long. Raises SettingsError if `begin` is async and the handlers are not,
        or the reverse.
        """
        return await self._queue.run(partial(self._run, work, cause, span))

    def _warn_of_limit(self, error: Exception) -> None:
        problem = f"its handlers wait for each other's connections: {outage(error)}"
        fix = "lower `concurrency` or the size of the pool; see docs/guides/hosted-databases.md"
        Observers(self.options.observers).emit(warning(self.options.name, problem, fix))

    async def _run[T](self, work: Work[T], cause: Message | None, span: ProcessSpan) -> T:
        was_guess = self._is_guess
        transact = partial(self._transact, work, cause, span)
        job = TaskJob(transact) if self._is_async else ThreadJob(transact)
        try:
            if isinstance(job, TaskJob):
                await asyncio.create_task(job.run())
                if job.error is not None:
                    raise job.error
            else:
                await self._threads.run(job)
        except HandlerTimeout, asyncio.CancelledError:
            await self._kill_queries(job.disconnected)
            raise
        except SettingsError:
            if not was_guess:
                raise
            self._is_async = not isinstance(job, TaskJob)
            self._is_guess = False
        else:
            self._is_guess = False
            value: T = job.value
            return value
        finally:
            handler_pools.used_at = time.monotonic()
        return await self._run(work, cause, span)

    async def dry_run[T](self, work: Work[T]) -> T:
        """Run `work` in a new transaction, roll it back, and return the result."""
        results: list[T] = []

        async def then_roll_back(transaction: Transaction) -> None:
            results.append(await work(transaction))
            raise RollBack

        with suppress(RollBack):
            await self.run(then_roll_back)
        return results[0]

    def close(self) -> None:
        """Stop the handler threads."""
        self._threads.close()

    async def _transact[T](  # noqa: C901, PLR0912, PLR0915 - one block from `begin` to the commit
        self, work: Work[T], cause: Message | None, span: ProcessSpan, job: Job
    ) -> T:
        """Begin, work and commit, in the job's task or thread."""
        clear_chain_block()
        options = self.options
        scope = ContextScope(partial(follow_up_ids, options))
        as_cause: AbstractContextManager[None] = _NOTHING
        if cause is not None:
            as_cause = scope.caused_by(cause)
        elif derives_ids(options):
            as_cause = without_cause(options.name, is_default=options.derive_ids is None)
        scope.runner = running_task_or_thread()
        hook_check = HookAwaitCheck(scope.runner)
        transaction = None
        has_committed = False
        in_thread: AbstractContextManager[None] = _NOTHING
        if isinstance(job, ThreadJob):
            in_thread = WorkingThread(work_of(scope.await_check), is_helper=False)
        try:
            with in_thread, as_cause, span.current(), hook_check, ExitStack() as cleanup:
                async with self._begin(job) as connection:
                    try:
                        transaction = Transaction(self, job, connection, scope)
                        hook_check.connection = connection
                        connections_in_use[id(connection)] = connection
                        try:
                            result = await work(transaction)
                        finally:
                            scope.ended = True
                            connections_in_use.pop(id(connection), None)
                            if scope.puts:
                                await transaction.finish_puts()
                    except BaseException as error:
                        failure = error
                        if isinstance(error, Exception):
                            await discard_if_wrong_server(connection, error)
                        raise
                    if is_sqlalchemy(connection):
                        _check_after_listeners(connection, cleanup)
                        _commit_of.set(scope.runner)
                    scope.is_committing = True
                if has_committed := scope.is_committing:
                    await transaction.notify_listeners()
                    return result
        except Exception as error:
            # A session connects at its first statement, so the work may raise these too.
            is_own_work = not (transaction and transaction.has_handler)
            if is_own_work and (reason := network_failure(error)):
                raise StoreUnavailable(reason) from error
            if scope.is_committing:
                tag_commit_error(error)
            elif is_own_work and too_many_connections(error):
                raise RefusedBeforeHandlerError(error) from error
            raise
        finally:
            scope.is_committing = False
            scope.runner = scope.joined = None
            if transaction is not None:
                if transaction.turn is not None:
                    transaction.turn.release()
                transaction.claims.release(has_failed=not has_committed)
        # `begin` suppressed the error. Returning would acknowledge a message that had no effect.
        self.must_confirm = True
        raise failure

    def _begin(self, job: Job) -> AbstractAsyncContextManager[Any]:
        block: Any = self.options.begin()
        if isinstance(job, TaskJob):
            if hasattr(block, "__aenter__"):
                return cast("AbstractAsyncContextManager[Any]", block)
            problem = "`async with` cannot use; make the handlers plain functions, or use an async"
        else:
            if hasattr(block, "__enter__"):
                return Awaited(block)
            problem = (
                "`with` cannot use; make the handlers coroutine functions (async def), or use a "
                "sync"
            )
        raise SettingsError(
            f"begin() of consumer {self.options.name} returns a {type(block).__name__}, which "
            f"{problem} `begin` or engine"
        )

    async def _kill_queries(self, sessions: list[int]) -> None:
        """Stop the statements of disconnected MySQL sessions, which would keep their locks."""
        for session in sessions:
            with suppress(Exception):  # the session has usually ended already
                async with asyncio.timeout(_KILL_WITHIN):
                    await self.run(statement_work(kill_query(session)))


class RollBack(Exception):
    """Raised to roll back work that has succeeded."""


def statement_work(statement: Statement) -> Work[int]:
    """Return the work that runs one statement."""
    return lambda transaction: transaction.joined.run(statement)


class Transaction:
    """An open transaction from the user's `begin`, in which handlers can be called."""

    __slots__ = (
        "_commits",
        "_executor",
        "_handler_name",
        "_job",
        "_outbox",
        "claims",
        "connection",
        "has_handler",
        "joined",
        "listeners",
        "scope",
        "turn",
    )

    def __init__(self, executor: Executor, job: Job, connection: Any, scope: ContextScope) -> None:
        self._executor = executor
        self._job = job
        self.connection = connection
        self.scope = scope
        self.has_handler = False
        self.claims = SessionClaims()
        self.turn: asyncio.Lock | None = None
        """`Executor.turn`, once this transaction holds it."""
        self._handler_name = ""
        self._commits: HandlerCommits | None = None
        watch_sqlalchemy()
        self.listeners: list[Callable[[], Awaitable[None]]] = []
        """The `after_commit` listeners of the sessions that have joined it."""
        self._outbox: ScopedOutbox | ScopedSyncOutbox
        if isinstance(job, TaskJob):
            self.joined = join_async(connection)
            """Runs Postroom's own statements."""
            self._outbox = ScopedOutbox(executor.outbox, connection, scope)
        else:
            self.joined = join(connection)
            self._outbox = ScopedSyncOutbox(executor.sync_outbox, connection, scope)

    async def take_turn(self) -> None:
        """Wait until the previous handler's transaction has ended, if they may overlap."""
        if (turn := self._executor.turn) is not None:
            await turn.acquire()
            self.turn = turn

    def context(self, message: Message, attempt: int | None, span: ProcessSpan) -> object:
        """Return the context that a handler receives with the event."""
        self.has_handler = True
        options = self._executor.options
        kind: Any = AsyncContext if isinstance(self._job, TaskJob) else Context
        return kind(
            consumer=options.name,
            _tenant=options.tenant,
            message=private_copy(message),
            attempt=attempt,
            connection=self.connection,
            outbox=self._outbox,
            _span=span,
            _scope=self.scope,
        )

    def interruptible(self, registration: Registration | None = None) -> Interruptible:
        """Return a block that raises on cancellation, or after this handler's timeout."""
        timeout = None
        self._handler_name = registration.name if registration else ""
        if registration and (limit := registration.timeout or self._executor.options.timeout):
            timeout = Timeout(registration.name, limit.total_seconds())
        job = self._job
        store_driver = self._executor.store_driver
        block: Interruptible
        if isinstance(job, ThreadJob):
            block = ThreadBlock(job, self.joined.connection, timeout, store_driver == "mysql")
        else:
            if store_driver in ("mysql", "sqlite"):  # a cancellation does not stop their statements
                job.drivers = driver_connections(self.joined)
            task = cast("asyncio.Task[Any]", self.scope.runner)
            block = job.block = TaskBlock(job.drivers, job.parent, task, timeout)
        self.scope.block = block
        joined = self.scope.joined = self.joined
        if callable(joined.connection):  # only this task or thread finds its scoped session
            self.scope.joined = replace(joined, connection=resolved(joined.connection))
        return block

    async def call(
        self, handler: Handler, event: object, context: object, guard: CommitGuard | None
    ) -> None:
        """Call the handler; raise if it leaves a put unawaited."""
        self.scope.has_returned = False
        executor, name = self._executor, self._handler_name
        has_savepoint = executor.options.savepoint_commits or name in executor.committing_handlers
        commits = self._commits
        if commits is None or not commits.is_reusable():
            commits = self._commits = commits_of(self.joined, is_in_batch=guard is None)
        self.scope.commits = commits
        try:
            with guard or _NOTHING:
                async with commits.during_handler(has_savepoint=has_savepoint):
                    with RunningHandler(
                        self.joined.connection, self.scope.runner, self.listeners, self.claims
                    ):
                        await self._call(handler, event, context)
                    if commits.is_used:
                        await self.finish_puts()
                self.scope.has_returned = True
        except Exception as error:
            if guard is not None:
                await guard.note_failure(error)
            raise
        finally:
            self.scope.commits = None
            if commits.is_used:
                executor.committing_handlers.add(name)

    async def _call(self, handler: Handler, event: object, context: object) -> None:
        # The handlers of a batch each get a copy of the context variables. A single handler shares
        # the transaction's own copy with the commit hooks.
        is_isolated = self._executor.options.batch > 1
        if isinstance(self._job, TaskJob):
            steps = self._await_handler(handler, event, context)
            await (_in_copied_context(steps) if is_isolated else steps)
            return
        with self.scope.await_check as await_check:
            try:
                if is_isolated:
                    result = copy_context().run(handler, event, context)
                else:
                    result = handler(event, context)
            except StopIteration as error:
                # Python would report "coroutine raised StopIteration".
                raise RuntimeError("the handler raised StopIteration") from error
            if result is not None:
                require_run(result)
            if await_check.unfinished:
                await_check.require_started()

    async def _await_handler(self, handler: Handler, event: object, context: object) -> None:
        with self.scope.await_check as await_check:
            result = await handler(event, context)
            if result is not None:
                require_run(result)
            if await_check.unfinished or await_check.failures:
                await await_check.finish(self.connection)

    async def notify_listeners(self) -> None:
        """Run `listeners`; an error is only logged, because the transaction has committed."""
        for notify in self.listeners:
            try:
                await notify()
            except Exception as error:
                if handles_sensitive():
                    hide_text(error)
                _log.error("an after_commit listener failed", exc_info=redact_error(error))

    async def put(self, prepared: EncodedPut) -> None:
        """Write prepared messages to the outbox."""
        await self._outbox._write(self.connection, prepared)  # noqa: SLF001

    async def collect_events(self) -> None:
        """Put the events that a session's objects have recorded so far, with the current cause."""
        if is_sqlalchemy(self.joined.connection):
            from postroom.connections.sqlalchemy.sessions import collect_events  # noqa: PLC0415

            await collect_events(self.joined.connection, awaited=isinstance(self._job, TaskJob))

    async def finish_puts(self) -> None:
        """Wait for puts that other tasks or threads began before the handler returned."""
        while self.scope.puts:  # rare, and an event would slow every put
            if isinstance(self._job, TaskJob):
                await asyncio.sleep(0.001)
            else:
                time.sleep(0.001)  # noqa: ASYNC251 - in the handler's thread


class TaskJob:
    """One transaction in a task of its own.

    `begin`, the handler and the commit share the task, because `async_scoped_session` and similar
    registries find the connection by the current task. It is not the consumer's own task, so that a
    handler's cancellation cannot look like a shutdown.
    """

    __slots__ = ("_work", "block", "drivers", "error", "parent", "value")

    def __init__(self, work: Callable[[TaskJob], Awaitable[Any]]) -> None:
        self._work = work
        self.parent = asyncio.current_task()
        self.value: Any = None
        self.error: BaseException | None = None
        self.block: TaskBlock | None = None
        self.drivers: list[Any] = []
        """The running handler's connections, collected before a cancellation closes them."""

    async def run(self) -> None:
        """Do the work, and keep its result or error."""
        try:
            self.value = await self._work(self)
        except asyncio.CancelledError as error:
            is_stopping = self.parent is not None and self.parent.cancelling()
            reason = None if is_stopping or self.block is None else self.block.error
            self.error = reason or error  # an abandoned commit fails with its reason
        except BaseException as error:  # a task that raises SystemExit would stop the loop
            self.error = error

    @property
    def disconnected(self) -> list[int]:
        """The MySQL sessions that a cancellation has disconnected."""
        return closed_sessions(self.drivers)


@dataclass(slots=True)
class TaskBlock:
    """A block of a task's transaction that a timeout or a cancellation can end."""

    drivers: list[Any]
    parent: asyncio.Task[Any] | None
    task: asyncio.Task[Any]
    timeout: Timeout | None
    _timer: asyncio.TimerHandle | None = None
    error: BaseException | None = None
    _has_ended: bool = False

    async def __aenter__(self) -> None:
        """Start the timeout, if there is one."""
        timeout = self.timeout
        if timeout is not None:
            loop = self.task.get_loop()
            self._timer = loop.call_later(timeout.seconds, lambda: self.interrupt(timeout.error()))

    async def __aexit__(self, *_: object) -> None:
        """Raise the error of an interruption, even if the block has swallowed it."""
        self._has_ended = True
        if self._timer is not None:
            self._timer.cancel()
        if self.parent is not None and self.parent.cancelling():
            interrupt_aiosqlite(self.drivers)
            raise asyncio.CancelledError
        while self.task.cancelling():
            self.task.uncancel()  # by `interrupt`, or left over from the handler
        if self.error is not None:
            interrupt_aiosqlite(self.drivers)
            raise self.error from None

    def interrupt(self, error: BaseException) -> None:
        """Make the running block raise the error."""
        if self.error is None and not self._has_ended:
            self.error = error
            self.task.cancel()
            interrupt_aiosqlite(self.drivers)  # now, because SQLAlchemy's cleanup waits for it

    def abandon_commit(self, error: BaseException) -> None:
        """Cancel the commit; the inbox row tells whether it has committed."""
        self.error = self.error or error
        # SQLAlchemy commits in a second task, which it shields from the cancellation of the first.
        for task in asyncio.all_tasks():
            if self.task in (task, task.get_context().get(_commit_of)):
                task.cancel()

    def call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Schedule a call on the event loop."""
        self.task.get_loop().call_later(seconds, callback, context=EmptyContext())


Job = TaskJob | ThreadJob
Interruptible = TaskBlock | ThreadBlock


@types.coroutine
def _in_copied_context(steps: Coroutine[Any, Any, None]) -> Generator[Any, Any]:
    """Await the coroutine in this task, but hide the context variables it sets from later code."""
    context = copy_context()
    resume: Callable[[Any], Any] = steps.send
    value = None
    while True:
        try:
            waiting = context.run(resume, value)
        except StopIteration:
            return
        try:
            resume, value = steps.send, (yield waiting)
        except BaseException as error:
            resume = steps.throw
            value = error


def _check_after_listeners(connection: Any, cleanup: ExitStack) -> None:
    from postroom.connections.sqlalchemy import client  # noqa: PLC0415 - an extra

    for remove_check in client.check_after_listeners(connection):
        cleanup.callback(remove_check)
