"""One HTTP/1.1 connection: h11, the parser of httpx, on an asyncio transport.

httpx itself cannot race given addresses, nor verify a host's name in a tunnel to its address.
Failures are raised as the exceptions of httpx, which a sender's `errors` may name.
"""

import asyncio
import ssl
import time
from collections.abc import AsyncGenerator, Mapping
from typing import cast

import h11
import httpx

_MAX_HEADER_BYTES = 100 * 1024


class Connection(asyncio.Protocol):
    """Carries one request at a time."""

    _transport: asyncio.Transport

    def __init__(self) -> None:
        self.opened_at = time.monotonic()
        self._parser = _new_parser()
        self._received = asyncio.Event()
        self._loss: Exception | None = None
        self._was_used = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport."""
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        """Pass a response to the parser."""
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
        """Whether it is open, and has received a whole response and nothing more."""
        unread, _ = self._parser.trailing_data
        return self._parser.our_state is h11.IDLE and not unread and self._loss is None

    def close(self) -> None:
        """Close it without waiting for the server."""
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
        self._transport = transport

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


def _new_parser() -> h11.Connection:
    return h11.Connection(h11.CLIENT, _MAX_HEADER_BYTES)
