"""What the stores' pools share: the errors of a new connection, and the limit on their number."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from postroom.errors import PostroomError

AT_LIMIT = (
    "the store's connections stay busy, and the database has too many connections to allow "
    "another: raise the limit of the user, database or server, or use a pooler"
)
_WITHHOLD_SECONDS = 5.0
"""How long a pool stays smaller after the server has refused it a connection."""


@contextmanager
def as_connection_error(*, unless: tuple[type[Exception], ...]) -> Iterator[None]:
    """Raise ConnectionError for any error but these and Postroom's own.

    A client can raise anything if a proxy closes the socket early, or replies in another protocol.
    """
    try:
        yield
    except Exception as error:
        if isinstance(error, (PostroomError, *unless)):
            raise
        raise ConnectionError(f"cannot connect: {type(error).__name__}: {error}") from error


class Slots:
    """Admits as many tasks as a pool may have connections, in arrival order."""

    def __init__(self, size: int) -> None:
        self.in_use = 0
        self._size = size
        self._free = asyncio.Semaphore(size)
        self._unused = asyncio.Event()
        self._withheld = 0

    @property
    def is_reduced(self) -> bool:
        """Whether the server's connection limit keeps the pool below its size."""
        return self._withheld > 0

    async def acquire(self) -> None:
        """Wait for a slot."""
        await self._free.acquire()
        self.in_use += 1

    def release(self) -> None:
        """Pass the slot on."""
        self._free.release()
        self._leave()

    def withhold(self, *, has_idle_connection: bool) -> bool:
        """Take the caller's slot out of use for a while, so that tasks wait for the other ones.

        Returns False, and leaves the caller its slot, if there is no connection to wait for.
        """
        is_last = self._withheld == self._size - 1
        if is_last or not (has_idle_connection or self.in_use > 1):
            return False
        self._withheld += 1
        self._leave()
        asyncio.get_running_loop().call_later(_WITHHOLD_SECONDS, self._restore)
        return True

    async def wait_until_unused(self) -> None:
        """Wait for the tasks that have a slot, or are already waiting for one."""
        async with self._free:
            while self.in_use:
                self._unused.clear()
                await self._unused.wait()

    def _leave(self) -> None:
        self.in_use -= 1
        if not self.in_use:
            self._unused.set()

    def _restore(self) -> None:
        self._withheld -= 1
        self._free.release()
