"""Signal that the current subscription must end, and why."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager


class Trouble:
    """Records what went wrong during the current subscription; the first reason wins."""

    def __init__(self) -> None:
        self.told: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        """Resolves to the reason, or fails with a permanent error."""
        self.worked = False
        """Whether any delivery was processed during this subscription."""

    def over(self) -> None:
        """Reset for the next subscription."""
        self.told = asyncio.get_running_loop().create_future()
        self.worked = False

    def leave(self, reason: str) -> None:
        """End the subscription because of a transient problem."""
        if not self.told.done():
            self.told.set_result(reason)

    def fail(self, error: BaseException) -> None:
        """End the subscription because of a permanent error."""
        if not self.told.done() and not isinstance(error, asyncio.CancelledError):
            self.told.set_exception(error)

    @contextmanager
    def watching(self) -> Iterator[None]:
        """End the subscription if the block raises, and re-raise the error."""
        try:
            yield
        except BaseException as error:
            self.fail(error)
            raise
