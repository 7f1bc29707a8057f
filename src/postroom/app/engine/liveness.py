"""Replace a pooled connection that was ended while it was idle, and notice a silent network.

SQLAlchemy's `pool_pre_ping` would add a round trip to every transaction of a busy worker.
"""

import os
import select
import socket
import time
from contextlib import suppress
from typing import Any

from sqlalchemy import Engine, event
from sqlalchemy.exc import DisconnectionError

from postroom.connections.detect import client_name, unwrapped

_PING_AFTER = 1.0
"""Idle seconds after which a connection is tested with a round trip."""
_REPLACE_AFTER = 180.0
"""Gateways forget a connection after a few idle minutes, and a ping would then hang."""
_RETURNED_AT = "postroom_returned_at"
KEEPALIVE_IDLE, KEEPALIVE_INTERVAL, KEEPALIVE_COUNT = 30, 10, 3
UNACKNOWLEDGED_MS = 60_000
"""The server's kernel answers during a slow statement, so these limit only the network."""
_TCP_OPTIONS = {
    "TCP_KEEPIDLE": KEEPALIVE_IDLE,
    "TCP_KEEPALIVE": KEEPALIVE_IDLE,  # its name on macOS
    "TCP_KEEPINTVL": KEEPALIVE_INTERVAL,
    "TCP_KEEPCNT": KEEPALIVE_COUNT,
    "TCP_USER_TIMEOUT": UNACKNOWLEDGED_MS,
}


def set_network_timeouts(_connection: object, record: Any) -> None:
    """Make a new connection fail after a minute without an answer; libpq does that itself."""
    descriptor = _descriptor(record.driver_connection)
    if descriptor is None or descriptor < 0:
        return
    is_blocking = os.name != "posix" or os.get_blocking(descriptor)
    with suppress(OSError), socket.socket(fileno=socket.dup(descriptor)) as duplicate:
        if socket.getdefaulttimeout() is not None:  # it has changed the mode that both share
            duplicate.setblocking(is_blocking)
        duplicate.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _TCP_OPTIONS.items():
            if hasattr(socket, name):  # a Unix socket refuses them
                duplicate.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def check_idle_connections(engine: Engine) -> None:
    """Test each connection as it leaves the pool, which replaces one that fails."""
    dialect = engine.dialect

    def note_return(connection: Any, record: Any) -> None:
        if connection is not None:
            record.info[_RETURNED_AT] = time.monotonic()

    def check(connection: Any, record: Any, _proxy: object) -> None:
        returned_at = record.info.pop(_RETURNED_AT, None)
        if returned_at is None:  # a new connection
            return
        idle = time.monotonic() - returned_at
        if idle > _REPLACE_AFTER:
            raise DisconnectionError("the connection was idle for too long")
        try:
            if idle > _PING_AFTER or _has_input(record.driver_connection):
                dialect.do_ping(connection)
        except Exception as error:  # the clients also raise errors of their transports
            raise DisconnectionError("the idle connection was closed") from error

    event.listen(engine, "checkin", note_return)
    event.listen(engine, "checkout", check)


def _has_input(client: Any) -> bool:
    """Return whether the socket is closed or readable, as it is after the server has ended it."""
    descriptor = _descriptor(client)
    if descriptor is None:
        return False
    if descriptor < 0:
        return True
    if not hasattr(select, "poll"):  # Windows; elsewhere, `select` refuses high descriptors
        return bool(select.select([descriptor], [], [], 0)[0])
    poller = select.poll()
    poller.register(descriptor, select.POLLIN)
    return bool(poller.poll(0))


def _descriptor(client: Any) -> int | None:
    """Return that of the client's socket: -1 if it is closed, and None if it is not known."""
    client = unwrapped(client)
    match client_name(client.__class__):
        case "pymysql":
            return -1 if client._sock is None else int(client._sock.fileno())  # noqa: SLF001
        case "asyncpg" | "asyncmy":
            stream = client._transport  # noqa: SLF001
        case "aiomysql":
            stream = client._writer  # noqa: SLF001
        case _:
            return int(client.fileno()) if hasattr(client, "fileno") else None
    if stream is None or stream.is_closing():
        return -1
    return int(stream.get_extra_info("socket").fileno())
