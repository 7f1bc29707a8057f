"""Keep a codec that waits for a server off the event loop, and recognize that server's outage.

A consumer pauses on connection errors, server errors, a refused login, a proxy's page in place of
the answer, and after `decode_timeout` without an answer. While it looks for a message's id and key,
the longest timeout of its codecs applies. An async `put` always waits up to 30 seconds. A record is
a dead letter if the registry does not know its schema id, or if its lookup keeps failing while the
registry answers other requests.
"""

import asyncio
import os
import socket
from collections.abc import Callable, Mapping, Sequence
from contextvars import copy_context
from functools import cache, partial
from http import HTTPStatus
from traceback import walk_tb
from typing import Any

from postroom._internal.redact import redacted
from postroom.errors import CodecUnavailable
from postroom.message import Codec
from postroom.process.daemon_threads import DaemonThreads

_DEFAULTS = Codec()
TIMEOUT_SECONDS = _DEFAULTS.decode_timeout.total_seconds()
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
_ABOUT_THE_SERVER = frozenset({401, 403, 407, 408, 429, 502, 503, 504})
"""Statuses of a refused login, a rate limit or a gateway, which no record can cause."""
_UNKNOWN_SCHEMA = f"schemas/ids/{2**31 - 1}"
_ROUNDS = 3
_CLIENT_MODULES = frozenset(
    {
        "confluent_kafka.schema_registry.schema_registry_client",
        "confluent_kafka.schema_registry._sync.schema_registry_client",
    }
)


async def decode_in_thread[T](work: Callable[[], T], codecs: Sequence[Codec]) -> T:
    """Like `in_thread`, for work that may call any of these codecs."""
    timeout = max(codec.decode_timeout for codec in codecs)
    servers = " or ".join(dict.fromkeys(codec.server_label for codec in codecs))
    return await in_thread(work, timeout.total_seconds(), servers)


async def in_thread[T](
    work: Callable[[], T], timeout: float = TIMEOUT_SECONDS, server: str = _DEFAULTS.server_label
) -> T:
    """Return the result of the work, which sees this context. Raises CodecUnavailable."""
    future = asyncio.wrap_future(_threads(os.getpid()).submit(partial(copy_context().run, work)))
    try:
        await asyncio.wait([future], timeout=timeout)
        if not future.done():
            raise CodecUnavailable(f"a codec has waited {timeout:g} s for {server}")
        return future.result()
    finally:
        future.cancel()


@cache
def _threads(_pid: int) -> DaemonThreads:
    """Return the pool of this process; a fork inherits no threads."""
    return DaemonThreads("postroom-codec", idle_seconds=5)


def outage_in(
    error: BaseException | None,
    handled: BaseException | None = None,
    server: str = _DEFAULTS.server_label,
) -> CodecUnavailable | None:
    """Return an outage if the error or one of its causes says nothing about the message.

    `handled` is the exception that the codec's caller was handling, which is no cause. This
    may send requests to the registry, so call it where the codec ran.
    """
    for _ in range(_MAX_CAUSES):
        if error is handled:
            return None
        if error is None or isinstance(error, CodecUnavailable):
            return error
        if _is_outage(error):
            detail = redacted(f"{type(error).__name__}: {error}")
            return CodecUnavailable(f"a codec cannot use {server}: {detail:.300}")
        error = error.__cause__ or error.__context__
    return None


def _is_outage(error: BaseException) -> bool:
    if _is_network_error(error):
        return True
    if _is_about_the_schema(error):
        return False
    status = _status(error)
    calls = _client_calls(error)
    if not calls:
        return status is not None
    request = calls.get("send_request", {})
    # Only the lookup of a schema has a path that comes from the record.
    if status in _ABOUT_THE_SERVER or not str(request.get("url")).startswith("schemas/"):
        return True
    return not _fails_alone(request)


def _is_network_error(error: BaseException) -> bool:
    if isinstance(error, socket.gaierror):
        return True
    return any(base.__name__ in _NETWORK_ERRORS for base in type(error).__mro__)


def _status(error: BaseException) -> int | None:
    return getattr(error, "http_status_code", None)  # of confluent-kafka's SchemaRegistryError


def _is_about_the_schema(error: BaseException) -> bool:
    # A proxy's or a wrong URL's 404 lacks the registry's own code, such as 40403.
    is_from_registry = getattr(error, "error_code", None) not in {None, -1, 404}
    return is_from_registry and _status(error) in _ABOUT_THE_SCHEMA


def _client_calls(error: BaseException) -> dict[str, Mapping[str, Any]]:
    """Return the variables of the failed calls in confluent-kafka's client, by function name.

    The traceback is the only way to the client, because a codec or a rule may be any function.
    Without the client, a proxy's page in place of an answer would make every record a dead letter.
    """
    calls: dict[str, Mapping[str, Any]] = {}
    for frame, _ in walk_tb(error.__traceback__):
        if frame.f_globals.get("__name__") in _CLIENT_MODULES:
            calls[frame.f_code.co_name] = frame.f_locals
    return calls


def _fails_alone(request: Mapping[str, Any]) -> bool:
    """Return whether the lookup keeps failing while the registry answers other requests.

    Both are repeated, because an outage may just have ended, or affect one server of several.
    """
    client = request["self"]
    for _ in range(_ROUNDS):
        try:
            client.get(request["url"], request.get("query"))
        except Exception as error:  # noqa: BLE001 - such as a JSON error for a proxy's page
            if _is_network_error(error) or _status(error) in _ABOUT_THE_SERVER:
                return False
        else:
            return False
        if not (_registry_works(client) and _registry_works(client)):
            return False
    return True


def _registry_works(client: Any) -> bool:
    """Return whether the server answers as a registry does, and not as a proxy in its place."""
    try:
        return "schema" in client.get(_UNKNOWN_SCHEMA)
    except Exception as error:  # noqa: BLE001 - any other error means that it does not work
        if _is_about_the_schema(error):
            return True
        # Some registries have no code for an unknown id, or hide whether it exists.
        if _status(error) not in {HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND}:
            return False
    try:
        return isinstance(client.get("subjects"), list)
    except Exception:  # noqa: BLE001 - as above
        return False
