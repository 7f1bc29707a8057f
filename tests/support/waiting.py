"""Waits for what a test needs, instead of sleeping for as long as it usually takes."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any


async def until(holds: Callable[[], Any | Awaitable[Any]], *, within: float = 60) -> Any:
    """Ask again and again until the answer is true, and return it.

    Raises TimeoutError where that takes longer than so many seconds. What blocks is asked in a
    thread: `until(lambda: asyncio.to_thread(look))`.
    """
    async with asyncio.timeout(within):
        while True:
            found = holds()
            if isinstance(found, Awaitable):
                found = await found
            if found:
                return found
            await asyncio.sleep(0.01)
