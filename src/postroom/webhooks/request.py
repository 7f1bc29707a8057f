"""Make one POST. It follows no redirect, keeps no cookie, reads no proxy variable, logs no URL."""

import asyncio
from collections.abc import AsyncIterable, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import lru_cache
from typing import NamedTuple, cast

import httpx

from postroom.webhooks.connection import Connection
from postroom.webhooks.connector import CONNECT_SECONDS, Connector, login_header
from postroom.webhooks.errors import WebhookFailed
from postroom.webhooks.pool import Pool

Transports = Callable[[], httpx.AsyncBaseTransport]
_EXCERPT_BYTES, _EXCERPT_SECONDS = 200, 1.0
_DRAIN_BYTES, _DRAIN_SECONDS = 2**16, 0.1
"""A connection is reusable only after the whole body; beyond these limits a new one is cheaper."""
_LARGE_REQUEST_BYTES, _SILENCE_SECONDS = 2**14, 2.0
"""An endpoint may still be reading a larger request while it streams a 2xx response. A close would
reset the connection and end that, so the response is read until it ends or falls silent."""
_parse_url = lru_cache(maxsize=256)(httpx.URL)


class Response(NamedTuple):
    """What is kept of a response."""

    status: int
    retry_after: str
    excerpt: str
    """The start of the body."""


class Client:
    """Posts on pooled connections, or else through the user's transports."""

    def __init__(self, *, proxy: str | None, transport: Transports | None) -> None:
        self._connector = Connector(proxy)
        self._transport = transport
        self._pool: Pool | None = None

    async def post(
        self,
        url: str,
        headers: Mapping[str, str],
        body: bytes,
        *,
        resolve: Callable[[str], Awaitable[Sequence[str]]],
        trusted: bool,
    ) -> Response:
        """Send the request; each new connection goes to an address that `resolve` just returned.

        The connections of `trusted` URLs had no address check, so other URLs never get them.
        """
        target = _parse_url(url)
        host = target.raw_host.decode()
        headers = {
            "host": target.netloc.decode(),
            "content-length": str(len(body)),
            **login_header("authorization", target),
            **headers,
        }
        if self._transport is not None:
            return await _post_through(self._transport, await resolve(host), target, headers, body)

        pool = self._pool
        if pool is None or pool.loop is not asyncio.get_running_loop():
            pool = self._pool = Pool()
        origin = (target.scheme, target.netloc, trusted)

        async def post_on(connection: Connection) -> Response:
            try:
                head = await connection.request("POST", target.raw_path.decode(), headers, body)
                retry_after = dict(head.headers).get(b"retry-after", b"").decode("latin-1")
                if httpx.codes.is_success(head.status_code):
                    await connection.finish_sending()
                async with aclosing(connection.body()) as chunks:
                    return await _summary(head.status_code, retry_after, chunks, len(body))
            finally:
                pool.release(origin, connection)

        if (reused := pool.take(origin)) is not None:
            # The server may have closed it just now, which must not cost an attempt.
            with suppress(httpx.TransportError):
                return await post_on(reused)
        return await post_on(await self._connector.connect(target, await resolve(host)))


async def _post_through(
    new_transport: Transports,
    addresses: Sequence[str],
    target: httpx.URL,
    headers: Mapping[str, str],
    body: bytes,
) -> Response:
    """Try the addresses in turn: a transport connects and sends in one step, so it cannot race."""
    failure: Exception = WebhookFailed("its host has no address")
    for address in addresses:
        extensions = {
            "sni_hostname": target.raw_host.decode(),
            "timeout": {"connect": max(CONNECT_SECONDS / len(addresses), 1.0)},
        }
        pinned = target.copy_with(host=address, userinfo=b"")
        request = httpx.Request(
            "POST", pinned, headers=headers, content=body, extensions=extensions
        )
        try:
            # A shared transport would reuse a connection to this address for another TLS name.
            async with (
                new_transport() as transport,
                aclosing(await transport.handle_async_request(request)) as response,
            ):
                # Raw, because a compressed body could expand without limit.
                chunks = cast("AsyncIterable[bytes]", response.stream)
                retry_after = response.headers.get("retry-after", "")
                return await _summary(response.status_code, retry_after, chunks, len(body))
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            failure = error
    raise failure


async def _summary(
    status: int, retry_after: str, chunks: AsyncIterable[bytes], request_bytes: int
) -> Response:
    if not httpx.codes.is_success(status):
        start = await _read(chunks, _EXCERPT_BYTES, _EXCERPT_SECONDS)
    elif request_bytes <= _LARGE_REQUEST_BYTES:
        start = await _read(chunks, _DRAIN_BYTES, _DRAIN_SECONDS)
    else:
        # The response may echo the request.
        start = await _read(chunks, _DRAIN_BYTES + request_bytes, _SILENCE_SECONDS, per_chunk=True)
    excerpt = " ".join(start[:_EXCERPT_BYTES].decode(errors="replace").split())
    return Response(status, retry_after, excerpt)


async def _read(
    chunks: AsyncIterable[bytes], max_bytes: int, seconds: float, *, per_chunk: bool = False
) -> bytearray:
    """Read until the body ends or a limit is reached; `per_chunk` restarts the timeout."""
    start = bytearray()
    with suppress(httpx.TransportError, TimeoutError):
        async with asyncio.timeout(seconds) as timeout:
            async for chunk in chunks:
                start += chunk
                if len(start) > max_bytes:
                    break
                if per_chunk:
                    timeout.reschedule(asyncio.get_running_loop().time() + seconds)
    return start
