"""Let a handler's `commit()` and `rollback()` end only a savepoint of the consumer's transaction.

Invariant: a handler that calls neither sends no statement for this. So its first run has no
savepoint, and a rollback before the first commit has nothing to return to. That run is repeated at
once, without counting an attempt, and from then on the handler starts with a savepoint.

The methods are replaced on the connection object, for the time of the handler. A connection of
psycopg2 takes no attributes, so the server refuses its commit instead. Django refuses a commit in
an atomic block itself, and asyncpg has no such method. `commit_guard` detects the remaining cases,
such as a COMMIT in raw SQL.
"""

from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from functools import partial
from typing import Any, Protocol

from postroom.connections import mssql, mysql
from postroom.connections.at_once import at_once
from postroom.connections.await_check import is_sqlalchemy
from postroom.connections.clients import SyncClient
from postroom.connections.detect import client_name
from postroom.connections.handlers.commit_guard import SavepointNeededError, commits_blocked
from postroom.connections.handlers.second_transactions import running_handler
from postroom.connections.steps import savepoint_name
from postroom.connections.transaction import JoinedTransaction, join
from postroom.store.statement import Statement

_LEFT_ALONE = ("django", "asyncpg", "own")


class HandlerCommits(Protocol):
    """The commits and rollbacks of one run of a handler."""

    is_used: bool
    """Whether the run has had a savepoint, or has needed one."""

    def is_reusable(self) -> bool:
        """Return whether the next handler of a batch can use this object as it is."""
        ...

    def during_handler(self, *, has_savepoint: bool) -> AbstractAsyncContextManager[object]:
        """Surround the handler; what it leaves uncommitted is kept if it returns."""
        ...

    async def keep_work_so_far(self) -> None:
        """Let no rollback undo the statements of a middleware.

        It may have set a tenant, and a rollback would restore that of the batch's previous message.
        """
        ...


def commits_of(joined: JoinedTransaction, *, is_in_batch: bool) -> HandlerCommits:
    """Return the commits of a handler that is about to run in this transaction."""
    if not is_sqlalchemy(joined.connection):
        return _ConnectionCommits(joined, is_in_batch=is_in_batch)
    from postroom.connections.sqlalchemy import savepoints as sqlalchemy_savepoints
    from postroom.connections.sqlalchemy import sessions as sqlalchemy_sessions

    target = sqlalchemy_sessions.sync_target(joined.connection)
    awaited = not isinstance(joined.client, SyncClient)
    if hasattr(target, "identity_map"):
        return sqlalchemy_savepoints.SessionCommits(target, awaited=awaited)
    commits = _ConnectionCommits(join(target), is_in_batch=is_in_batch)
    commits.outer = joined
    return commits


class _ConnectionCommits:
    """For a client's connection, or a `Connection` of SQLAlchemy."""

    __slots__ = ("_is_in_batch", "_is_lost", "_joined", "_savepoint", "is_used", "outer")

    def __init__(self, joined: JoinedTransaction, *, is_in_batch: bool) -> None:
        self._joined = joined
        self.outer = joined
        """Differs for an `AsyncConnection`, whose methods call those of a sync connection."""
        self._is_in_batch = is_in_batch
        self._savepoint: str | None = None
        self._is_lost = self.is_used = False

    def is_reusable(self) -> bool:
        return not self.is_used

    def during_handler(self, *, has_savepoint: bool) -> AbstractAsyncContextManager[object]:
        connection = self._joined.connection
        cls: type = type(connection)
        if client_name(cls) in _LEFT_ALONE:
            return nullcontext()
        if hasattr(connection, "__dict__"):
            return self._with_own_methods(has_savepoint=has_savepoint)
        # A batch has blocked its commits already.
        return nullcontext() if self._is_in_batch else commits_blocked(self._joined)

    async def keep_work_so_far(self) -> None:
        if self._savepoint is not None:
            await self._commit(self.outer)

    @asynccontextmanager
    async def _with_own_methods(self, *, has_savepoint: bool) -> AsyncIterator[None]:
        connection = self._joined.connection
        if has_savepoint:
            await self._commit(self.outer)
        methods = {"commit": self._method(self._commit), "rollback": self._method(self._roll_back)}
        if mysql.is_driver(connection):
            methods["begin"] = methods["commit"]  # MySQL commits before a BEGIN
        attributes = vars(connection)
        before = {name: attributes[name] for name in methods if name in attributes}
        attributes.update(methods)
        try:
            yield
        except Exception:
            if not self._is_lost:
                raise
        finally:
            for name in methods:
                del attributes[name]
            attributes.update(before)
        if self._is_lost:  # also if the handler has caught the error
            raise SavepointNeededError

    def _method(
        self, action: Callable[[JoinedTransaction], Coroutine[Any, Any, None]]
    ) -> Callable[[], object]:
        joined = self._joined
        if isinstance(joined.client, SyncClient):
            return lambda: at_once(action(joined))
        return partial(action, joined)

    async def _commit(self, joined: JoinedTransaction) -> None:
        self.is_used = True
        if self._savepoint is not None:
            await self._run(joined, "release")
        self._savepoint = savepoint_name()
        await self._run(joined, "begin")
        self._note_end(is_commit=True)

    async def _roll_back(self, joined: JoinedTransaction) -> None:
        if self._savepoint is None:
            self._is_lost = self.is_used = True
            raise SavepointNeededError
        await self._run(joined, "undo")
        self._note_end(is_commit=False)

    def _note_end(self, *, is_commit: bool) -> None:
        if (handler := running_handler()) is not None:
            handler.note_end([self._joined.connection], is_commit=is_commit)

    async def _run(self, joined: JoinedTransaction, verb: str) -> None:
        is_mssql = joined.client.database(joined.connection) == "mssql"
        sql: str = getattr(mssql.SAVEPOINTS if is_mssql else mysql.SAVEPOINTS, verb)
        await joined.run(Statement(sql.format(self._savepoint), [{}]))
