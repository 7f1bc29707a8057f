"""Encode Redis commands and classify error replies."""

from collections.abc import Iterable
from typing import Any

from redis.exceptions import (
    AuthenticationError,
    BusyLoadingError,
    ExecAbortError,
    MasterDownError,
    MovedError,
    NoPermissionError,
    OutOfMemoryError,
    ReadOnlyError,
    RedisError,
    ResponseError,
)

from postroom._internal.credentials import REFUSED

Reply = Any
"""A server reply: bytes, a number, a list, None, or an error as a value."""

QUEUED = b"QUEUED"
MULTI, EXEC, DISCARD = b"*1\r\n$5\r\nMULTI\r\n", b"*1\r\n$4\r\nEXEC\r\n", b"*1\r\n$7\r\nDISCARD\r\n"

_EXPLANATIONS = {
    OutOfMemoryError: "OOM: the server is out of memory (maxmemory) and refuses writes",
    ReadOnlyError: "READONLY: the server is a replica and refuses writes",
    BusyLoadingError: "LOADING: the server is still loading its data from disk",
    MasterDownError: "MASTERDOWN: the server is a replica that has lost its primary",
    MovedError: "MOVED: the server is a Redis Cluster node, which this driver does not support",
    AuthenticationError: f"authentication failed: Redis {REFUSED}; check the user and password",
    NoPermissionError: "NOPERM: the user lacks permission",
}
_SERVER_ERRORS = (
    *("MISCONF", "NOREPLICAS", "BUSY", "CLUSTERDOWN", "CROSSSLOT", "ASK", "TRYAGAIN"),
    *("UNKILLABLE", "NOAUTH", "WRONGPASS", "unknown command"),
)
_KEY_PERMISSIONS = ("one of the keys", "access a key")
_DEMOTED = ("READONLY ", "MASTERDOWN ", "instance state changed")
"""Scripts, EXEC and blocked reads report a demotion inside an error with another code."""
MISSING_GROUP = ("NOGROUP", "UNBLOCKED", "no such key")
"""The prefixes of errors that mean that a stream or group no longer exists."""


def bulk(data: bytes) -> bytes:
    """Encode one command argument as a RESP bulk string."""
    return b"$%d\r\n%b\r\n" % (len(data), data)


def command(*parts: str | bytes | int) -> bytes:
    """Encode a command in RESP."""
    return b"*%d\r\n%b" % (len(parts), b"".join(map(_part, parts)))


def _part(part: str | bytes | int) -> bytes:
    match part:
        case bytes():
            return bulk(part)
        case str():
            return bulk(part.encode("utf-8", "surrogateescape"))
        case _:
            return bulk(b"%d" % part)


def describe(error: RedisError) -> str:
    """Return the error's text, with an explanation for known error codes."""
    text = str(error)
    for kind, explanation in _EXPLANATIONS.items():
        if isinstance(error, kind):
            return f"{explanation} ({text})" if text else explanation
    return text or type(error).__name__


def has_prefix(error: object, beginnings: Iterable[str]) -> bool:
    """Return whether this is an error reply that starts with one of these prefixes."""
    return isinstance(error, ResponseError) and str(error).startswith(tuple(beginnings))


def is_demoted(reply: Reply) -> bool:
    """Return whether the reply is an error from a server that is no longer the primary."""
    return isinstance(reply, ResponseError) and (
        isinstance(reply, ReadOnlyError | MasterDownError)
        or any(words in str(reply) for words in _DEMOTED)
    )


def is_out_of_memory(reply: Reply) -> bool:
    """Return whether the server has refused a command, or EXEC, because of `maxmemory`."""
    is_aborted = isinstance(reply, ExecAbortError) and "OOM " in str(reply)
    return is_aborted or isinstance(reply, OutOfMemoryError)


def is_message_error(error: ResponseError) -> bool:
    """Return whether the error is specific to this command, rather than affecting all."""
    if isinstance(error, NoPermissionError):
        return any(words in str(error) for words in _KEY_PERMISSIONS)
    if isinstance(error, (ExecAbortError, *_EXPLANATIONS)):
        return False
    return not has_prefix(error, _SERVER_ERRORS)
