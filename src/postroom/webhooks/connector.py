"""Connect to whichever of a host's addresses answers first (RFC 8305), directly or by a proxy."""

import asyncio
import ssl
from base64 import b64encode
from collections import deque
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from functools import cached_property
from itertools import chain, zip_longest

import httpx

from postroom._internal.endpoint import is_http
from postroom.errors import SettingsError
from postroom.webhooks.connection import Connection
from postroom.webhooks.errors import WebhookFailed

CONNECT_SECONDS = 10.0
_STAGGER_SECONDS = 0.25
_DEFAULT_PORTS = {"http": 80, "https": 443}


class Connector:
    """Opens connections; it never resolves an endpoint's host itself."""

    def __init__(self, proxy: str | None) -> None:
        self._proxy = None if proxy is None else _proxy_url(proxy)

    @cached_property
    def _tls(self) -> ssl.SSLContext:
        context = httpx.create_ssl_context()
        context.set_alpn_protocols(["http/1.1"])
        return context

    async def connect(self, url: httpx.URL, addresses: Sequence[str]) -> Connection:
        """Try the next address when an attempt fails or is slow; return the first connection."""
        untried = deque(_alternating_families(addresses))
        attempts: set[asyncio.Task[Connection]] = set()
        failures: list[BaseException] = []
        try:
            while untried or attempts:
                if untried:
                    attempts.add(asyncio.create_task(self._attempt(url, untried.popleft())))
                finished, _ = await asyncio.wait(
                    attempts,
                    timeout=_STAGGER_SECONDS if untried else None,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                for attempt in finished:
                    attempts.remove(attempt)
                    if (failure := attempt.exception()) is None:
                        return attempt.result()
                    failures.append(failure)
        finally:
            for attempt in attempts:
                attempt.cancel()
                attempt.add_done_callback(_close_unused)
        # A wrong certificate at one address says more than a missing route to another.
        failures.sort(key=lambda error: isinstance(error.__cause__, ssl.SSLError))
        raise failures[-1] if failures else WebhookFailed("its host has no address")

    async def _attempt(self, url: httpx.URL, address: str) -> Connection:
        problem = "cannot connect" if self._proxy is None else "cannot connect through the proxy"
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                return await self._open(url, address)
        except TimeoutError as error:
            raise httpx.ConnectTimeout(f"{problem} within {CONNECT_SECONDS:g} s") from error
        except OSError as error:
            raise httpx.ConnectError(f"{problem}: {str(error) or type(error).__name__}") from error

    async def _open(self, url: httpx.URL, address: str) -> Connection:
        loop = asyncio.get_running_loop()
        proxy = self._proxy
        peer = (address, _port(url)) if proxy is None else (proxy.raw_host.decode(), _port(proxy))
        _, connection = await loop.create_connection(Connection, *peer)
        with ExitStack() as on_error:
            on_error.callback(connection.close)
            if proxy is not None:
                if proxy.scheme == "https":
                    await connection.start_tls(self._tls, proxy.raw_host.decode())
                login = login_header("proxy-authorization", proxy)
                await connection.tunnel(address, _port(url), login)
            if url.scheme == "https":
                await connection.start_tls(self._tls, url.raw_host.decode())
            on_error.pop_all()
        return connection


def login_header(name: str, url: httpx.URL) -> dict[str, str]:
    """Return the header for the URL's user name and password, if it has any."""
    if not url.userinfo:
        return {}
    login = b64encode(f"{url.username}:{url.password}".encode())
    return {name: f"Basic {login.decode()}"}


def _proxy_url(text: str) -> httpx.URL:
    if is_http(text):
        with suppress(httpx.InvalidURL):
            return httpx.URL(text)
    raise SettingsError("proxy must be an HTTP or HTTPS URL, such as http://proxy.internal:3128")


def _port(url: httpx.URL) -> int:
    return url.port or _DEFAULT_PORTS[url.scheme]


def _alternating_families(addresses: Sequence[str]) -> list[str]:
    families: dict[bool, list[str]] = {}
    for address in addresses:
        families.setdefault(":" in address, []).append(address)
    return [address for address in chain(*zip_longest(*families.values())) if address]


def _close_unused(attempt: asyncio.Task[Connection]) -> None:
    if not attempt.cancelled() and attempt.exception() is None:
        attempt.result().close()
