"""Create the SDK's administration client. Imported on first use, because aiohttp loads slowly."""

import logging
from typing import Any
from urllib.parse import urlsplit

import aiohttp
from azure.core.pipeline.transport import AioHttpTransport, AsyncHttpTransport
from azure.servicebus.aio.management import ServiceBusAdministrationClient
from azure.servicebus.management import SqlRuleFilter

from postroom._internal.logs import get_logger
from postroom.brokers.servicebus.client import Namespace, tls_context

__all__ = ["SqlRuleFilter", "create"]

_log = get_logger(__name__)
_log.setLevel(logging.WARNING)  # the SDK logs every request and response at INFO


class _Transport(AsyncHttpTransport[Any, Any]):
    """Corrects requests for an emulator and for a signature, which the SDK does not support."""

    def __init__(self, session: aiohttp.ClientSession, plain_port: int | None) -> None:
        self._inner = AioHttpTransport(session=session)
        self._plain_port = plain_port

    async def __aexit__(self, *_error: object) -> None:
        await self.close()

    async def open(self) -> None:
        await self._inner.open()

    async def close(self) -> None:
        await self._inner.close()

    async def send(self, request: Any, **options: Any) -> Any:
        if self._plain_port is not None:
            url = urlsplit(request.url)
            host = url.netloc.removesuffix(f":{url.port}")
            request.url = url._replace(scheme="http", netloc=f"{host}:{self._plain_port}").geturl()
        token = request.headers.get("Authorization", "")
        if token.startswith("Bearer SharedAccessSignature "):
            request.headers["Authorization"] = token.removeprefix("Bearer ")
        return await self._inner.send(request, **options)


def create(namespace: Namespace) -> ServiceBusAdministrationClient:
    """Return a client without retries. The caller closes it."""
    address, cacertfile = namespace.options.address, namespace.options.cacertfile
    tls = address.emulator or tls_context(cacertfile)
    session = aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(ssl=tls),
        cookie_jar=aiohttp.DummyCookieJar(),
        auto_decompress=False,  # the SDK does that
        trust_env=not address.emulator,
    )
    options: dict[str, Any] = {
        "transport": _Transport(session, namespace.options.management_port),
        "retry_total": 0,
        "permit_redirects": False,
        "user_agent": "postroom",
        "logger": _log,
    }
    if address.secret:
        return ServiceBusAdministrationClient.from_connection_string(
            address.connection_string, **options
        )
    tokens: Any = namespace.tokens
    return ServiceBusAdministrationClient(address.host, tokens, **options)
