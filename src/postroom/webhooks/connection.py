"""One HTTP/1.1 connection: h11, the parser of httpx, on an asyncio transport.

The client of httpx cannot replace this module, the connector and the pool. Through a proxy it
ignores `sni_hostname`, so a tunnel to a checked address fails the certificate check, and a tunnel
to the name lets the proxy resolve it to a private address. It would also lose webhooks: it accepts
an early 2xx although the body never arrives, and takes a surplus response for the next request's.

Failures are raised as the exceptions of httpx, which a sender's `errors` may name.
"""

import asyncio
import ssl
import sys
import time
from collections.abc import AsyncGenerator, Mapping
from contextlib import suppress
from typing import cast

import h11
import httpx

if sys.platform == "linux":
    import fcntl
    import termios

_MAX_HEADER_BYTES = 100 * 1024
_MAX_RESPONSE_BYTES = 256 * 1024
"""Further bytes are dropped, so that an endless response cannot fill the memory."""
_POLL_SECONDS = 0.02
"""Neither the kernel nor a transport below TLS reports when its buffer has drained."""


class Connection(asyncio.Protocol):
    """Carries one request at a time."""

    def __init__(self) -> None:
        self.opened_at = time.monotonic()
        self._transports: list[asyncio.Transport] = []
        """The TCP transport, followed by each TLS layer."""
        self._parser = _new_parser()
        self._received = asyncio.Event()
        self._loss: Exception | None = None
        self._was_used = False
        self._is_sending = False
        """Whether a part of the request had not reached the server when it last sent data."""
        self._response_bytes = 0

    @property
    def _transport(self) -> asyncio.Transport:
        return self._transports[-1]

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport."""
        self._transports.append(cast("asyncio.Transport", transport))

    def data_received(self, data: bytes) -> None:
        """Pass a response to the parser."""
        self._is_sending = self._has_unsent_bytes()
        if self._response_bytes > _MAX_RESPONSE_BYTES:
            return
        self._response_bytes += len(data)
        if self._was_used and self._parser.our_state is h11.IDLE:
            self.close()  # or it would count as the answer to the next request
            return
        self._parser.receive_data(data)
        self._received.set()

    def connection_lost(self, exc: Exception | None) -> None:
        """Wake the request that waits."""
        self._loss = exc or EOFError("the server closed the connection")
        self._received.set()

    @property
    def is_reusable(self) -> bool:
        """Whether it is open, and has sent a whole request and received exactly one response."""
        if self._is_sending or self._response_bytes > _MAX_RESPONSE_BYTES:
            return False
        unread, _ = self._parser.trailing_data
        return self._parser.our_state is h11.IDLE and not unread and self._loss is None

    def close(self) -> None:
        """Close it without waiting for the server; what is still unsent may be lost."""
        if self._loss is None:
            self._transport.abort()
            self.connection_lost(None)

    async def start_tls(self, context: ssl.SSLContext, host: str) -> None:
        """Encrypt the connection, and verify that the certificate is the host's."""
        if self._loss is not None:
            raise httpx.ConnectError(str(self._loss))
        self._parser = _new_parser()  # unencrypted bytes must not become a response
        loop = asyncio.get_running_loop()
        transport = await loop.start_tls(self._transport, self, context, server_hostname=host)
        if transport is None:
            raise httpx.ConnectError("the server closed the connection after the TLS handshake")
        self._transports.append(transport)

    async def tunnel(self, host: str, port: int, headers: Mapping[str, str]) -> None:
        """Ask the proxy at the other end to connect to the host."""
        target = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        response = await self.request("CONNECT", target, {"host": target, **headers}, b"")
        if self._parser.their_state is not h11.SWITCHED_PROTOCOL:
            raise httpx.ProxyError(
                f"the proxy answered HTTP {response.status_code} to CONNECT {target}; check its "
                "login and its rules"
            )
        self._parser = _new_parser()

    async def request(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes
    ) -> h11.Response:
        """Send a request, and return the status and headers of the final response."""
        self._response_bytes = 0
        head = h11.Request(method=method, target=target, headers=list(headers.items()))
        parts = [self._parser.send(part) for part in (head, h11.Data(body), h11.EndOfMessage())]
        if self._loss is None:
            self._transport.write(b"".join(filter(None, parts)))
        while True:
            if isinstance(event := await self._next_event(), h11.Response):
                return event

    async def body(self) -> AsyncGenerator[bytes]:
        """Yield the response's body, without decompressing it."""
        while isinstance(event := await self._next_event(), h11.Data):
            yield event.data
        if self._parser.our_state is h11.DONE and self._parser.their_state is h11.DONE:
            self._parser.start_next_cycle()
            self._was_used = True

    async def finish_sending(self) -> None:
        """Wait until the server has the whole request, which it may answer before it has read it.

        Closing earlier would drop the buffers, and any data that arrives after the close makes the
        kernel drop its own. Raises WriteError if the connection is reset first.
        """
        while self._is_sending and self._loss is None:
            await asyncio.sleep(_POLL_SECONDS)
            self._is_sending = self._has_unsent_bytes()
        # After the server's EOF, the transport and the kernel send what they still have.
        if self._is_sending and not isinstance(self._loss, EOFError):
            raise httpx.WriteError(
                "the endpoint answered, but the connection was reset before it had the whole "
                "request; it must read the body"
            ) from self._loss

    def _has_unsent_bytes(self) -> bool:
        if any(transport.is_closing() for transport in self._transports):
            return self._is_sending  # the buffers can no longer be inspected
        if any(transport.get_write_buffer_size() for transport in self._transports):
            return True
        return _unacknowledged_bytes(self._transports[0]) > 0

    async def _next_event(self) -> object:
        try:
            while (event := self._parser.next_event()) is h11.NEED_DATA:
                if isinstance(self._loss, EOFError):
                    raise httpx.RemoteProtocolError(f"{self._loss} without a complete response")
                if self._loss is not None:
                    raise httpx.ReadError(str(self._loss)) from self._loss
                self._received.clear()
                await self._received.wait()
        except h11.RemoteProtocolError as error:
            raise httpx.RemoteProtocolError(f"the response is not valid HTTP: {error}") from error
        return event


def _unacknowledged_bytes(transport: asyncio.Transport) -> int:
    """Return the size of the socket's send queue, or 0 if the system does not report it."""
    if sys.platform == "linux":
        socket = transport.get_extra_info("socket")
        with suppress(OSError):
            size = fcntl.ioctl(socket.fileno(), termios.TIOCOUTQ, bytes(4))
            return int.from_bytes(size, sys.byteorder)
    return 0


def _new_parser() -> h11.Connection:
    return h11.Connection(h11.CLIENT, _MAX_HEADER_BYTES)
