"""A minimal HTTP server that returns JSON for health probes."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from http import HTTPStatus

from postroom.errors import SettingsError

Page = tuple[bool, Mapping[str, object]]
"""Whether the probe succeeds, and the JSON body."""

_PATIENCE = 5.0
"""Seconds for a client to send its request and read the response."""
_LONGEST = 16_384
"""The maximum size of a request, in bytes."""
_LAST_PORT = 65_535
"""Checked explicitly, because some systems wrap a higher number to another port."""


@asynccontextmanager
async def served(address: str, pages: Mapping[str, Callable[[], Page]]) -> AsyncIterator[str]:
    """Serve `pages` by path at `HOST:PORT` during the block: 200 if healthy, else 503.

    Yields the URL; port 0 picks a free port. Raises SettingsError if it cannot listen there.
    """
    host, port = _place(address)
    answering: set[asyncio.Task[None]] = set()

    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None  # noqa: S101 - asyncio calls this in a task of its own
        answering.add(task)
        try:
            async with asyncio.timeout(_PATIENCE):
                writer.write(_answer(await reader.readuntil(b"\r\n\r\n"), pages))
                await writer.drain()
        except (OSError, EOFError, TimeoutError, asyncio.LimitOverrunError):
            return
        finally:
            answering.discard(task)
            writer.close()

    try:
        server = await asyncio.start_server(connected, host, port, limit=_LONGEST)
    except OSError as error:
        raise SettingsError(f"nobody can listen at {address}: {error.strerror}") from error
    try:
        yield f"http://{address.rpartition(':')[0]}:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()
        for task in answering:
            task.cancel()
        with suppress(asyncio.CancelledError):
            await asyncio.gather(*answering, return_exceptions=True)


def _place(address: str) -> tuple[str, int]:
    host, colon, port = address.rpartition(":")
    if not (host and colon and port.isascii() and port.isdigit()):
        raise SettingsError(f"{address[:80]!r} is not HOST:PORT, such as 127.0.0.1:8080")
    if len(port) > len(str(_LAST_PORT)) or int(port) > _LAST_PORT:
        raise SettingsError(f"{address[:80]!r}: the last port is {_LAST_PORT}")
    return host.strip("[]"), int(port)


def _answer(request: bytes, pages: Mapping[str, Callable[[], Page]]) -> bytes:
    method, _, rest = request.decode("latin-1").partition(" ")
    path = rest.split()[0].partition("?")[0] if rest.split() else ""
    document: Mapping[str, object] = {"pages": list(pages)}
    if method not in {"GET", "HEAD"}:
        status = HTTPStatus.METHOD_NOT_ALLOWED
    elif path not in pages:
        status = HTTPStatus.NOT_FOUND
    else:
        well, document = pages[path]()
        status = HTTPStatus.OK if well else HTTPStatus.SERVICE_UNAVAILABLE
    body = json.dumps(document, indent=2).encode() + b"\n"
    head = (
        f"HTTP/1.1 {status.value} {status.phrase}\r\n"
        "Content-Type: application/json\r\n"
        f"Content-Length: {len(body)}\r\n"
        "Cache-Control: no-store\r\n"
        "Connection: close\r\n\r\n"
    )
    return head.encode() + (b"" if method == "HEAD" else body)
