"""Keep a codec that waits for a server off the event loop, and recognize that server's outage."""

import asyncio
import os
import socket
from collections.abc import Callable
from contextvars import copy_context
from functools import cache, partial
from http import HTTPStatus
from typing import TypeVar

from postroom._internal.daemon_threads import DaemonThreads
from postroom._internal.redact import redacted
from postroom.errors import CodecUnavailable

T = TypeVar("T")
TIMEOUT_SECONDS = 30.0
_MAX_CAUSES = 10
_NETWORK_ERRORS = frozenset(
    {
        "TransportError",
        "ConnectionError",
        "Timeout",
        "TimeoutError",
        "OAuthError",
        "OAuthTokenError",
    }
)
"""Base classes by name: those of Python, httpx, requests and the registry client's login."""
_ABOUT_THE_SCHEMA = frozenset(
    {HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT, HTTPStatus(422)}
)


async def in_thread(work: Callable[[], T], timeout: float = TIMEOUT_SECONDS) -> T:
    """Return the result of the work, which sees this context. Raises CodecUnavailable."""
    future = asyncio.wrap_future(_threads(os.getpid()).submit(partial(copy_context().run, work)))
    try:
        await asyncio.wait([future], timeout=timeout)
        if not future.done():
            raise CodecUnavailable(f"a codec has waited {timeout:g} s for its schema registry")
        return future.result()
    finally:
        future.cancel()


@cache
def _threads(_pid: int) -> DaemonThreads:
    """Return the pool of this process; a fork inherits no threads."""
    return DaemonThreads("postroom-codec", idle_seconds=5)


def outage_in(
    error: BaseException | None, handled: BaseException | None = None
) -> CodecUnavailable | None:
    """Return an outage if the error or one of its causes says nothing about the message.

    `handled` is the exception that the codec's caller was handling, which is no cause.
    """
    for _ in range(_MAX_CAUSES):
        if error is handled:
            return None
        if error is None or isinstance(error, CodecUnavailable):
            return error
        if _is_outage(error):
            detail = redacted(f"{type(error).__name__}: {error}")
            return CodecUnavailable(f"a codec cannot use its schema registry: {detail:.300}")
        error = error.__cause__ or error.__context__
    return None


def _is_outage(error: BaseException) -> bool:
    status = getattr(error, "http_status_code", None)  # of confluent-kafka's SchemaRegistryError
    if status is not None:
        # A proxy's or a wrong URL's 404 lacks the registry's own code, such as 40403.
        is_from_registry = getattr(error, "error_code", None) not in {None, -1, 404}
        return not (is_from_registry and status in _ABOUT_THE_SCHEMA)
    if isinstance(error, socket.gaierror):
        return True
    return any(base.__name__ in _NETWORK_ERRORS for base in type(error).__mro__)
