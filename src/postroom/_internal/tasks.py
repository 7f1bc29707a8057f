"""Helpers for asyncio task groups, cancellation and threads."""

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from concurrent.futures import Future
from contextlib import asynccontextmanager
from typing import TypeVar

T = TypeVar("T")
R = TypeVar("R")

_CONCURRENCY = 8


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


async def for_each(items: Iterable[T], work: Callable[[T], Awaitable[R]]) -> list[R]:
    """Return the results of the work on each item, of which a few run at a time."""
    slots = asyncio.Semaphore(_CONCURRENCY)

    async def run(item: T) -> R:
        async with slots:
            return await work(item)

    async with task_group() as group:
        tasks = [group.create_task(run(item)) for item in items]
    return [task.result() for task in tasks]


def in_daemon_thread(work: Callable[[], T], name: str) -> Future[T]:
    """Start the work in a new thread; if it hangs, it blocks neither a pool nor the exit."""
    future = Future[T]()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:  # noqa: BLE001 - the caller gets it
            future.set_exception(error)

    threading.Thread(target=run, name=name, daemon=True).start()
    return future


async def to_its_end(work: Awaitable[T]) -> T:
    """Await the work to completion even if cancelled, then propagate the cancellation."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait((task,))
        raise


async def unless_stopped(work: Awaitable[T], stop: asyncio.Event) -> T | None:
    """Return the result of the work; if `stop` is set first, cancel it and return None."""
    working, stopping = asyncio.ensure_future(work), asyncio.ensure_future(stop.wait())
    try:
        await asyncio.wait((working, stopping), return_when=asyncio.FIRST_COMPLETED)
    finally:
        working.cancel()
        stopping.cancel()
        await asyncio.wait((working, stopping))
    return None if working.cancelled() else working.result()
