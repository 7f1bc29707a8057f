"""Adapt nats-py, using only its connecting, TLS, login, keepalive and protocol parser.

The rest of the client is unsuitable. It sends buffered publishes after it has reconnected, which
can reorder a key's messages. Its futures never complete if the server refuses a message, and a
header that it cannot parse stops its read loop permanently. So messages are written directly to the
socket, and received as raw bytes.

In 2.16, a status or subject that is not UTF-8, or a late reply to `flush`, also ends that loop,
while the client still reports a connection. It drops header bytes that are not UTF-8, and names
that are not ASCII.
"""

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple
from urllib.parse import ParseResult

from nats import errors
from nats.aio.client import Client
from nats.aio.transport import Transport

_PERMISSIONS = "permissions violation"
NO_TLS = "the server offers no TLS, but the URL requires it"
_INNER = ("_transport", "_process_msg", "_process_err", "_process_info")
"""The private members of nats-py's client that `RawClient` overrides."""


class RawMessage(NamedTuple):  # built per message, in a third of a dataclass's time
    """A received message, unparsed."""

    subject: bytes
    reply: bytes
    headers: bytes
    """The header block, including the `NATS/1.0` line and any status; empty if there is none."""
    data: bytes

    @property
    def status(self) -> int:
        """The code of a status message from the server, or 0 for a regular message."""
        line = self.headers[8:12]
        return int(line) if line[:1] == b" " and line[1:].isdigit() and not self.reply else 0


class SocketTransport(Transport):
    """The socket transport of a client."""

    def __init__(self, *, secure: bool) -> None:
        """With `secure`, refuse to write before TLS is established."""
        self.last_read_at = 0.0
        """The event loop time at which data was last received."""
        self._secure = secure
        self._encrypted = False
        self._loop = asyncio.get_running_loop()
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def connect(self, uri: ParseResult, buffer_size: int, connect_timeout: float) -> None:
        """Connect to a server."""
        self._encrypted = False
        async with asyncio.timeout(connect_timeout):
            self._streams = await asyncio.open_connection(uri.hostname, uri.port, limit=buffer_size)

    async def connect_tls(
        self,
        uri: str | ParseResult,
        ssl_context: ssl.SSLContext,
        buffer_size: int,
        connect_timeout: float,
    ) -> None:
        """Upgrade the connection to TLS."""
        del buffer_size
        name = uri if isinstance(uri, str) else uri.hostname
        async with asyncio.timeout(connect_timeout):
            await self._writer.start_tls(ssl_context, server_hostname=name)
        self._encrypted = True

    def write(self, payload: bytes) -> None:
        """Send bytes. Raises instead if TLS is required and not active, to protect credentials."""
        if self._secure and not self._encrypted:
            raise errors.Error(NO_TLS)
        if not self._writer.is_closing():  # uvloop would raise; `read` reports the loss
            self._writer.write(payload)

    def writelines(self, payload: list[bytes]) -> None:
        """Send bytes in pieces."""
        self.write(b"".join(payload))

    async def read(self, buffer_size: int) -> bytes:
        """Read up to `buffer_size` bytes."""
        data = await self._reader.read(buffer_size)
        self.last_read_at = self._loop.time()
        return data

    async def readline(self) -> bytes:
        """Return one line."""
        return await self._reader.readline()

    async def drain(self) -> None:
        """Wait for room in the write buffer. A lost connection is reported by `read` instead."""
        with suppress(OSError):
            await self._writer.drain()

    async def wait_closed(self) -> None:
        """Wait until the socket is closed."""
        with suppress(OSError):
            await self._writer.wait_closed()

    def close(self) -> None:
        """Flush and close."""
        if self._streams is not None:
            self._writer.close()

    def abort(self) -> None:
        """Close immediately, discarding unsent data."""
        if self._streams is not None:
            self._writer.transport.abort()

    def at_eof(self) -> bool:
        """Whether the server has closed the connection."""
        return self._reader.at_eof()

    def __bool__(self) -> bool:
        """Return True, or the client would create its own transport."""
        return True

    @property
    def _reader(self) -> asyncio.StreamReader:
        return self._connected()[0]

    @property
    def _writer(self) -> asyncio.StreamWriter:
        return self._connected()[1]

    def _connected(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        if self._streams is None:
            raise ConnectionError("not connected")
        return self._streams


def check_client(client: object) -> None:
    """Raise ImportError if the client lacks a member that `RawClient` overrides.

    Such a client would bypass the overrides, and the driver would wait forever for replies.
    """
    missing = [name for name in _INNER if not hasattr(client, name)]
    if missing:
        raise ImportError(f"this version of nats-py has no {', '.join(missing)}", name="nats")


check_client(Client())


class RawClient(Client):
    """A nats-py client that passes messages on as raw bytes."""

    def __init__(
        self,
        transport: SocketTransport,
        *,
        arrived: Callable[[int, RawMessage], None],
        on_error: Callable[[str], None],
    ) -> None:
        """Pass messages to `arrived` with their subscription id, and errors to `on_error`."""
        self._socket = transport
        self._arrived = arrived
        self._on_error = on_error
        self.info: dict[str, Any] = {}
        """The server's latest INFO. An account's own `max_payload` comes in a second one."""
        super().__init__()

    @property
    def _transport(self) -> SocketTransport:
        return self._socket

    @_transport.setter
    def _transport(self, other: Transport | None) -> None:
        """Keep our transport: nats-py creates one for each connection attempt."""

    async def _process_msg(
        self, sid: int, subject: bytes, reply: bytes, data: bytes, headers: bytes
    ) -> None:
        self._arrived(sid, RawMessage(subject, reply, headers or b"", data))

    async def _process_info(self, info: dict[str, Any], *args: Any, **kwargs: Any) -> None:
        self.info |= info
        await super()._process_info(info, *args, **kwargs)

    async def _process_err(self, err_msg: str) -> None:
        self._on_error(err_msg.strip("'"))
        if _PERMISSIONS not in err_msg:  # the server disconnects after any other error
            await super()._process_err(err_msg)
