"""Tell a handler's transaction from a second one that it has opened."""

import sys
from collections.abc import Awaitable, Callable, Container, Iterator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar, Token
from importlib import import_module
from typing import TYPE_CHECKING, Any, NoReturn

from postroom.connections.await_check import current_check, is_sqlalchemy
from postroom.connections.detect import client_name
from postroom.message.derived_ids import connections_in_use

if TYPE_CHECKING:
    from postroom.connections.handlers.session_claims import SessionClaims

_LISTENERS = (
    "postroom.connections.sqlalchemy.second_sessions",
    "postroom.connections.sqlalchemy.shared_sessions",
    "postroom.connections.sqlalchemy.state",
)
_running = ContextVar["RunningHandler | None"]("postroom_running_handler", default=None)


class RunningHandler:
    """Surrounds a handler that has a transaction; `second_sessions` has the rules."""

    __slots__ = (
        "_tokens",
        "after_commit",
        "checked",
        "claims",
        "committed",
        "connection",
        "is_running",
        "runner",
        "sent",
        "shared",
    )

    def __init__(
        self,
        connection: Any,
        runner: object,
        after_commit: list[Callable[[], Awaitable[None]]],
        claims: SessionClaims,
    ) -> None:
        """`after_commit` collects the listeners of the sessions that join."""
        self.connection = connection
        self.runner = runner
        self.after_commit = after_commit
        self.is_running = True
        self.claims = claims
        self.checked: set[object] = set()
        """The connections on which it has sent a statement."""
        self.shared: dict[object, Any] = {}
        """By each of the handler's connections that a session has joined."""
        self.sent: set[tuple[Any, str]] = set()
        """The start of each statement since its connection's last commit or rollback."""
        self.committed: set[tuple[Any, str]] = set()
        """Those that the handler considers committed, by the handler's connection."""

    def note_end(self, connections: Container[object], *, is_commit: bool) -> None:
        """Record a commit or rollback that has only ended a savepoint."""
        ended = {entry for entry in self.sent.copy() if entry[0] in connections}
        self.sent -= ended
        if is_commit:
            self.committed |= {(getattr(each, "joins", each), sql) for each, sql in ended}

    def refuse(self, reason: str) -> NoReturn:
        """Raise, and fail the attempt even if the handler catches the error."""
        self.claims.refuse(reason)

    def __enter__(self) -> None:
        """Start watching."""
        self._tokens: tuple[Token[Any], ...] = self.claims.begin_handler(), _running.set(self)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Raise after a refusal, or if a joined session has left work or has undone another's."""
        self.is_running = False
        self.connection = self.runner = None
        self.sent.clear()
        self.committed.clear()
        self.checked.clear()
        for token in self._tokens:
            token.var.reset(token)
        if self.shared or self.claims.refusal:
            problems = [self.claims.refusal, *(shared.end() for shared in self.shared.values())]
            self.claims.refusal = None
            self.shared.clear()
            if kind is None and any(problems):
                raise RuntimeError(next(filter(None, problems)))


def watch_sqlalchemy() -> None:
    """Add the listeners for handlers' connections, once the application has imported SQLAlchemy."""
    if _LISTENERS[-1] not in sys.modules and "sqlalchemy.engine" in sys.modules:
        for name in _LISTENERS:
            import_module(name)


def running_handler() -> RunningHandler | None:
    """Return the handler whose transaction the caller's writes must be part of."""
    handler = _running.get()
    return handler if handler is not None and handler.is_running else None


@contextmanager
def separate_commits() -> Iterator[None]:
    """Let the block commit apart from the handler's transaction, as for an audit row.

        with separate_commits(), Sessions.begin() as session:
            session.add(Attempt(order_id=order.id))

    The write stays if the handler fails, and each retry repeats it. A SQLAlchemy session that first
    connects in the block gets its own connection, and so do Django's queries. Use a plain `with`,
    also in async code. Outside a handler with a transaction, the block has no effect.
    """
    handler = running_handler()
    connections: Any = nullcontext()
    cls: type = type(handler and handler.connection)
    if client_name(cls) == "django":
        from postroom.connections.django.databases import new_connections

        connections = new_connections()
    token = _running.set(None)
    try:
        with connections:
            yield
    finally:
        _running.reset(token)


def is_second_transaction(connection: Any) -> bool:
    """Return whether a handler uses a connection or session that its consumer does not commit."""
    if id(connection) in connections_in_use or current_check() is None:
        return False
    in_use = {id(part) for own in connections_in_use.copy().values() for part in _parts(own)}
    return in_use.isdisjoint(map(id, _parts(connection)))


def _parts(connection: Any) -> Iterator[object]:
    """Yield the sync session or connection behind it, and a session's connections."""
    if is_sqlalchemy(connection):
        from postroom.connections.sqlalchemy.sessions import connections_of, sync_target

        connection = sync_target(connection)
        if hasattr(connection, "identity_map"):
            yield from connections_of(connection)
    yield connection
