"""Replace a pooled SQLAlchemy connection in whose database session a handler may have left state.

The same run of the handler may get that connection again, as after a commit. Anyone else who takes
it from the pool gets a new one. `session_state` says which statements count.
"""

from collections.abc import Callable
from typing import Any

from sqlalchemy import Connection, Engine, QueuePool, event

from postroom.connections.await_check import current_check, is_in_handler
from postroom.connections.handlers.session_state import may_change_session
from postroom.connections.sqlalchemy.sessions import INTERNAL, wrap_connect

_CHANGED_BY = "postroom_changed_by"
"""The key in `Connection.info`, which a reconnect clears."""
_has_changes: list[bool] = []
"""Empty until a handler has changed a session; reading `info` would slow each connect."""
_SERVERS = ("postgresql", "mysql", "mariadb", "mssql")


@event.listens_for(Engine, "do_execute")
@event.listens_for(Engine, "do_execute_no_params")
def _on_execute(_cursor: object, statement: str, *rest: Any) -> None:
    if not (is_in_handler() and may_change_session(statement)):
        return
    context, run = rest[-1], current_check()
    if run is not None and context is not None and not context.execution_options.get(INTERNAL):
        connection = context.root_connection
        if _can_reconnect(connection.engine):
            _has_changes[:] = [True]
            connection.info[_CHANGED_BY] = run


def _can_reconnect(engine: Engine) -> bool:
    """Closing a connection to an in-memory database would delete that database."""
    is_file = engine.dialect.name == "sqlite" and "memory" not in str(engine.url)
    return isinstance(engine.pool, QueuePool) and (is_file or engine.dialect.name in _SERVERS)


def _clean_connection(create: Callable[[Engine], Connection], engine: Engine) -> Connection:
    while True:
        connection = create(engine)
        changed_by = connection.info.get(_CHANGED_BY) if _has_changes else None
        if changed_by is None or (changed_by is current_check() and is_in_handler()):
            return connection
        connection.invalidate()
        connection.close()


wrap_connect(_clean_connection)
