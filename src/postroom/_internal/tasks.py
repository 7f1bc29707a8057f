"""Helpers for asyncio task groups, timeouts and cancellation."""

import asyncio
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any

_CONCURRENCY = 8
_CANCEL_INTERVAL = 10.0
"""Long enough for the cleanup that a cancellation starts, such as the end of a transaction."""


@asynccontextmanager
async def task_group() -> AsyncIterator[asyncio.TaskGroup]:
    """Yield a task group that raises its first failure directly, not in an `ExceptionGroup`.

    Callers can then catch errors such as `SchemaMismatch` without knowing that several tasks ran.
    Other failures are attached as notes.
    """
    try:
        async with asyncio.TaskGroup() as group:
            yield group
    except BaseExceptionGroup as failures:
        first, *others = failures.exceptions
        for other in others:
            if repr(other) == repr(first):
                continue  # two tasks failed with the same error
            first.add_note(f"at the same time: {other!r}")
        raise first from first.__cause__


def timeout_after(seconds: float | None) -> AbstractAsyncContextManager[asyncio.Timeout]:
    """Like `asyncio.timeout`; see `timeout_at`."""
    return timeout_at(None if seconds is None else asyncio.get_running_loop().time() + seconds)


def timeout_at(deadline: float | None) -> AbstractAsyncContextManager[asyncio.Timeout]:
    """Like `asyncio.timeout_at`, but it raises TimeoutError also in a cancelled task's cleanup.

    There, Python before 3.11.3 raises CancelledError, which skips the rest of the cleanup.
    Debian 12 has 3.11.2.
    """
    if sys.version_info < (3, 11, 3):
        task = asyncio.current_task()
        if task is not None and task.cancelling():
            return _timeout_in_cancelled_task(task, deadline)
    return asyncio.Timeout(deadline)


@asynccontextmanager
async def _timeout_in_cancelled_task(
    task: asyncio.Task[Any], deadline: float | None
) -> AsyncIterator[asyncio.Timeout]:
    earlier_cancellations = task.cancelling()
    timeout = asyncio.Timeout(deadline)
    try:
        async with timeout:
            yield timeout
    except asyncio.CancelledError as error:
        if timeout.expired() and task.cancelling() <= earlier_cancellations:
            raise TimeoutError from error
        raise


async def wait_at_most(waiting: Awaitable[object], seconds: float | None) -> None:
    """Wait for it, and return without an error when the time is up."""
    with suppress(TimeoutError):
        async with timeout_after(seconds):
            await waiting


async def for_each[T, R](items: Iterable[T], work: Callable[[T], Awaitable[R]]) -> list[R]:
    """Return the results of the work on each item, of which a few run at a time."""
    slots = asyncio.Semaphore(_CONCURRENCY)

    async def run(item: T) -> R:
        async with slots:
            return await work(item)

    async with task_group() as group:
        tasks = [group.create_task(run(item)) for item in items]
    return [task.result() for task in tasks]


def cancel_until_done(
    task: asyncio.Future[Any], *, is_cleaning_up: Callable[[], bool] = lambda: False
) -> None:
    """Cancel the task, and again at intervals while it runs, unless it `is_cleaning_up`.

    A client whose cleanup fails on a dead connection raises that error in place of the
    CancelledError. A loop that survives errors would then keep a shutdown waiting for ever.
    """
    timer: asyncio.TimerHandle

    def repeat() -> None:
        nonlocal timer
        if not is_cleaning_up():
            task.cancel()
        timer = task.get_loop().call_later(_CANCEL_INTERVAL, repeat)

    if task.cancel():
        timer = task.get_loop().call_later(_CANCEL_INTERVAL, repeat)
        task.add_done_callback(lambda _: timer.cancel())
        task.add_done_callback(discard_error)


def discard_error(task: asyncio.Future[Any]) -> None:
    """Keep asyncio from logging the error of a finished task whose result nobody needs."""
    if not task.cancelled():
        task.exception()


async def to_its_end[T](work: Awaitable[T]) -> T:
    """Await the work to completion even if cancelled, then propagate the cancellation."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        task.add_done_callback(discard_error)
        await asyncio.wait((task,))
        raise


async def unless_stopped[T](work: Awaitable[T], stop: asyncio.Event) -> T | None:
    """Return the result of the work; if `stop` is set first, cancel it and return None."""
    working, stopping = asyncio.ensure_future(work), asyncio.ensure_future(stop.wait())
    try:
        await asyncio.wait((working, stopping), return_when=asyncio.FIRST_COMPLETED)
    finally:
        cancel_until_done(working)
        stopping.cancel()
        await asyncio.wait((working, stopping))
    return None if working.cancelled() else working.result()


@asynccontextmanager
async def in_background(
    run: Callable[[asyncio.Event], Coroutine[None, None, None]],
) -> AsyncIterator[asyncio.Task[None]]:
    """Run a task during the block, then set its stop event and await it."""
    stop = asyncio.Event()
    task = asyncio.create_task(run(stop))
    try:
        yield task
    finally:
        stop.set()
        await task
