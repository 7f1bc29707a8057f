"""Open a broker connection on demand, and reopen it after it is lost."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Generic, Protocol, TypeVar

from postroom.errors import BrokerUnavailable

_VERSION = re.compile(r"([0-9]{1,9})\.([0-9]{1,9})")


class Connection(Protocol):
    """A driver's connection to its broker."""

    @property
    def ended(self) -> object | None:
        """Why the connection ended; None while it is usable."""
        ...

    async def close(self) -> None:
        """Close gracefully; the caller applies the timeout."""
        ...

    def abort(self, reason: str) -> None:
        """Close immediately."""
        ...


C = TypeVar("C", bound=Connection)


class OnDemand(Generic[C]):
    """Holds at most one connection; the first caller that needs one opens it."""

    def __init__(self, connect: Callable[[], Awaitable[C]], *, patience: timedelta) -> None:
        """Open connections with `connect`; `patience` is the timeout for closing one."""
        self._connect = connect
        self._patience = patience
        self._turn = asyncio.Lock()
        self._closed = False
        self.current: C | None = None
        """The most recent connection, if any."""

    async def connection(self) -> C:
        """Return the connection, opening one if needed. Raises BrokerUnavailable."""
        async with self._turn:
            if self._closed:
                raise BrokerUnavailable("the broker was closed")
            if self.current is None or self.current.ended is not None:
                self.current = None
                self.current = await self._connect()
            return self.current

    async def close(self) -> None:
        """Close the connection and refuse to open new ones."""
        self._closed = True
        connection, self.current = self.current, None
        if connection is not None:
            try:
                async with asyncio.timeout(self._patience.total_seconds()):
                    await connection.close()
            except TimeoutError:
                connection.abort("the broker did not answer the good-bye")


def check_version(
    place: str, product: str, found: str, minimum: tuple[int, int], *, needed_by: str = "Postroom"
) -> None:
    """Raise BrokerUnavailable if `found` is below the minimum; an unreadable version passes."""
    match = _VERSION.match(found)
    if match and (int(match[1]), int(match[2])) < minimum:
        raise BrokerUnavailable(
            f"{place} uses {product} {found[:40]}, but {needed_by} needs "
            f"{minimum[0]}.{minimum[1]} or newer: upgrade {product}"
        )
