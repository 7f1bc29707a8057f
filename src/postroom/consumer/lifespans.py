"""Run the user's start and stop code once around all consumers of a process."""

import asyncio
import inspect
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
)
from contextvars import copy_context
from typing import Any, overload

from postroom._internal.logs import get_logger
from postroom._internal.tasks import to_its_end, unless_stopped
from postroom.connections.failures.redaction import redact_error
from postroom.consumer.failures import reason_of
from postroom.consumer.handler_functions import accepts, function_name
from postroom.errors import SettingsError
from postroom.process.children import ending_children
from postroom.process.replacement import request_replacement

_Lifespan = Callable[[], Any]

_LOG = get_logger("postroom")
_FORM = "write a function without parameters that has one `yield`, where the consumers run"
_lifespans: list[_Lifespan] = []
_runs: dict[asyncio.AbstractEventLoop, _Run] = {}
"""By event loop, because an async client belongs to the loop that has opened it."""


@overload
def worker_lifespan[T](
    function: Callable[[], AsyncIterator[T]], /
) -> Callable[[], AbstractAsyncContextManager[T]]: ...


@overload
def worker_lifespan[T](
    function: Callable[[], Iterator[T]], /
) -> Callable[[], AbstractContextManager[T]]: ...


def worker_lifespan(function: _Lifespan, /) -> _Lifespan:
    """Run a generator function once in each process that runs consumers, around all handlers.

    The code before its `yield` runs before the first handler, and the rest after the last one. A
    sync function runs in a thread of its own. Returns it as a context manager, for tests.

    - An async function runs on the consumers' event loop, and on each loop if there are several. A
      sync function may block, and may use Django's ORM and Flask's `current_app`.
    - Several lifespans start in the order of their declaration, and stop in reverse.
    - An error before the `yield` is logged and stops the consumers with a SettingsError, so a
      command exits with code 2. An error after the `yield` is only logged.
    - The code after the `yield` does not run if the process is killed. When it does run, a
      handler's thread that has outlasted `grace` may still be using the client.
    """
    lifespan: _Lifespan
    if inspect.isasyncgenfunction(function) and accepts(function, 0):
        lifespan = asynccontextmanager(function)
    elif inspect.isgeneratorfunction(function) and accepts(function, 0):
        lifespan = contextmanager(function)
    else:
        raise SettingsError(f"{function_name(function)} cannot be a worker lifespan: {_FORM}")
    if _runs:
        _LOG.warning(
            "worker lifespan %s does not run, because the consumers have already started: "
            "import its module together with them",
            function_name(function),
        )
    _lifespans.append(lifespan)
    return lifespan


@asynccontextmanager
async def within_lifespans(stop: asyncio.Event) -> AsyncIterator[bool]:
    """Start the lifespans unless another block has; the last block to end stops them.

    Yields False if `stop` was set before they had started. Raises SettingsError if one fails.
    """
    loop = asyncio.get_running_loop()
    while (run := _runs.get(loop)) is not None and run.users == 0:
        await run.ended.wait()
    if run is None:
        run = _runs[loop] = _Run(tuple(_lifespans))
    run.users += 1
    try:
        with ending_children():  # a lifespan may start a process pool too
            yield await run.has_started(stop)
    finally:
        run.users -= 1
        if run.users == 0:
            try:
                await run.end()
            finally:
                del _runs[loop]
                run.ended.set()


def loop_of_lifespans() -> asyncio.AbstractEventLoop | None:
    """Return the event loop to which the clients of async lifespans belong, if there are any."""
    return next((loop for loop, run in _runs.copy().items() if run.has_async), None)


class _Run:
    """Enters and exits the lifespans in one task, as task groups and cancel scopes require."""

    def __init__(self, lifespans: Sequence[_Lifespan]) -> None:
        self.users = 0
        self.has_async = False
        self.ended = asyncio.Event()
        self._attempted = asyncio.Event()
        self._is_over = asyncio.Event()
        self._failure: tuple[str, BaseException] | None = None
        self._task = asyncio.create_task(self._hold(lifespans)) if lifespans else None

    async def has_started(self, stop: asyncio.Event) -> bool:
        if self._task is None:
            return True
        if not self._attempted.is_set() and not await unless_stopped(self._attempted.wait(), stop):
            return False
        if self._failure is not None:
            name, error = self._failure
            reason = f"worker lifespan {name} failed to start, so no handlers run"
            raise SettingsError(f"{reason}: {reason_of(error)}") from error
        return True

    async def end(self) -> None:
        if self._task is None:
            return
        self._is_over.set()
        if not self._attempted.is_set():
            self._task.cancel()
        await to_its_end(asyncio.wait((self._task,)))

    async def _hold(self, lifespans: Sequence[_Lifespan]) -> None:
        async with AsyncExitStack() as stack:
            for lifespan in lifespans:
                block = lifespan()
                if isinstance(block, AbstractAsyncContextManager):
                    self.has_async = True
                else:
                    block = _in_own_thread(block)
                try:
                    await block.__aenter__()
                except (Exception, SystemExit, asyncio.CancelledError) as error:
                    if self._is_over.is_set():
                        return
                    _log_failure(lifespan, "start", error)
                    self._failure = function_name(lifespan), error
                    break
                stack.push_async_callback(self._exit, lifespan, block)
            self._attempted.set()
            await self._is_over.wait()

    async def _exit(self, lifespan: _Lifespan, block: AbstractAsyncContextManager[object]) -> None:
        """Exit as after success, so that the code behind a plain `yield` always runs."""
        try:
            await block.__aexit__(None, None, None)
        except (Exception, SystemExit) as error:
            if self._is_over.is_set():
                _log_failure(lifespan, "stop", error)
            else:  # its task group has cancelled this task, and handlers lack their clients
                _log_failure(lifespan, "keep running", error)
                request_replacement(f"worker lifespan {function_name(lifespan)} has failed")


@asynccontextmanager
async def _in_own_thread(block: AbstractContextManager[object]) -> AsyncIterator[None]:
    """Enter and exit in one thread, which may block and use Django's ORM."""
    entered, exited = Future[None](), Future[None]()
    is_over = threading.Event()

    def hold() -> None:
        try:
            with ExitStack() as stack:
                with _ending_transactions():
                    stack.enter_context(block)
                entered.set_result(None)
                is_over.wait()
            exited.set_result(None)
        except BaseException as error:
            (exited if entered.done() else entered).set_exception(error)

    entered.set_running_or_notify_cancel()
    exited.set_running_or_notify_cancel()
    variables = copy_context()  # such as the application context of Flask's command
    threading.Thread(
        target=variables.run, args=(hold,), name="postroom-lifespan", daemon=True
    ).start()
    try:
        await asyncio.wrap_future(entered)
        yield
    finally:
        is_over.set()
    await asyncio.wrap_future(exited)


def _ending_transactions() -> AbstractContextManager[object]:
    """A session that has read settings would otherwise block migrations while the worker runs."""
    sessions = sys.modules.get("postroom.connections.sqlalchemy.uncommitted")  # needs SQLAlchemy
    return nullcontext() if sessions is None else sessions.UsedSessions()


def _log_failure(lifespan: _Lifespan, step: str, error: BaseException) -> None:
    shown = redact_error(error)
    _LOG.error("worker lifespan %s failed to %s", function_name(lifespan), step, exc_info=shown)
