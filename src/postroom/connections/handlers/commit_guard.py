"""Detect or prevent a handler's own commit of the transaction that holds its inbox row.

`CommitGuard` detects it. The transaction gets a marker that ends with it: a local setting on
PostgreSQL, a savepoint on SQLite and MySQL, the transaction's id on SQL Server. PostgreSQL 16 and
newer report changes of `scram_iterations` to the client unasked, so that setting can be checked
without a round trip. Its only effect is that a password which is set in the transaction gets one
more iteration. On 14 and 15, `default_transaction_read_only` serves: it applies only to the next
transaction, and is reverted before that.

`commits_blocked` prevents it, on PostgreSQL only, which runs the query of a cursor WITH HOLD at
commit. The guard cursor's query always fails, so until the cursor is closed, a commit raises an
error and rolls back everything.

Batches need that: they insert all inbox rows first, so one handler's commit would lose the later
messages.

`application_name` is reported too, but changing it would confuse monitoring. With SQLAlchemy on
asyncpg, the setting is trusted only if the session's last flush has written something, which a
failed transaction would refuse.

Two ways to save round trips are not used, because they need private names of asyncpg. Sending the
next BEGIN with COMMIT gains 22%, but makes `now()` early. Sending the inbox insert with BEGIN gains
6%, but puts message ids into the server's log.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import cache
from typing import NamedTuple

from postroom.connections import mssql, mysql
from postroom.connections.await_check import is_sqlalchemy
from postroom.connections.failures.outages import (
    FailedTransaction,
    code_of,
    conflict,
    explain,
    lost_savepoint,
    outage,
)
from postroom.connections.sqlite import CLOSED
from postroom.connections.steps import SavepointSql, savepoint_name
from postroom.connections.transaction import JoinedTransaction
from postroom.errors import NoTransaction
from postroom.store import Writer
from postroom.store.statement import Executor, Statement

_ITERATIONS = "scram_iterations"
_READ_ONLY = "default_transaction_read_only"
_IS_MARKED = Statement(
    "select 1 where current_setting('postroom.marked', true) = 'on'", [{}], "is-marked"
)
_NONCE = "cast(:nonce as bigint)"
"""A number in the built-in INSERT of an inbox row."""
_RELEASE = "release"
"""The name of a marker that releases a savepoint."""
ENDED = (
    "the handler committed or rolled back the transaction, or closed the connection; leave that "
    "to the consumer, which commits the effect together with the inbox row (or it continued after "
    "a failed statement, and PostgreSQL turns the commit into a rollback: use a savepoint; or "
    "it continued after a deadlock, which rolls back everything: let that error propagate)"
)
ENDED_BY_HANDLER = "the handler ended the consumer's transaction"
"""The start of the stored error of `EndedByHandler`."""


class _Setting(NamedTuple):
    name: str
    value: str


class SavepointNeededError(Exception):
    """The handler has rolled back without a savepoint, and must run again with one."""

    def __init__(self) -> None:
        super().__init__("the handler has rolled back; it runs again, in a savepoint")


class EndedByHandler(NoTransaction):
    """A retry could repeat what the handler has committed, so the message becomes a dead letter."""

    def __init__(self, reason: str) -> None:
        """`reason` is what the attempt failed with."""
        super().__init__(
            f"{ENDED_BY_HANDLER} and then failed. It is not retried, because that would repeat "
            "what it has committed: check its writes before a replay, and use a savepoint in "
            f"place of COMMIT and ROLLBACK, or transaction=False. It failed with {reason}"
        )


@dataclass(slots=True)
class CommitGuard:
    """A transaction that has inserted an inbox row."""

    joined: JoinedTransaction
    mark: Statement
    """The statement that inserted it."""
    repeat_insert: Callable[[], Statement]
    """Returns the same INSERT, which affects no rows while the row exists."""
    expected: _Setting | None = None
    """What the server reports during the transaction, if it reports a suitable setting."""
    marker: Statement | None = None
    """Tests for the marker."""
    count_own_rows: Callable[[], Statement] | None = None
    """Returns a statement that counts the rows of `mark`, and not those of another copy.

    After a deadlock, a copy that was waiting takes over the inbox row at once.
    """
    exposed: bool = False
    """The row may be committed without the whole effect: delete it if the transaction fails.

    False once the transaction is known to be intact, because a commit that raises may still have
    succeeded.
    """
    may_have_committed: bool = False
    """A handler without an inbox row has ended the transaction, perhaps with a commit."""
    ended_by_handler: bool = False
    """The handler returned with no transaction open: it has committed everything or nothing."""

    def __enter__(self) -> None:
        """Wrap the call of the handler; `require` follows."""
        self.exposed = True

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Note whether a handler that raised has left the transaction intact."""
        # A cancelled handler may have sent a COMMIT whose reply has not reset the setting yet.
        if kind is not None and not issubclass(kind, asyncio.CancelledError):
            with suppress(Exception):  # the connection may be closed or lost
                self.exposed = not self._has_setting()

    async def require(self) -> None:
        """Raise NoTransaction unless a transaction is open and the inbox row exists."""
        try:
            intact = await self._has_marker()
            gone = not intact and await self._is_gone()
        except NoTransaction as error:
            # With no transaction open, the handler has left no uncommitted writes behind.
            self.exposed = isinstance(error, FailedTransaction)
            self.ended_by_handler = not self.exposed
            raise NoTransaction(ENDED) from error
        self.exposed = intact is False and not gone
        if gone:
            raise NoTransaction(ENDED)

    async def note_failure(self, error: Exception) -> None:
        """Look at the transaction of a handler that has raised, if no inbox row will tell."""

    async def _is_gone(self) -> bool:
        if self.count_own_rows is not None:
            return not await self.joined.run(self.count_own_rows())
        return await self.joined.run(self.repeat_insert()) != 0

    def _has_setting(self) -> bool:
        """Whether the client sees the setting; a pooler may not forward it."""
        expected = self.expected
        if expected is None:
            return False
        connection, client = self.joined.connection, self.joined.client
        return client.reported_setting(connection, expected.name) == expected.value

    async def _flush(self) -> bool:
        """Flush as the marker's query would: within the handler's timeout, not in the commit."""
        try:
            return await self.joined.flush()
        except Exception as error:
            explain(error, _IS_MARKED)
            raise

    async def _has_marker(self) -> bool | None:
        """Return whether this is still the same transaction; None if that cannot be tested."""
        connection = self.joined.connection
        if getattr(connection, "autoflush", True) is False and is_sqlalchemy(connection):
            from postroom.connections.sqlalchemy.sessions import has_commit_listener

            # The handler's timeout does not cover the commit's flush. But a listener may need
            # to see the pending objects.
            if not has_commit_listener(connection):
                connection.autoflush = True
                try:
                    return await self._test_marker()
                finally:
                    connection.autoflush = False
        return await self._test_marker()

    async def _test_marker(self) -> bool | None:
        await self.joined.require()
        if self.expected is not None and await self._flush() and self._has_setting():
            return True
        if self.marker is None or self.marker.name != _RELEASE:
            return None if self.marker is None else await self.joined.run(self.marker) != 0
        if getattr(self.joined.connection, "in_nested_transaction", bool)():
            return None  # it would also release a savepoint that SQLAlchemy still tracks
        try:
            await self.joined.run(self.marker)
        except Exception as error:
            if lost_savepoint(error) or "no such savepoint" in str(error):
                return False
            if "cannot release savepoint" in str(error):  # a cursor of the handler is still open
                return None
            raise
        return True


class _RowlessGuard(CommitGuard):
    """A transaction without an inbox row, in which a handler's commit looks like a rollback."""

    _remove_check: Callable[[], None] | None = None

    @property
    def _refuses_commits(self) -> bool:
        return self._remove_check is not None

    def __enter__(self) -> None:
        if is_sqlalchemy(self.joined.connection):
            from postroom.connections.sqlalchemy.sessions import check_commit

            self._remove_check = check_commit(self.joined.connection, _refuse_commit)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._remove_check is not None:
            self._remove_check()

    async def note_failure(self, error: Exception) -> None:
        may_be_rolled_back = outage(error) or conflict(error) or code_of(error)
        if not (may_be_rolled_back or self._refuses_commits):
            with suppress(Exception):
                await self.require()

    async def require(self) -> None:
        try:
            intact = await self._has_marker()
        except NoTransaction as error:
            by_server = isinstance(error, FailedTransaction) or error.reason == CLOSED
            self.may_have_committed = not (by_server or self._refuses_commits)
            raise NoTransaction(ENDED) from error
        if intact is False:
            self.may_have_committed = not self._refuses_commits
            raise NoTransaction(ENDED)


def _refuse_commit() -> None:
    raise NoTransaction(
        "the handler tried to commit, and was rolled back; leave that to the consumer"
    )


async def check_and_guard(
    joined: JoinedTransaction, check: Statement, store: Writer
) -> CommitGuard | None:
    """Like `mark_and_guard`, for a query that writes no inbox row; None if it counts nothing."""
    guard = await mark_and_guard(joined, check, lambda: check, store)
    return guard and _RowlessGuard(joined, check, guard.repeat_insert, guard.expected, guard.marker)


async def mark_and_guard(
    joined: JoinedTransaction,
    statement: Statement,
    repeat_insert: Callable[[], Statement],
    store: Writer,
) -> CommitGuard | None:
    """Run the INSERT of one inbox row and mark the transaction; None if the row existed."""
    if store.name != "postgresql":
        inserted = await joined.run(statement)
        return (
            await guard_transaction(joined, statement, repeat_insert, store) if inserted else None
        )
    expected = _changed_setting(joined)
    sql = _with_settings(statement.sql, expected)
    if not await joined.run(Statement(sql, statement.rows, statement.name, statement.place)):
        return None
    return CommitGuard(joined, statement, repeat_insert, expected, _IS_MARKED)


async def guard_transaction(
    joined: JoinedTransaction,
    statement: Statement,
    repeat_insert: Callable[[], Statement],
    store: Writer,
) -> CommitGuard:
    """Mark a transaction that has run the statement; PostgreSQL blocks commits instead."""
    guard = CommitGuard(joined, statement, repeat_insert)
    match store.name:
        case "sqlite":
            guard.marker = await _mark_with_savepoint(joined, "postroom_marked")
        case "mysql":
            guard.marker = await _mark_with_savepoint(joined, savepoint_name())
            guard.count_own_rows = lambda: _undone(store.unmark(statement), mysql.SAVEPOINTS)
        case "mssql":
            guard.marker = await _mark_with_id(joined)
            guard.count_own_rows = lambda: _undone(store.unmark(statement), mssql.SAVEPOINTS)
    return guard


async def _mark_with_savepoint(joined: JoinedTransaction, name: str) -> Statement:
    await joined.run(Statement(f"SAVEPOINT {name}", [{}]))
    return Statement(f"RELEASE SAVEPOINT {name}", [{}], _RELEASE)


async def _mark_with_id(joined: JoinedTransaction) -> Statement:
    async def read(executor: Executor) -> int:
        return int((await executor.rows(mssql.TRANSACTION_ID, {}))[0][0])

    async def is_same(executor: Executor) -> int:
        return int(await read(executor) == first)

    first = await joined.run(Statement(mssql.TRANSACTION_ID, [{}], steps=read))
    return Statement(mssql.TRANSACTION_ID, [{}], "is-marked", steps=is_same)


def _undone(statement: Statement, savepoints: SavepointSql) -> Statement:
    """Return a statement that has the count of this one, and no effect."""

    async def steps(executor: Executor) -> int:
        name = savepoint_name()
        await executor.change(savepoints.begin.format(name), {})
        if statement.steps is not None:
            count = await statement.steps(executor)
        else:
            count = await executor.change(statement.sql, statement.rows[0])
        await executor.change(savepoints.undo.format(name), {})
        return count

    return replace(statement, steps=steps)


def _changed_setting(joined: JoinedTransaction) -> _Setting | None:
    """Return a setting that the server reports, with a value other than its current one."""
    connection, client = joined.connection, joined.client
    iterations = client.reported_setting(connection, _ITERATIONS)
    if iterations is not None:
        return _Setting(_ITERATIONS, str(int(iterations) + 1))
    is_writable = client.reported_setting(connection, _READ_ONLY) == "off"
    return _Setting(_READ_ONLY, "on") if is_writable else None


@cache
def _with_settings(sql: str, expected: _Setting | None) -> str:
    # A literal: reading the setting and adding to it would double the server's time for this.
    reported = (
        "" if expected is None else f", set_config('{expected.name}', '{expected.value}', true)"
    )
    settings = f"set_config('postroom.marked', 'on', true){reported}"
    if sql.startswith("select"):
        return f"select {settings} from ({sql}) as checked"  # noqa: S608 - no user input
    if _NONCE in sql:  # without a result row, for which an ORM would build its metadata
        return sql.replace(_NONCE, f"{_NONCE} + num_nulls({settings})")
    return f"{sql} returning {settings}"


_BLOCK_COMMITS = Statement(
    "declare postroom_seal cursor with hold for select cast("
    # Not a constant, which PostgreSQL would evaluate immediately.
    "case when random() < 2 then 'leave the commit to the consumer' end as integer)",
    [{}],
)
_ALLOW_COMMITS = Statement("close postroom_seal", [{}])
_NO_CURSOR = "34000"


@asynccontextmanager
async def commits_blocked(joined: JoinedTransaction) -> AsyncIterator[bool]:
    """Make every commit within the block fail; yield False if the database does not support it.

    Raises NoTransaction at the end of the block if the transaction has ended.
    """
    if joined.client.database(joined.connection) != "postgresql":
        yield False
        return
    await joined.run(_BLOCK_COMMITS)
    yield True
    try:
        await joined.require()
        await joined.run(_ALLOW_COMMITS)
    except Exception as error:
        if _is_gone(error):
            raise NoTransaction(ENDED) from error
        raise


def _is_gone(error: Exception) -> bool:
    """Return whether the guard cursor is gone; the error may instead be a session's flush."""
    return isinstance(error, NoTransaction) or code_of(error) == _NO_CURSOR
