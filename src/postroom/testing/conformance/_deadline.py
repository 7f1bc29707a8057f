"""Check that a call keeps its timeout, without measuring elapsed time."""

import asyncio
from collections.abc import Awaitable
from datetime import timedelta

_ITERATIONS = 100
"""Event loop iterations that a call gets to unwind after its timer has fired."""


async def answered_within[T](timeout: timedelta, call: Awaitable[T]) -> T:
    """Return the result of `call`; fail if it is still waiting when a `timeout` timer fires.

    The event loop fires timers in order, however late it runs. A call whose own timer is due
    within `timeout` therefore passes under any load. One that waits for a thread or a server
    has no such guarantee.
    """
    task = asyncio.ensure_future(call)
    try:
        await asyncio.sleep(0)  # let the call compute its deadline first
        await asyncio.wait((task,), timeout=timeout.total_seconds())
        for _ in range(_ITERATIONS):
            if task.done():
                return task.result()
            await asyncio.sleep(0)
        raise AssertionError(f"no answer within {timeout.total_seconds():g} s")
    finally:
        task.cancel()
