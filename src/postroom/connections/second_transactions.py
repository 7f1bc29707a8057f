"""Tell a handler's transaction from a second one that it has opened."""

from collections.abc import Iterator
from typing import Any

from postroom._derived_ids import connections_in_use
from postroom.connections.await_check import current_check, is_sqlalchemy


def is_second_transaction(connection: Any) -> bool:
    """Return whether a handler uses a connection or session that its consumer does not commit."""
    if id(connection) in connections_in_use or current_check() is None:
        return False
    in_use = {id(part) for own in connections_in_use.copy().values() for part in _parts(own)}
    return in_use.isdisjoint(map(id, _parts(connection)))


def _parts(connection: Any) -> Iterator[object]:
    """Yield the sync session or connection behind it, and a session's connections."""
    if is_sqlalchemy(connection):
        from postroom.connections.sqlalchemy_sessions import connections_of, sync_target

        connection = sync_target(connection)
        if hasattr(connection, "identity_map"):
            yield from connections_of(connection)
    yield connection
