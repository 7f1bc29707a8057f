"""Serve a console on its own, with uvicorn."""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import contextmanager

import uvicorn

from postroom.errors import SettingsError
from postroom.observe.probe_server import host_and_port
from postroom.web.app import Console

_GRACE = 30
"""Seconds that a stopping server waits for its requests."""


class _Server(uvicorn.Server):
    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave the signals to the caller."""
        yield


def listen(address: str) -> socket.socket:
    """Return a socket that listens at `HOST:PORT`; raises SettingsError."""
    host, port = host_and_port(address)
    try:
        family, *_ = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        return socket.create_server((host, port), family=family)
    except (OSError, UnicodeError) as error:
        reason = str(getattr(error, "strerror", None) or error).partition(" (while")[0]
        raise SettingsError(f"cannot listen at {address}: {reason}") from error


async def serve(console: Console, listener: socket.socket, stop: asyncio.Event) -> None:
    """Answer requests until `stop` is set."""
    config = uvicorn.Config(
        console,
        interface="asgi3",
        lifespan="off",
        ws="none",
        log_config=None,
        access_log=False,  # the first URL has the token
        server_header=False,
        timeout_graceful_shutdown=_GRACE,
    )
    server = _Server(config)

    async def watch() -> None:
        await stop.wait()
        server.should_exit = True

    watching = asyncio.create_task(watch())
    try:
        async with console.running():
            await server.serve([listener])
    finally:
        watching.cancel()
