"""Run a coroutine that never suspends, so sync and async clients share one implementation.

Shared code is written as a coroutine. With a synchronous database client, nothing that it awaits
suspends, so it completes on its first step, in the caller's thread.
"""

from collections.abc import Coroutine
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from types import TracebackType
from typing import Any


def at_once[T](work: Coroutine[Any, Any, T]) -> T:
    """Run the coroutine and return its result; raise RuntimeError if it suspends."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    work.close()
    raise RuntimeError("synchronous code awaited something that needs an event loop")


class AtOnce[T](AbstractContextManager[T]):
    """Adapts an async context manager for use in a `with` statement."""

    def __init__(self, block: AbstractAsyncContextManager[T]) -> None:
        """Wrap `block`, which must never suspend."""
        self._block = block

    def __enter__(self) -> T:
        """Enter the wrapped context manager."""
        return at_once(self._block.__aenter__())

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool | None:
        """Exit the wrapped context manager."""
        return at_once(self._block.__aexit__(kind, error, traceback))


class Awaited[T](AbstractAsyncContextManager[T]):
    """Adapts a sync context manager for use in an `async with` statement."""

    def __init__(self, block: AbstractContextManager[T]) -> None:
        """Wrap `block`."""
        self.block = block

    async def __aenter__(self) -> T:
        """Enter the wrapped context manager."""
        return self.block.__enter__()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool | None:
        """Exit the wrapped context manager."""
        return self.block.__exit__(kind, error, traceback)
