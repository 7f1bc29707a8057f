"""Replace a Django connection in which a handler may have left state for the next one.

That is state of the database session, as `session_state` notices it, or of another backend's
connection object, such as the schema of django-tenants.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from postroom.connections.await_check import is_in_handler
from postroom.connections.handlers.session_state import may_change_session

_WATCH = "_postroom_state"
_SIMPLE = (str, int, type(None))
_CACHES = ("search_path_set", "search_path_set_schemas")
"""Where django-tenants notes that it has sent its search path."""


class _Watch:
    """Wraps the statements, the connect and the close of one connection object."""

    def __init__(self, connection: Any) -> None:
        self.is_changed = False
        self.initial: dict[str, object] | None = None
        """The attributes that another backend gives to a new connection object."""
        self._connection = connection
        self._connect, self._close = connection.connect, connection.close
        vars(connection).update({_WATCH: self, "connect": self.connect, "close": self.close})
        connection.execute_wrappers.insert(0, self.execute)

    def execute(self, execute: Callable[..., Any], sql: object, *arguments: object) -> Any:
        if is_in_handler() and may_change_session(sql):
            # django-tenants sends its own search path again whenever its schema has changed.
            self.is_changed |= not getattr(self._connection, "_setting_search_path", False)
        return execute(sql, *arguments)

    def connect(self) -> None:
        self._connect()
        self.is_changed = False  # the receivers of `connection_created` run for each connection

    def close(self) -> None:
        connection = self._connection
        if self.is_changed and connection.connection and getattr(connection, "pool", None):
            connection.connection.close()  # or the pool would lend it again
        self._close()


def watch(connection: Any, **_: object) -> None:
    """Start watching the connection's statements; Django's signal calls it too."""
    if _WATCH not in vars(connection):
        _Watch(connection)


def discard_state(connections: Any, connection: Any) -> bool:
    """After a handler, close a changed connection; return whether its object was dropped too."""
    watch(connection)
    state: _Watch = vars(connection)[_WATCH]
    is_dropped = _has_own_state(connections, connection, state)
    if state.is_changed or is_dropped:
        state.is_changed = True
        with suppress(Exception):  # it must not turn a commit into a failure
            connection.close()
        state.is_changed = False
    if is_dropped:
        del connections[connection.alias]
    return is_dropped


def _has_own_state(connections: Any, connection: Any, state: _Watch) -> bool:
    cls = type(connection)
    if cls.__module__.startswith("django.") or connection.allow_thread_sharing:
        return False
    if connection.vendor == "sqlite" and connection.is_in_memory_db():
        return False
    if state.initial is None:
        stock = next(base for base in cls.__mro__ if base.__module__.startswith("django."))
        ignored = {*vars(stock(connection.settings_dict, connection.alias)), *_CACHES}
        new = vars(connections.create_connection(connection.alias))
        own = {name: value for name, value in new.items() if name not in ignored}
        state.initial = {name: value for name, value in own.items() if isinstance(value, _SIMPLE)}
    return any(getattr(connection, name, None) != value for name, value in state.initial.items())
