"""Record the threads and programs that an async handler uses, so that they stop with it."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from functools import cache, partial, wraps
from types import NoneType
from typing import Any

from postroom.connections.await_check import (
    AwaitCheck,
    current_check,
)
from postroom.process.handler_work import HandlerWork, WorkingThread, work_of

_SESSION_VARIABLES = ("postroom_own_sessions", "postroom_used_sessions")
"""The context variables of `connections/sqlalchemy/`, whose modules need SQLAlchemy."""


def track_running_loop() -> None:
    """Wrap the methods with which a coroutine starts work that its cancellation does not end."""
    loop: Any = asyncio.get_running_loop()
    if not isinstance(loop.run_in_executor, _RunInExecutor):
        with suppress(AttributeError):  # a loop that is written in C may refuse it
            loop.run_in_executor = _RunInExecutor(loop.run_in_executor)
            loop.subprocess_exec = partial(_start_program, loop.subprocess_exec)
            loop.subprocess_shell = partial(_start_program, loop.subprocess_shell)
    if (anyio := sys.modules.get("anyio")) is not None:
        _track_anyio(anyio.to_thread)


@cache  # once in a process
def _track_anyio(to_thread: Any) -> None:
    """Wrap the function behind Starlette's `run_in_threadpool`, whose pool is not the loop's."""
    run_sync = to_thread.run_sync

    @wraps(run_sync)
    async def run_tracked(func: Callable[..., Any], *args: Any, **options: Any) -> Any:
        check = current_check()
        tracked = func if check is None else partial(_work_for, check, func)
        return await run_sync(tracked, *args, **options)

    to_thread.run_sync = run_tracked


def _work_for[T](check: AwaitCheck, function: Callable[..., T], *args: Any) -> T:
    with WorkingThread(work_of(check), is_helper=True):
        return function(*args)


def bypass_blocked_threads(check: AwaitCheck) -> None:
    """Keep the handler from filling the default executor, which also resolves host names."""
    run_in_executor: object = asyncio.get_running_loop().run_in_executor
    if isinstance(run_in_executor, _RunInExecutor):
        run_in_executor.bypass(work_of(check))


async def _start_program(start: Callable[..., Awaitable[Any]], /, *args: Any, **kwargs: Any) -> Any:
    transport, protocol = await start(*args, **kwargs)
    if (check := current_check()) is not None:
        work_of(check).add_children({transport.get_pid()})
    return transport, protocol


class _RunInExecutor:
    """A loop's `run_in_executor`; it sees a function before any instrumentation wraps it."""

    def __init__(self, original: Callable[..., asyncio.Future[Any]]) -> None:
        self._original = original
        self._queued: dict[Future[Any], Callable[[], object]] = {}
        """The handlers' functions that wait for the default executor."""
        self._blocking: list[HandlerWork] = []
        self._spare: ThreadPoolExecutor | None = None
        """Takes the place of the default executor while an abandoned handler has a thread."""

    def __call__[T](
        self, executor: object, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        if self._spare is not None and not any(work.threads for work in self._blocking):
            self._spare = None
            self._blocking.clear()
        check = current_check()
        # Another kind of executor may pickle the function.
        if check is None or type(executor) not in (NoneType, ThreadPoolExecutor, TrackingExecutor):
            return self._original(self._spare if executor is None else executor, func, *args)

        tracked = partial(_work_for, check, func, *args)
        if executor is not None:
            return self._original(executor, tracked)
        result = Future[T]()
        self._queued[result] = tracked
        self._original(self._spare, self._run_queued, result)
        return asyncio.wrap_future(result)

    def bypass(self, work: HandlerWork) -> None:
        if any(thread.is_helper for thread in work.threads.copy()):
            self._blocking.append(work)
            self._spare = TrackingExecutor(thread_name_prefix="asyncio")
            for result in self._queued.copy():
                self._spare.submit(self._run_queued, result)

    def _run_queued(self, result: Future[Any]) -> None:
        function = self._queued.pop(result, None)  # another executor may have been first
        if function is not None and result.set_running_or_notify_cancel():
            try:
                result.set_result(function())
            except BaseException as error:  # noqa: BLE001 - the caller gets it
                result.set_exception(error)
                del result, function  # the traceback would lead back to them


def _release_django_connections() -> None:
    """Close this thread's lost and pooled connections; Django does that only after a request."""
    if not sys.modules["django.conf"].settings.configured:
        return
    for connection in sys.modules["django.db"].connections.all(initialized_only=True):
        # A new connection would hide the loss of an open transaction.
        if connection.connection is None or connection.in_atomic_block or not connection.autocommit:
            continue
        is_lost = connection.errors_occurred and not connection.is_usable()
        if is_lost or connection.settings_dict["OPTIONS"].get("pool"):
            with suppress(Exception):
                connection.close()


class TrackingExecutor(ThreadPoolExecutor):
    """Tracks the sessions and connections of `run_in_executor` and Django's `sync_to_async`."""

    is_used = False
    is_shared = True
    """False if it serves one call, which ends its connections itself."""

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Run the function in a thread."""
        self.is_used = True
        if current_check() is None:
            return super().submit(fn, *args, **kwargs)

        # `run_in_executor` passes no context. A full copy would also change the ids of the
        # function's puts, and share the application's own variables between threads.
        context = copy_context()
        inherited = [variable for variable in context if variable.name in _SESSION_VARIABLES]

        def tracked() -> T:
            tokens = [variable.set(context[variable]) for variable in inherited]
            try:
                return fn(*args, **kwargs)
            finally:
                if self.is_shared and "django.db" in sys.modules:
                    with suppress(Exception):  # must not turn a success into a failure
                        _release_django_connections()
                for token in tokens:
                    token.var.reset(token)

        return super().submit(tracked)
