"""Reuse a PostgreSQL session for Django's next connect, where CONN_MAX_AGE is 0.

Invariant: Django sees each handler connect anew. It sets the session up and sends
`connection_created` in that handler's context, which may choose a tenant.
"""

import os
import re
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from postroom.connections.detect import unwrapped

_MAX_AGE = 5.0
"""Seconds for which a session is reused."""
_CLIENT_SETTINGS = (
    "isolation_level",
    "read_only",
    "readonly",
    "deferrable",
    "row_factory",
    "cursor_factory",
)
"""What a handler can set in psycopg or psycopg2, where DISCARD ALL does not reach."""
_CUSTOM_SETTING = re.compile(
    r"set_config\((?!'postroom\.|'\w+')"  # neither Postroom's own, nor one of the server's
    r'|\bset\s+(local\s+|session\s+)?"?\w+"?\.',
    re.IGNORECASE,
)
"""DISCARD ALL leaves such a setting empty, where a new session has NULL."""


def may_reuse(connection: Any) -> bool:
    """Return whether Django would close the connection after each request, and it can be reset."""
    settings = connection.settings_dict
    if settings["CONN_MAX_AGE"] != 0 or settings["OPTIONS"].get("pool"):
        return False
    # psycopg would go on using the prepared statements that DISCARD ALL has dropped.
    if getattr(connection.connection, "prepare_threshold", None) is not None:
        return False
    # Another backend may keep state of its own, such as a tenant's search path.
    return bool(connection.vendor == "postgresql" and settings["ENGINE"].startswith("django."))


class SessionReuse:
    """Takes over `get_new_connection` of one of Django's connection objects."""

    def __init__(self, connection: Any) -> None:
        self.spare: Any = None
        """The client's connection, between two handlers."""
        self._connection = connection
        self._connect = connection.get_new_connection
        self._arguments: object = None
        self._client_settings: object = None
        self._expires_at = 0.0
        self._is_direct = False
        self._pid = os.getpid()
        connection.get_new_connection = self._get_connection
        connection.execute_wrappers.insert(0, self._execute)

    def _execute(self, execute: Callable[..., Any], sql: object, *arguments: object) -> Any:
        if _CUSTOM_SETTING.search(str(sql)):
            self._expires_at = 0.0
        return execute(sql, *arguments)

    def _get_connection(self, parameters: dict[str, Any]) -> Any:
        arguments = dict(parameters), dict(self._connection.settings_dict["OPTIONS"])
        if self.spare is not None and arguments == self._arguments and not self._has_expired():
            client, self.spare = self.spare, None
            return client
        self.close_spare()
        client = self._connect(parameters)
        self._arguments = arguments
        self._client_settings = _settings_of(client)
        self._expires_at = time.monotonic() + _MAX_AGE
        self._is_direct = False
        return client

    def detach(self) -> None:
        """After a handler, reset its session and keep it; otherwise Django closes it."""
        client = self._connection.connection
        if self._has_expired():
            self.close_spare()
        elif client is not None and self._connection.autocommit:
            with suppress(Exception):  # it may be broken
                if _settings_of(client) == self._client_settings and self._reset(client):
                    self.spare, self._connection.connection = client, None

    def close_spare(self) -> None:
        """Close the session that no handler uses."""
        client, self.spare = self.spare, None
        # In a forked child, that would end the session of its parent.
        if client is not None and self._pid == os.getpid():
            with suppress(Exception):
                client.close()

    def _has_expired(self) -> bool:
        return time.monotonic() >= self._expires_at or self._pid != os.getpid()

    def _reset(self, client: Any) -> bool:
        """Return False behind a pooler, where the reset could reach another client's session."""
        with client.cursor() as cursor:
            if not self._is_direct:
                # A pooler makes up the process id that it gives to its client.
                cursor.execute("select pg_backend_pid()")
                self._is_direct = cursor.fetchone()[0] == unwrapped(client).info.backend_pid
            if self._is_direct:
                cursor.execute("discard all")
        return self._is_direct


def _settings_of(client: Any) -> list[object]:
    return [getattr(client, name, None) for name in _CLIENT_SETTINGS]
