"""Wait for commits with LISTEN. Notifications only reduce latency; polling finds every message."""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any

from postroom.errors import StoreUnavailable
from postroom.stores.postgresql.database import Database
from postroom.stores.postgresql.errors import CLIENT_ERRORS
from postroom.stores.postgresql.transaction import Transaction

SLEEP = 4.0
"""Seconds for which a relay's idle flag is valid; writers notify while it is set."""
ASK = 1.0
"""Seconds between heartbeats on the listening connection."""
REST = 0.01
"""Seconds from a notification until the idle flag is set again.

A burst of commits then shares one NOTIFY, which is expensive for the writer that sends it.
"""
BUSY = 0.25
"""Seconds for which the idle flag stays clear while polls, one every `REST`, keep finding rows.

Under load, polling is cheaper than notifications, for the writers too.
"""
ANSWER = 2.0
"""Seconds to wait for a reply; a connection whose packets are dropped would hang forever."""
_ASKED = 3
"""How many probes check whether a pooler shares the connection's backend."""
_TRIES = 20
"""How many tries to reach the listening session through a pooler, to run UNLISTEN."""
_ECHO = "echo"
_LONGEST_PAUSE = 30.0
_POOLED = "%s is reached through a transaction pooler: there are no wake-ups, only polling"
_log = logging.getLogger(__name__)


class Listener:
    """A dedicated connection outside the pool that receives notifications of commits.

    It reconnects automatically. Notifications do not pass through a transaction pooler: there it
    logs one warning, and `wait` only waits for the timeout.
    """

    def __init__(self, database: Database, wrap: Callable[[Any, float], Transaction]) -> None:
        """`wrap` wraps a connection and a timeout in a `Transaction`."""
        self._database = database
        self._wrap = wrap
        self._connection: Any = None
        self._sleep: Callable[[], Awaitable[Sequence[Any]]] = _nothing
        """Sets the idle flag, on the listening connection."""
        self._channel = ""
        self._heard = asyncio.Event()
        self._turn = asyncio.Lock()
        """Serializes use of the connection, because several relays of one process may wait."""
        self._echoed = asyncio.Event()
        self._asked_at = 0.0
        self._taken = False
        """Whether a writer cleared the idle flag; the relay must set it again and then read."""
        self._found = False
        """Whether a read since the last wait found rows."""
        self._rested_at = 0.0
        self._busy_until = 0.0
        self._deaf = False
        self._closed = False
        self._pause = 1.0
        self._try_at = 0.0

    @property
    def deaf(self) -> bool:
        """Whether a pooler prevents notifications from arriving."""
        return self._deaf

    async def wait(self, sleep: Callable[[], Awaitable[None]]) -> None:
        """Return when another connection has committed since the last call, or `sleep` ends.

        Returns immediately if a commit may have been missed, because writers notify only once they
        see the idle flag. The writer that notifies clears the flag, and the caller reads without
        waiting for it to be set again. The next call sets it and returns for one more read; commits
        after that read send a notification.
        """
        found, self._found = self._found, False
        if self._taken and found and time.monotonic() < self._busy_until:
            with suppress(TimeoutError):
                async with asyncio.timeout(REST):
                    await sleep()
            return
        await self._hear(sleep)

    def looked(self, *, found: bool) -> None:
        """Record whether a read found rows, to detect load."""
        self._found = self._found or found

    async def _hear(self, sleep: Callable[[], Awaitable[None]]) -> None:
        sleeping = asyncio.ensure_future(sleep())
        hearing = asyncio.ensure_future(self._heard.wait())
        try:
            while not (self._closed or sleeping.done()):
                if self._heard.is_set():
                    self._heard.clear()
                    self._taken = True
                    now = time.monotonic()
                    self._rested_at, self._busy_until = now + REST, now + BUSY
                    break
                async with self._turn:
                    missed = await self._missed()
                if missed:
                    break
                await asyncio.wait(
                    {sleeping, hearing}, timeout=ASK, return_when=asyncio.FIRST_COMPLETED
                )
        finally:
            for task in (sleeping, hearing):
                task.cancel()
            await asyncio.gather(sleeping, hearing, return_exceptions=True)

    def close(self) -> None:
        """Close the connection permanently, and end every wait."""
        self._closed = True
        self._drop()
        self._heard.set()

    async def _missed(self) -> bool:
        """Set the idle flag; return whether a commit may have sent no notification."""
        if self._deaf:
            return False
        owed = self._taken
        if self._connection is None:
            if time.monotonic() < self._try_at or not await self._listen():
                return False
            owed = True
        elif not owed and time.monotonic() < self._asked_at + ASK:
            return False
        if self._taken:
            await asyncio.sleep(max(self._rested_at - time.monotonic(), 0))
        # Read again even if another relay has set the flag: earlier commits sent no notification.
        owed = await self._ask() or owed
        self._taken = False
        return owed

    async def _ask(self) -> bool:
        """Renew the idle flag; return whether it had lapsed or the connection failed."""
        self._asked_at = time.monotonic()
        try:
            async with asyncio.timeout(ANSWER):
                rows = await self._sleep()
        except CLIENT_ERRORS:
            self._drop()
            return True
        except BaseException:
            self._drop()
            raise
        return bool(rows) and not rows[0][1]

    async def _listen(self) -> bool:
        """Open the connection; return whether it receives notifications."""
        try:
            connection = await self._database.connect()
        except CLIENT_ERRORS:
            self._wait_longer()
            return False
        try:
            self._deaf = not await self._hears(connection)
            if not self._deaf:
                # Prepared, because it adds to the latency between a commit and the next read.
                self._sleep = await self._wrap(connection, ANSWER).prepare_with(
                    "sleep", length=int(SLEEP * 1_000_000)
                )
        except (StoreUnavailable, *CLIENT_ERRORS):
            connection.terminate()
            self._wait_longer()
            return False
        except BaseException:
            connection.terminate()
            raise
        self._pause = 1.0
        if self._deaf:
            connection.terminate()
            _log.warning(_POOLED, self._database.location)
            return False
        self._connection = connection
        return True

    async def _hears(self, connection: Any) -> bool:
        """Run LISTEN; return whether notifications arrive, which a transaction pooler prevents."""
        tx = self._wrap(connection, ANSWER)
        backend = await tx.value("backend")
        direct = backend == connection.get_server_pid()
        if not direct and await self._shared(backend):
            return False
        self._channel = await tx.value("channel")
        connection.add_termination_listener(self._ended)
        async with connection.transaction():
            backend = await tx.value("backend")
            await connection.add_listener(self._channel, self._notified)
        if direct or await self._echoes():
            return True
        await self._unlisten(connection, backend)
        return False

    async def _unlisten(self, connection: Any, backend: int) -> None:
        """Run UNLISTEN on the pooler's session, because other clients will reuse it."""
        tx = self._wrap(connection, ANSWER)
        for _ in range(_TRIES):
            async with connection.transaction():
                if await tx.value("backend") == backend:
                    await connection.remove_listener(self._channel, self._notified)
                    return

    async def _shared(self, backend: int) -> bool:
        """Return whether this backend process also serves one of the pool's connections."""

        async def ask(tx: Transaction) -> bool:
            return bool(await tx.value("backend") == backend)

        return any([await self._database.read(ask) for _ in range(_ASKED)])

    async def _echoes(self) -> bool:
        """Return whether a test notification from another connection arrives."""
        self._echoed.clear()

        async def say(tx: Transaction) -> None:
            await tx.value("notify", channel=self._channel, word=_ECHO)

        await self._database.write(say)
        with suppress(TimeoutError):
            async with asyncio.timeout(ANSWER):
                await self._echoed.wait()
        return self._echoed.is_set()

    def _notified(self, _connection: Any, _pid: int, _channel: str, word: str) -> None:
        (self._echoed if word == _ECHO else self._heard).set()

    def _ended(self, connection: Any) -> None:
        if connection is self._connection:
            self._connection = None
            self._heard.set()

    def _drop(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.terminate()

    def _wait_longer(self) -> None:
        self._try_at = time.monotonic() + self._pause
        self._pause = min(self._pause * 2, _LONGEST_PAUSE)


async def _nothing() -> Sequence[Any]:
    """Do nothing; a placeholder until there is a connection."""
    return ()
