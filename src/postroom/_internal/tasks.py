"""Helpers for asyncio task groups, timeouts and cancellation."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import asynccontextmanager, suppress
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


async def wait_at_most(waiting: Awaitable[object], seconds: float | None) -> None:
    """Wait for it, and return without an error when the time is up."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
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
