"""A minimal HTTP server that answers health probes and scrapes."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from http import HTTPStatus
from typing import NamedTuple

from postroom._internal.logs import get_logger
from postroom.connections.failures.redaction import redact_error
from postroom.errors import SettingsError

_log = get_logger(__name__)


class Response(NamedTuple):
    """An HTTP response."""

    status: int
    content_type: str
    body: bytes


Routes = Mapping[str, Callable[[], Awaitable[Response]]]

_TIMEOUT = 5.0
"""Seconds for a client to send its request, and again to read the response."""
_MAX_REQUEST = 16_384
"""The maximum size of a request, in bytes."""
_MAX_PORT = 65_535
"""Checked explicitly, because some systems wrap a higher number to another port."""


def json_response(status: int, document: Mapping[str, object]) -> Response:
    """Return a response with this JSON body."""
    return Response(status, "application/json", json.dumps(document, indent=2).encode() + b"\n")


@asynccontextmanager
async def served(address: str, routes: Routes) -> AsyncIterator[str]:
    """Serve `routes` by path at `HOST:PORT` during the block.

    Yields the URL; port 0 picks a free port. Raises SettingsError if it cannot listen there.
    """
    host, port = host_and_port(address)
    responding: set[asyncio.Task[None]] = set()

    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None  # noqa: S101 - asyncio calls this in a task of its own
        responding.add(task)
        try:
            async with asyncio.timeout(_TIMEOUT):
                request = await reader.readuntil(b"\r\n\r\n")
            writer.write(await _respond(request, routes))
            async with asyncio.timeout(_TIMEOUT):
                await writer.drain()
        except OSError, EOFError, TimeoutError, asyncio.LimitOverrunError:
            return
        finally:
            responding.discard(task)
            writer.close()

    try:
        server = await asyncio.start_server(connected, host, port, limit=_MAX_REQUEST)
    except OSError as error:
        raise SettingsError(f"cannot listen at {address}: {error.strerror}") from error
    try:
        yield f"http://{address.rpartition(':')[0]}:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()
        for task in responding:
            task.cancel()
        with suppress(asyncio.CancelledError):
            await asyncio.gather(*responding, return_exceptions=True)


def host_and_port(address: str) -> tuple[str, int]:
    """Parse `HOST:PORT`; raises SettingsError."""
    host, colon, port = address.rpartition(":")
    if not (host and colon and port.isascii() and port.isdigit()):
        raise SettingsError(f"{address[:80]!r} is not HOST:PORT, such as 127.0.0.1:8080")
    if len(port) > len(str(_MAX_PORT)) or int(port) > _MAX_PORT:
        raise SettingsError(f"{address[:80]!r}: the highest port is {_MAX_PORT}")
    return host.strip("[]"), int(port)


async def _respond(request: bytes, routes: Routes) -> bytes:
    method, _, rest = request.decode("latin-1").partition(" ")
    path = rest.split()[0].partition("?")[0] if rest.split() else ""
    if method not in {"GET", "HEAD"}:
        response = json_response(HTTPStatus.METHOD_NOT_ALLOWED, {"pages": list(routes)})
    elif path not in routes:
        response = json_response(HTTPStatus.NOT_FOUND, {"pages": list(routes)})
    else:
        try:
            response = await routes[path]()
        except Exception as error:  # noqa: BLE001 - /metrics runs the application's collectors
            _log.error("%s failed", path, exc_info=redact_error(error))
            response = json_response(HTTPStatus.INTERNAL_SERVER_ERROR, {"error": "see the log"})
    status = HTTPStatus(response.status)
    head = (
        f"HTTP/1.1 {status.value} {status.phrase}\r\n"
        f"Content-Type: {response.content_type}\r\n"
        f"Content-Length: {len(response.body)}\r\n"
        "Cache-Control: no-store\r\n"
        "Connection: close\r\n\r\n"
    )
    return head.encode() + (b"" if method == "HEAD" else response.body)
