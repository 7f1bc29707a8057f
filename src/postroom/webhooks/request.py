"""Make one POST with httpx.

A bare transport follows no redirect, keeps no cookie, reads no proxy variable and logs no URL. Each
request has its own, because a pool would reuse a connection to one address for another TLS name.
"""

import asyncio
from base64 import b64encode
from collections.abc import AsyncIterable, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache
from typing import NamedTuple, cast

import httpx

from postroom.webhooks.errors import WebhookFailed

_CONNECT_TIMEOUT = 5.0
"""For each address, so that the next one gets a turn."""
_EXCERPT_BYTES, _EXCERPT_SECONDS = 200, 1.0
_ssl_context = cache(httpx.create_ssl_context)


class Response(NamedTuple):
    """What is kept of a response."""

    status: int
    retry_after: str
    excerpt: str
    """The start of the body, unless the status is 2xx."""


async def post(
    url: str,
    headers: Mapping[str, str],
    body: bytes,
    *,
    resolve: Callable[[str], Awaitable[Sequence[str]]],
    transport: Callable[[], httpx.AsyncBaseTransport] | None,
) -> Response:
    """Send the request to the first of the host's addresses that accepts a connection."""
    target = httpx.URL(url)
    host, headers = target.raw_host.decode(), {**headers, "host": target.netloc.decode()}
    if target.userinfo:
        login = b64encode(f"{target.username}:{target.password}".encode())
        headers["authorization"] = f"Basic {login.decode()}"
    extensions = {"sni_hostname": host, "timeout": {"connect": _CONNECT_TIMEOUT}}
    failure: Exception = WebhookFailed("its host has no address")
    for address in await resolve(host):
        pinned = target.copy_with(host=address, userinfo=b"")
        request = httpx.Request(
            "POST", pinned, headers=headers, content=body, extensions=extensions
        )
        try:
            async with (
                transport() if transport else httpx.AsyncHTTPTransport(_ssl_context()) as own
            ):
                return await _summary(await own.handle_async_request(request))
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            failure = error
    raise failure


async def _summary(response: httpx.Response) -> Response:
    start = b""
    try:
        if not response.is_success:
            with suppress(httpx.TransportError, TimeoutError):
                async with asyncio.timeout(_EXCERPT_SECONDS):
                    # Raw, because a compressed body could expand without limit.
                    async for chunk in cast("AsyncIterable[bytes]", response.stream):
                        if len(start := start + chunk) > _EXCERPT_BYTES:
                            break
    finally:
        await response.aclose()
    excerpt = " ".join(start[:_EXCERPT_BYTES].decode(errors="replace").split())
    return Response(response.status_code, response.headers.get("retry-after", ""), excerpt)
