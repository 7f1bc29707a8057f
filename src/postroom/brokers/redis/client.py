"""Open a Redis connection on demand, and reopen it after it is lost.

redis-py connects, authenticates and parses replies. Its pools and clients are not used, because
they resend commands after a lost connection, which would duplicate a message and put it behind its
successors.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any, Protocol, cast

from redis.asyncio.connection import Connection, SSLConnection
from redis.exceptions import (
    AuthenticationError,
    BusyLoadingError,
    NoScriptError,
    RedisError,
    ResponseError,
)

from postroom.brokers.client import CLOSED, check_version, respond_within
from postroom.brokers.mapping import decode_text
from postroom.brokers.redis.mapping import named
from postroom.brokers.redis.protocol import Reply, command, describe, is_demoted
from postroom.brokers.redis.scripts import Script
from postroom.brokers.redis.sentinel import Address, Sentinels
from postroom.brokers.redis.url import RedisUrl, SentinelUrl
from postroom.brokers.tls import Tls
from postroom.errors import BrokerUnavailable

_MINIMUM = (6, 2)
"""For XADD NOMKSTREAM, XPENDING IDLE and exclusive ranges."""
_MINIMUM_FSYNC = (7, 2)
"""For WAITAOF."""
_LIMITS = ("proto-max-bulk-len", "client-query-buffer-limit")
_REFUSALS = (AuthenticationError, BusyLoadingError)
"""Error replies that redis-py raises as connection errors."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The connection settings."""

    url: RedisUrl
    tls: Tls | None
    connect_timeout: timedelta
    sentinels: Sentinels | None = None

    def with_sentinels(self) -> Options:
        """Return the options with new `sentinels`, if the URL names any; the caller closes them."""
        if not isinstance(self.url, SentinelUrl):
            return self
        tls = _tls_arguments(self.tls) if self.tls else {}
        # The other half of the timeout is for connecting to the primary.
        return replace(self, sentinels=Sentinels(self.url, tls, self.timeout / 2))

    @property
    def timeout(self) -> float:
        """The timeout in seconds for connecting, and for a reply."""
        return self.connect_timeout.total_seconds()


class RedisConnection(Protocol):
    """The part of redis-py's connection interface that the driver uses."""

    @property
    def is_connected(self) -> bool:
        """Whether it was connected and not closed locally."""
        ...

    async def connect(self) -> None:
        """Connect and authenticate."""
        ...

    async def send_packed_command(self, command: bytes, *, check_health: bool = ...) -> None:
        """Write encoded commands."""
        ...

    async def read_response(self, *, disable_decoding: bool = ...) -> Reply:
        """Return the next reply; an error reply is raised."""
        ...

    async def can_read(self) -> bool:
        """Return whether data or the end of the stream has arrived."""
        ...

    async def disconnect(self, *, nowait: bool = ...) -> None:
        """Close the connection."""
        ...


class ConnectionBroken(Exception):
    """The connection ended before all replies arrived."""

    def __init__(
        self, reason: str, replies: list[Reply], *, timed_out: bool = False, refused: bool = False
    ) -> None:
        """Keep the replies so far; `refused` means that the server rejected the next command."""
        super().__init__(reason)
        self.reason = reason
        self.replies = replies
        self.timed_out = timed_out
        self.refused = refused


class Client:
    """Holds at most one connection; the first caller that needs one opens it."""

    def __init__(self, options: Options, name: str, *, fsync: bool = False) -> None:
        """Connect with `options`; operators see `name` as the client name."""
        self._options = options
        self._name = name
        self._fsync = fsync
        self._lock = asyncio.Lock()
        self._connection: RedisConnection | None = None
        self._abort: Callable[[], None] = lambda: None
        self._address: Address = (options.url.host, options.url.port)
        self._passed_over: list[Address] = []
        """The addresses that the sentinels preferred, and that could not be used."""
        self._closed = False
        self.max_bulk_bytes: int | None = None
        """The server's size limit for one command argument, in bytes, if known."""
        self.info: dict[str, str] = {}
        """The fields of INFO when it last connected; empty if the server hides them."""

    @property
    def place(self) -> str:
        """The host, port and database, for error messages."""
        return self._options.url.place

    async def exchange(self, data: bytes, count: int, *, until: float) -> list[Reply]:
        """Send commands in one write and return their replies, with errors as values.

        Raises BrokerUnavailable if nothing was sent, and ConnectionBroken on a later failure.
        """
        async with self._connection_until(until) as connection:
            return await self._exchange(connection, data, count, until)

    async def ready(self, until: float) -> None:
        """Ensure that a connection is open. Raises BrokerUnavailable."""
        if self._connection is not None and self._lock.locked():
            return  # its user checks it; waiting would put the caller in the queue twice
        async with self._connection_until(until):
            pass

    @asynccontextmanager
    async def _connection_until(self, until: float) -> AsyncIterator[RedisConnection]:
        """Yield the connection for exclusive use. Raises BrokerUnavailable."""
        late = BrokerUnavailable(f"{self.place} did not answer in time: nothing was sent")
        try:
            async with asyncio.timeout_at(until):
                await self._lock.acquire()
        except TimeoutError as error:
            raise late from error
        try:
            try:
                async with asyncio.timeout_at(until):
                    connection = await self._connected()
            except TimeoutError as error:
                raise late from error
            if asyncio.get_running_loop().time() >= until:
                raise late
            yield connection
        finally:
            self._lock.release()

    async def run(self, *commands: bytes, timeout: float | None = None) -> list[Reply]:
        """Send commands and return their replies, with errors as values.

        Raises BrokerUnavailable if a reply is missing.
        """
        now = asyncio.get_running_loop().time()
        until = now + (self._options.timeout if timeout is None else timeout)
        try:
            return await self.exchange(b"".join(commands), len(commands), until=until)
        except ConnectionBroken as broken:
            raise BrokerUnavailable(f"{self.place}: {broken.reason}") from broken

    async def call(self, *parts: str | bytes | int) -> Reply:
        """Run one command. Raises BrokerUnavailable, including for an error reply."""
        [reply] = await self.run(command(*parts))
        return self.checked(reply)

    async def script(
        self, script: Script, keys: list[bytes], *arguments: str | bytes | int
    ) -> Reply:
        """Run a script; an error reply is returned as a value. Raises BrokerUnavailable."""
        [reply] = await self.run(script.evalsha(keys, arguments))
        if isinstance(reply, NoScriptError):
            [reply] = await self.run(script.eval(keys, arguments))
        return reply

    def checked(self, reply: Reply) -> Reply:
        """Return the reply, or raise BrokerUnavailable if it is an error."""
        if isinstance(reply, RedisError):
            raise BrokerUnavailable(f"{self.place}: {describe(reply)}") from reply
        return reply

    async def close(self) -> None:
        """Disconnect."""
        self._closed = True
        await self.drop()
        await asyncio.sleep(0)  # let the event loop close the socket

    async def drop(self) -> None:
        """Abort the connection; the next command opens a new one."""
        connection, self._connection = self._connection, None
        if connection is not None:
            await self._abandon(connection)

    async def _abandon(self, connection: RedisConnection) -> None:
        abort, self._abort = self._abort, lambda: None
        abort()
        with suppress(RedisError, OSError):
            await connection.disconnect(nowait=True)

    async def _exchange(
        self, connection: RedisConnection, data: bytes, count: int, until: float
    ) -> list[Reply]:
        replies: list[Reply] = []
        try:
            async with asyncio.timeout_at(until):
                await connection.send_packed_command(data, check_health=False)
                for _ in range(count):
                    replies.append(await _read(connection))  # noqa: PERF401 - kept if it breaks
        except TimeoutError as error:
            await self.drop()
            raise ConnectionBroken("no answer in time", replies, timed_out=True) from error
        except _REFUSALS as error:
            await self.drop()
            raise ConnectionBroken(describe(error), replies, refused=True) from error
        except (RedisError, OSError, RuntimeError) as error:  # uvloop's, on a closed socket
            await self.drop()
            raise ConnectionBroken(f"connection lost: {error}", replies) from error
        except BaseException:
            await self.drop()
            raise
        if any(map(is_demoted, replies)):
            await self.drop()  # after a failover, a new connection leads to the new primary
        return replies

    async def _connected(self) -> RedisConnection:
        if self._closed:
            raise BrokerUnavailable(CLOSED)
        if self._connection is not None and (
            self._is_replaced() or await _is_closed(self._connection)
        ):
            await self.drop()
        if self._connection is None:
            self._connection = await self._connect()
        if self._closed:  # `close` ran meanwhile, and did not see the new connection
            await self.drop()
            raise BrokerUnavailable(CLOSED)
        return self._connection

    def _is_replaced(self) -> bool:
        """Return whether the sentinels report another primary than the connected one."""
        sentinels = self._options.sentinels
        addresses = [] if sentinels is None else sentinels.addresses
        usable = [address for address in addresses if address not in self._passed_over]
        return bool(addresses) and usable[:1] != [self._address]

    async def _connect(self) -> RedisConnection:
        options = self._options
        if options.sentinels is None:
            return await self._open(self.place, options.timeout)
        addresses = await options.sentinels.discover()
        errors: list[BrokerUnavailable] = []
        for index, (host, port) in enumerate(addresses):
            self._address = host, port
            self._passed_over = addresses[:index]
            place = f"the primary {host}:{port} of {self.place}"
            try:
                return await self._open(place, options.timeout / len(addresses))
            except BrokerUnavailable as error:
                errors.append(error)
        raise BrokerUnavailable("; ".join(error.reason for error in errors)) from errors[0]

    async def _open(self, place: str, timeout: float) -> RedisConnection:
        connection = _connection(self._options, self._address)
        try:
            async with respond_within(place, timeout):
                await connection.connect()
                self._abort = _abort_of(connection)
                await self._handshake(connection)
                if self._options.sentinels is not None:
                    await _require_primary(connection, place)
        except Exception as error:  # such as AttributeError, if the socket is closed at once
            await self._abandon(connection)
            if isinstance(error, BrokerUnavailable):
                raise
            why = describe(error) if isinstance(error, RedisError) else str(error)
            raise BrokerUnavailable(f"cannot use {place}: {why}") from error
        except BaseException:
            await self._abandon(connection)
            raise
        return connection

    async def _handshake(self, connection: RedisConnection) -> None:
        """Set our name, and read the server's settings and version; each may be forbidden."""
        commands = [
            command("CLIENT", "SETNAME", self._name),
            command("INFO"),
            *(command("CONFIG", "GET", name) for name in _LIMITS),
        ]
        await connection.send_packed_command(b"".join(commands), check_health=False)
        _, info, *limits = [await _read(connection) for _ in commands]
        sizes = [int(size) for limit in limits if isinstance(limit, list) for size in limit[1:2]]
        self.max_bulk_bytes = min(sizes, default=None)
        lines = decode_text(info).splitlines() if isinstance(info, bytes) else []
        self.info = dict(line.split(":", 1) for line in lines if ":" in line)
        # HELLO needs no permission.
        version = self.info.get("redis_version") or await _from_hello(connection, b"version")
        check_version(self.place, "Redis", version, _MINIMUM)
        if self._fsync:
            check_version(self.place, "Redis", version, _MINIMUM_FSYNC, needed_by="fsync=true")


async def _require_primary(connection: RedisConnection, place: str) -> None:
    """Check a sentinel's answer. ROLE would need a permission that few users have."""
    if await _from_hello(connection, b"role") == "replica":
        raise BrokerUnavailable(f"{place} is a replica; is a failover in progress?")


async def _from_hello(connection: RedisConnection, field: bytes) -> str:
    await connection.send_packed_command(command("HELLO", 2), check_health=False)
    hello = await _read(connection)
    return decode_text(named(hello).get(field, b"")) if isinstance(hello, list) else ""


def _connection(options: Options, address: Address) -> RedisConnection:
    url = options.url
    host, port = address
    known: dict[str, Any] = {
        "host": host,
        "port": port,
        "db": url.database,
        "username": url.username,
        "password": url.password,
        "protocol": 2,
        # Callers apply their own deadlines.
        "socket_timeout": None,
        "socket_connect_timeout": options.timeout,
        "socket_keepalive": True,
    }
    if options.tls is None:
        return cast("RedisConnection", Connection(**known))
    return cast("RedisConnection", SSLConnection(**known, **_tls_arguments(options.tls)))


async def _read(connection: RedisConnection) -> Reply:
    try:
        return await connection.read_response(disable_decoding=True)
    except ResponseError as error:
        return error


async def _is_closed(connection: RedisConnection) -> bool:
    """Return whether the server has closed the connection or sent unsolicited data."""
    for _ in range(2):  # let the event loop poll the socket and deliver the data
        await asyncio.sleep(0)
    try:
        return not connection.is_connected or await connection.can_read()
    except RedisError, OSError:
        return True


def _abort_of(connection: Any) -> Callable[[], None]:
    """Return a function that aborts the connection, even after redis-py has released it.

    redis-py only closes gracefully: buffered data is still sent, and TLS waits for a reply.
    """
    transport = connection._writer.transport  # noqa: SLF001 - it offers no other way
    socket = transport.get_extra_info("socket")

    def abort() -> None:
        # asyncio can raise when aborting a transport that is already closed.
        if socket is not None and socket.fileno() >= 0:
            transport.abort()

    return abort


def _tls_arguments(tls: Tls) -> dict[str, Any]:
    """Return the TLS settings as redis-py arguments."""
    return {
        "ssl_ca_certs": tls.cacertfile,
        "ssl_certfile": tls.certfile,
        "ssl_keyfile": tls.keyfile,
        "ssl_cert_reqs": "required" if tls.verify else "none",
        "ssl_check_hostname": tls.verify,
    }
