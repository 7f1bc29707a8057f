"""What the drivers share: reconnecting, deadlines, argument checks and dead-letter selection."""

import asyncio
import hashlib
import os
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from datetime import timedelta
from typing import Protocol

from postroom._internal.clock import LONGEST_TIMEOUT, check_span
from postroom.broker import DeadLetter
from postroom.errors import BrokerUnavailable

CLOSED = "the broker was closed"
NOT_OPEN = "the broker is not open: call `await broker.open()`"

_VERSION = re.compile(r"([0-9]{1,9})\.([0-9]{1,9})")
_inherited: list[object] = []
"""Keeps a parent's clients alive: their finalizers would use its sockets or join its threads."""


class StorageFull(BrokerUnavailable):
    """The broker refuses to store more, but still delivers."""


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


class Reconnecting[C: Connection]:
    """Holds at most one connection; the first caller that needs one opens it."""

    def __init__(self, connect: Callable[[], Awaitable[C]], *, timeout: timedelta) -> None:
        """Open connections with `connect`; `timeout` is the timeout for closing one."""
        self._connect = connect
        self._timeout = timeout
        self._lock = asyncio.Lock()
        self._closed = False
        self.current: C | None = None
        """The most recent connection, if any."""

    async def connection(self) -> C:
        """Return the connection, opening one if needed. Raises BrokerUnavailable."""
        async with self._lock:
            if self._closed:
                raise BrokerUnavailable(CLOSED)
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
                async with asyncio.timeout(self._timeout.total_seconds()):
                    await connection.close()
            except TimeoutError:
                connection.abort("the broker did not confirm the close in time")


class ForkDetector:
    """Tells a broker that its connections and threads belong to a parent process."""

    def __init__(self) -> None:
        """Start in this process."""
        self._pid = os.getpid()

    def forked(self, broker: object) -> bool:
        """Return True once after a fork; the broker must then replace its clients unclosed."""
        if self._pid == os.getpid():
            return False
        self._pid = os.getpid()
        _inherited.append(dict(vars(broker)))
        return True


def opened[T](resource: T | None) -> T:
    """Return a resource that `open` creates. Raises BrokerUnavailable if there is none."""
    if resource is None:
        raise BrokerUnavailable(NOT_OPEN)
    return resource


def publish_deadline(timeout: timedelta, fraction: float = 0.98) -> float:
    """Return the event loop time at which `publish` returns, ahead of the caller's own timer."""
    return asyncio.get_running_loop().time() + timeout.total_seconds() * fraction


@asynccontextmanager
async def respond_by(place: str, until: float, limit: str = "in time") -> AsyncIterator[float]:
    """Yield `until`; at that event loop time, cancel the block and raise BrokerUnavailable."""
    try:
        async with asyncio.timeout_at(until):
            yield until
    except TimeoutError as error:
        raise BrokerUnavailable(f"{place} did not answer {limit}") from error


def respond_within(place: str, seconds: float) -> AbstractAsyncContextManager[float]:
    """Like `respond_by`, with a timeout that starts now."""
    return respond_by(place, asyncio.get_running_loop().time() + seconds, f"within {seconds:g} s")


def check_positive(**options: int | None) -> None:
    """Raise ValueError for the first option that is below 1; None passes."""
    for name, value in options.items():
        if value is not None and value < 1:
            raise ValueError(f"{name} must be at least 1")


def check_connect_timeout(timeout: timedelta) -> None:
    """Raise ValueError unless the option `connect_timeout` is in range."""
    check_span("connect_timeout", timeout, least=timedelta(seconds=0.1), most=LONGEST_TIMEOUT)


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


def hashed_position(identity: str) -> int:
    """Return a dead letter's position, small enough for JavaScript to read exactly from JSON."""
    return int.from_bytes(hashlib.sha256(identity.encode()).digest()) % (1 << 52) + 1


def selection[T](values: Iterable[T] | None) -> Callable[[T], bool]:
    """Return a test for these positions or topics of dead letters; None selects all."""
    return (lambda _: True) if values is None else frozenset(values).__contains__


async def take[T](letters: AsyncIterator[T], limit: int) -> list[T]:
    """Return the first `limit` letters."""
    found: list[T] = []
    async for letter in letters:
        if len(found) >= limit:
            break
        found.append(letter)
    return found


def oldest_first(letters: Iterable[DeadLetter], limit: int) -> list[DeadLetter]:
    """Return the `limit` oldest of several groups' dead letters."""
    return sorted(letters, key=lambda letter: letter.died_at)[:limit]
