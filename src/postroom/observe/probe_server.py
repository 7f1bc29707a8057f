"""A minimal HTTP server that returns JSON for health probes."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from http import HTTPStatus

from postroom.errors import SettingsError

Response = tuple[bool, Mapping[str, object]]
"""Whether the probe succeeds, and the JSON body."""

_TIMEOUT = 5.0
"""Seconds for a client to send its request and read the response."""
_MAX_REQUEST = 16_384
"""The maximum size of a request, in bytes."""
_MAX_PORT = 65_535
"""Checked explicitly, because some systems wrap a higher number to another port."""


@asynccontextmanager
async def served(address: str, routes: Mapping[str, Callable[[], Response]]) -> AsyncIterator[str]:
    """Serve `routes` by path at `HOST:PORT` during the block: 200 if healthy, else 503.

    Yields the URL; port 0 picks a free port. Raises SettingsError if it cannot listen there.
    """
    host, port = _host_and_port(address)
    responding: set[asyncio.Task[None]] = set()

    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None  # noqa: S101 - asyncio calls this in a task of its own
        responding.add(task)
        try:
            async with asyncio.timeout(_TIMEOUT):
                writer.write(_respond(await reader.readuntil(b"\r\n\r\n"), routes))
                await writer.drain()
        except (OSError, EOFError, TimeoutError, asyncio.LimitOverrunError):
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


def _host_and_port(address: str) -> tuple[str, int]:
    host, colon, port = address.rpartition(":")
    if not (host and colon and port.isascii() and port.isdigit()):
        raise SettingsError(f"{address[:80]!r} is not HOST:PORT, such as 127.0.0.1:8080")
    if len(port) > len(str(_MAX_PORT)) or int(port) > _MAX_PORT:
        raise SettingsError(f"{address[:80]!r}: the highest port is {_MAX_PORT}")
    return host.strip("[]"), int(port)


def _respond(request: bytes, routes: Mapping[str, Callable[[], Response]]) -> bytes:
    method, _, rest = request.decode("latin-1").partition(" ")
    path = rest.split()[0].partition("?")[0] if rest.split() else ""
    document: Mapping[str, object] = {"pages": list(routes)}
    if method not in {"GET", "HEAD"}:
        status = HTTPStatus.METHOD_NOT_ALLOWED
    elif path not in routes:
        status = HTTPStatus.NOT_FOUND
    else:
        healthy, document = routes[path]()
        status = HTTPStatus.OK if healthy else HTTPStatus.SERVICE_UNAVAILABLE
    body = json.dumps(document, indent=2).encode() + b"\n"
    head = (
        f"HTTP/1.1 {status.value} {status.phrase}\r\n"
        "Content-Type: application/json\r\n"
        f"Content-Length: {len(body)}\r\n"
        "Cache-Control: no-store\r\n"
        "Connection: close\r\n\r\n"
    )
    return head.encode() + (b"" if method == "HEAD" else body)
