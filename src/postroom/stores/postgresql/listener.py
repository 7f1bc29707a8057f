"""Wait for commits with LISTEN. Notifications only reduce latency; polling finds every message.

Transactions that notify commit one at a time. So only the first writer that sees an idle flag
notifies, and clears the flag. The woken relay sets it again in the statement that lists the new
rows, and then reads only their lanes. A put that has missed the flag shows in that list as a seq
without a row. The relay polls for it after 2 ms, and doubles that delay up to half a second.

From 350 puts a second, the flag stays clear and the relay polls every 10 ms, so busy writers do not
notify. While other processes have leases, that starts at 100 puts a second: each of them sets the
flag after a notification, so several writers would notify at once and wait for each other. `make
bench ARGS='steady --only Four'` counts the commits that still wait; the goal is 1%.

Two kinds of commit wait for the next poll: a transaction that missed the relay's idle flag and
stays open for more than a second, and a commit while the notifying transaction is still open or
after it rolled back.
"""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from typing import Any

from asyncpg import PostgresError

from postroom._internal.clock import aligned
from postroom._internal.logs import get_logger
from postroom._internal.tasks import wait_at_most
from postroom.errors import StoreUnavailable
from postroom.store.finding_work import WaitResult
from postroom.stores.postgresql.database import Database
from postroom.stores.postgresql.errors import CLIENT_ERRORS, is_connection_lost
from postroom.stores.postgresql.read_connection import ReadConnection
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.wakeups import Wakeups

FLAG_MICROS = 4_000_000
"""Microseconds for which a relay's idle flag is valid; writers notify while it is set."""
HEARTBEAT_INTERVAL = 1.0
"""Seconds between heartbeats on the listening connection."""
NOTIFY_COOLDOWN = 0.01
"""Seconds between two polls under load, and from a notification until `wait` sets the flag."""
BUSY_RATE = 350
"""Puts a second from which the idle flag stays clear.

Under load, polling is cheaper than notifications, for the writers too.
"""
SHARED_BUSY_RATE = 100
"""The same while other processes listen too.

Each sets the flag after a notification, so several writers would notify at once, and their commits
would wait for each other.
"""
_RATE_WINDOW = 0.05
"""The time constant of the rate's moving average, in seconds."""
_FIRST_RECHECK = 0.002
"""Seconds until the first poll for an uncommitted put; it doubles up to `HEARTBEAT_INTERVAL`."""
POOLED_POLL = 0.1
"""Seconds between two polls behind a pooler, for `_POOLED_ACTIVITY` seconds after a put."""
_POOLED_ACTIVITY = 10.0
REPLY_TIMEOUT = 2.0
"""Seconds to wait for a reply; a connection whose packets are dropped would hang forever."""
_PROBES = 3
"""How many probes check whether a pooler shares the connection's backend."""
_UNLISTEN_TRIES = 20
"""How many tries to reach the listening session through a pooler, to run UNLISTEN."""
_ECHO = "echo"
_MAX_BACKOFF = 30.0
_POOLED = (
    "%s is reached through a transaction pooler: relays poll, because notifications do not arrive"
)
_log = get_logger(__name__)


class Listener:
    """Receives notifications of commits on the read connection, or on its own while that is closed.

    It reconnects automatically. Notifications do not pass through a transaction pooler: there it
    logs one warning, and `wait` returns at short intervals while there are puts.
    """

    def __init__(self, database: Database, reader: ReadConnection) -> None:
        self._database = database
        self._reader = reader
        self._may_use_reader = True
        self._connection: Any = None
        self._statement_lock = asyncio.Lock()
        """The reader's lock, if the connection is the reader's."""
        self._was_notified = False
        self._prepared: dict[str, Any] = {}
        self._channel = ""
        self._wakeups = Wakeups()
        self._lock = asyncio.Lock()
        """Serializes use of the connection, because several relays of one process may wait."""
        self._echoed = asyncio.Event()
        self._heartbeat_at = 0.0
        """When the next heartbeat is due."""
        self._flag_cleared = False
        """Whether a writer cleared the idle flag; the relay must set it again and then read."""
        self._position: int | None = None
        self._rate = 0.0
        """Puts a second, as of `_put_at`."""
        self._put_at = -math.inf
        self._recheck_in = math.inf
        self._cooldown_until = self._returned_at = 0.0
        self.pooled = False
        """Whether a pooler prevents notifications from arriving."""
        self.has_peers = False
        """Whether other processes have leases, and so listen too."""
        self._closed = False
        self._backoff = 1.0
        self._try_at = 0.0

    async def wait(self, sleep: Callable[[], Awaitable[None]]) -> WaitResult:
        """Return when another connection committed since this task's last call, or `sleep` ends.

        Returns immediately if a commit may have been missed, because writers notify only once they
        see the idle flag. The writer that notifies clears the flag, and the caller reads without
        waiting for it to be set again. Unless that read has set it, the next call does, and returns
        for one more read; commits after that read send a notification.
        """
        with self._wakeups.waiting(sleep) as waiter:
            if self._flag_cleared and self._is_busy:
                # The caller's work since the last poll counts towards the interval.
                await waiter.wait(max(self._returned_at + NOTIFY_COOLDOWN - time.monotonic(), 0))
                return self._result(WaitResult.POLL)
            while not (self._closed or waiter.is_done):
                async with self._lock:
                    if not waiter.is_done and await self._missed():
                        self._wakeups.wake_all()
                if (poll_in := self._next_poll()) < HEARTBEAT_INTERVAL:
                    await waiter.wait(poll_in)
                    return self._result(WaitResult.POLL)
                heartbeat_in = self._heartbeat_at - time.monotonic()
                await waiter.wait(heartbeat_in if heartbeat_in > 0 else HEARTBEAT_INTERVAL)
        return self._result(WaitResult.POLL if waiter.was_woken else WaitResult.TIMEOUT)

    def _next_poll(self) -> float:
        """Return the seconds after which a put may have committed without a notification."""
        if self.pooled:
            is_active = time.monotonic() < self._put_at + _POOLED_ACTIVITY
            return POOLED_POLL if is_active else math.inf
        seconds, self._recheck_in = self._recheck_in, 2 * self._recheck_in
        return seconds

    def _result(self, unless_notified: WaitResult) -> WaitResult:
        self._returned_at = time.monotonic()
        was_notified, self._was_notified = self._was_notified, False
        return WaitResult.COMMIT if was_notified else unless_notified

    def delegate_flag(self, connection: Any) -> bool:
        """Return whether the caller's next statement on this connection must set the idle flag."""
        if connection is not self._connection or not self._flag_cleared or self._is_busy:
            return False
        self._flag_cleared = False
        self._postpone_heartbeat()  # that statement does the same
        return True

    def _postpone_heartbeat(self) -> None:
        self._heartbeat_at = time.monotonic() + aligned(HEARTBEAT_INTERVAL)

    def record_position(self, position: int) -> None:
        """Record the highest seq in use, to detect load."""
        puts = 0 if self._position is None else max(position - self._position, 0)
        self._position = position
        if puts:
            # The limit keeps one large transaction from counting for long.
            self._rate = min(self._current_rate + puts / _RATE_WINDOW, 2 * self._busy_rate)
            self._put_at = time.monotonic()

    def record_gaps(self, *, new: bool, old: bool) -> None:
        """Record whether seqs are in use without a visible row; such a put may not notify."""
        if new:
            self._recheck_in = _FIRST_RECHECK
        elif not old:
            self._recheck_in = math.inf

    @property
    def _current_rate(self) -> float:
        return self._rate * math.exp((self._put_at - time.monotonic()) / _RATE_WINDOW)

    @property
    def _busy_rate(self) -> float:
        return SHARED_BUSY_RATE if self.has_peers else BUSY_RATE

    @property
    def _is_busy(self) -> bool:
        return self._current_rate >= self._busy_rate

    def close(self) -> None:
        """Close the connection permanently, and end every wait."""
        self._closed = True
        self._drop()
        self._wakeups.wake_all()

    def reconnect(self) -> None:
        """Close the connection and end every wait; the next one opens another."""
        self._drop()
        self._wakeups.wake_all()

    async def _missed(self) -> bool:
        """Set the idle flag; return whether a commit may have sent no notification."""
        if self.pooled:
            return False
        must_read = self._flag_cleared
        if self._may_use_reader and self._reader.ready and not self._uses_reader:
            self._drop()
        if self._connection is None:
            if time.monotonic() < self._try_at or not await self._listen():
                return False
            must_read = self._was_notified = True  # anything may have changed meanwhile
        elif not must_read and time.monotonic() < self._heartbeat_at:
            return False
        if self._flag_cleared:
            await asyncio.sleep(max(self._cooldown_until - time.monotonic(), 0))
        async with self._statement_lock:
            # Before the statement, because a notification may arrive together with its reply.
            self._flag_cleared = False
            # Read again even if another relay has set the flag: earlier commits did not notify.
            return await self._renew_flag() or must_read

    @property
    def _uses_reader(self) -> bool:
        return self._statement_lock is self._reader.lock

    def _note_failure(self, error: BaseException) -> None:
        """A server that refuses the listener must not end the read connection again and again."""
        if isinstance(error, PostgresError) and not is_connection_lost(error):
            self._may_use_reader = False

    async def _renew_flag(self) -> bool:
        """Renew the idle flag; return whether it had lapsed or the connection failed."""
        if self._connection is None:  # it has ended during the wait for the lock
            return True
        self._postpone_heartbeat()
        sql = self._database.sql
        tx = Transaction(self._connection, sql, None, REPLY_TIMEOUT, self._prepared)
        try:
            async with asyncio.timeout(REPLY_TIMEOUT):
                rows = await tx.rows("sleep", length=FLAG_MICROS)
        except CLIENT_ERRORS as error:
            self._note_failure(error)
            self._drop()
            return True
        except BaseException:
            self._drop()
            raise
        return bool(rows) and not rows[0][1]

    async def _listen(self) -> bool:
        """Open the connection; return whether it receives notifications."""
        connection = await self._reader.connection() if self._may_use_reader else None
        self._statement_lock = asyncio.Lock() if connection is None else self._reader.lock
        try:
            connection = connection or await self._database.connect()
        except CLIENT_ERRORS:
            self._back_off()
            return False
        async with self._statement_lock:
            return await self._listen_on(connection)

    async def _listen_on(self, connection: Any) -> bool:
        try:
            self.pooled = not await self._receives_notifications(connection)
        except (StoreUnavailable, *CLIENT_ERRORS) as error:
            self._note_failure(error)
            connection.terminate()
            self._back_off()
            return False
        except BaseException:
            connection.terminate()
            raise
        self._backoff = 1.0
        if self.pooled:
            connection.terminate()
            _log.warning(_POOLED, self._database.location)
            return False
        self._connection = connection
        self._prepared = {}
        return True

    async def _receives_notifications(self, connection: Any) -> bool:
        """Run LISTEN; return whether notifications arrive, which a transaction pooler prevents."""
        tx = Transaction(connection, self._database.sql, None, REPLY_TIMEOUT)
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
        tx = Transaction(connection, self._database.sql, None, REPLY_TIMEOUT)
        for _ in range(_UNLISTEN_TRIES):
            async with connection.transaction():
                if await tx.value("backend") == backend:
                    await connection.remove_listener(self._channel, self._notified)
                    return

    async def _shared(self, backend: int) -> bool:
        """Return whether this backend process also serves one of the pool's connections."""

        async def probe(tx: Transaction) -> bool:
            return bool(await tx.value("backend") == backend)

        return any([await self._database.read(probe) for _ in range(_PROBES)])

    async def _echoes(self) -> bool:
        """Return whether a test notification from another connection arrives."""
        self._echoed.clear()

        async def notify(tx: Transaction) -> None:
            await tx.value("notify", channel=self._channel, payload=_ECHO)

        await self._database.write(notify)
        await wait_at_most(self._echoed.wait(), REPLY_TIMEOUT)
        return self._echoed.is_set()

    def _notified(self, _connection: Any, _pid: int, _channel: str, payload: str) -> None:
        if payload == _ECHO:
            self._echoed.set()
            return
        self._flag_cleared = self._was_notified = True
        self._cooldown_until = time.monotonic() + NOTIFY_COOLDOWN
        self._wakeups.wake_all()

    def _ended(self, connection: Any) -> None:
        if connection is self._connection:
            self._connection = None
            self._wakeups.wake_all()

    def _drop(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.terminate()

    def _back_off(self) -> None:
        self._try_at = time.monotonic() + self._backoff
        self._backoff = min(self._backoff * 2, _MAX_BACKOFF)
