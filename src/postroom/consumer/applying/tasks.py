"""Tasks for asynchronous handlers, with timeouts and cancellation.

`begin`, the handler and the commit share one task, because `async_scoped_session` and similar
registries find the connection by the current task. It is not the consumer's own task: before Python
3.13, a failed `asyncio.TaskGroup` can leave the task that it ran in marked as cancelled.
"""

import asyncio
import types
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from contextvars import ContextVar, copy_context
from typing import Any, TypeVar, cast

from postroom.connections.control import interrupt_async
from postroom.consumer.timeouts import Timeout

T = TypeVar("T")

_parent: ContextVar[asyncio.Task[Any] | None] = ContextVar("postroom_parent_task")


async def run(work: Callable[[], Awaitable[T]]) -> T:
    """Await the work in a new task. Cancelling this cancels that task and waits for it."""
    value, error = await asyncio.create_task(_caught(work, asyncio.current_task()))
    if error is not None:
        raise error
    return cast("T", value)


async def _caught(
    work: Callable[[], Awaitable[T]], parent: asyncio.Task[Any] | None
) -> tuple[T | None, BaseException | None]:
    """Return the error as a value: a task that raises SystemExit would stop the event loop."""
    _parent.set(parent)
    try:
        return await work(), None
    except BaseException as error:
        return None, error


@types.coroutine
def in_copied_context(steps: Coroutine[Any, Any, None]) -> Generator[Any, Any, None]:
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
            resume, value = steps.throw, error


def guard(connection: Any, timeout: Timeout | None) -> AbstractAsyncContextManager[None]:
    """Make the block interruptible; for work that `run` awaits."""
    return _Cancellable(connection) if timeout is None else _limited(connection, timeout)


class _Cancellable:
    """Raises a swallowed cancellation again. A class, because it wraps every call of a handler."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    async def __aenter__(self) -> None:
        pass

    async def __aexit__(self, *_: object) -> None:
        parent, task = _parent.get(), asyncio.current_task()
        if parent is not None and parent.cancelling():
            await interrupt_async(self._connection)
            raise asyncio.CancelledError
        while task is not None and task.cancelling():
            task.uncancel()  # left over from the handler


@asynccontextmanager
async def _limited(connection: Any, timeout: Timeout) -> AsyncIterator[None]:
    limit = asyncio.timeout(timeout.seconds)
    async with _Cancellable(connection):
        try:
            async with limit:
                yield
        finally:
            if limit.expired():
                await interrupt_async(connection)
                raise timeout.error() from None
