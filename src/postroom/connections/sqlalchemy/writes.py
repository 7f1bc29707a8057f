"""Ask the driver and the server whether a SQLAlchemy connection has uncommitted writes."""

import threading
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

from sqlalchemy import Connection, RollbackToSavepointClause, event

from postroom.connections.sqlalchemy import server_writes
from postroom.message.chain import type_of_cause

WRITES = "executed writes"
_MYSQL = ("mysql", "mariadb")


class Writes:
    """What is known about one transaction; it holds no reference to its connection."""

    def __init__(
        self, connection: Connection, note_use: Callable[[], bool], *, is_implicit: bool
    ) -> None:
        """`note_use` is called before each statement, and returns whether a flush has sent it.

        A transaction from `begin()` is rarely left open, so only an implicit one costs a query.
        """
        self.message_type = type_of_cause()
        """That of the handler that began the transaction."""
        self.has_tried = False
        """A write has run, so it may hold locks even if it has changed nothing."""
        self.before_rollback: Callable[[Connection], None] | None = None
        self._note_use = note_use
        self._reported = server_writes.Reported()
        self._savepoints: list[tuple[bool, bool]] = []
        self._lock = threading.RLock()
        self._is_executing = self._is_flush = self._is_clean = self._has_raw_sql = False
        self._rows_follow_command = False
        self._sqlite_changes = 0
        self._mysql_counters: dict[str, int] = {}
        with suppress(Exception):  # `find` then relies on row counts
            if connection.dialect.name == "sqlite":
                self._sqlite_changes = _driver(connection).total_changes
            elif connection.dialect.name in _MYSQL and is_implicit:
                with closing(connection.connection.cursor()) as cursor:
                    self._mysql_counters = server_writes.mysql_counters(cursor)
        event.listen(connection, "before_cursor_execute", self._before_statement, named=True)
        event.listen(connection, "after_cursor_execute", self._after_statement, named=True)
        event.listen(connection, "savepoint", self._on_savepoint)
        event.listen(connection, "release_savepoint", self._on_release)
        event.listen(connection, "rollback_savepoint", self._on_savepoint_rollback)
        event.listen(connection, "rollback", self._on_rollback)

    def find(self, connection: Connection) -> set[str] | None:
        """Name what a rollback would lose; None if it may lose something, but nothing shows it."""
        with self._lock:
            if self._is_clean:
                return set()
            # It may be lost, in use by a pool's thread, or in a failed transaction.
            with suppress(Exception):
                self._count_sqlite_changes(connection)
                if not self._is_executing:
                    changes = self._ask(connection)
                    self._is_clean = changes == set() and not self.has_tried
                    return changes
            return self._from_row_counts()

    def _ask(self, connection: Connection) -> set[str] | None:
        if (has_written := getattr(connection, "has_written", None)) is not None:
            return {WRITES} if has_written else set()  # the server would show the handler's too
        # The driver's cursor hides these queries from the application's listeners.
        with closing(connection.connection.cursor()) as cursor:
            if connection.dialect.name == "postgresql":
                return server_writes.on_postgresql(cursor, self._reported)
            if connection.dialect.name == "sqlite":
                is_open = _driver(connection).in_transaction
                has_written = is_open and server_writes.on_sqlite(cursor, self._reported)
            elif self._mysql_counters:
                has_written = server_writes.on_mysql(cursor, self._reported, self._mysql_counters)
            else:
                return self._from_row_counts()
        if has_written is None:
            return None
        return {WRITES} if has_written else set()

    def _from_row_counts(self) -> set[str] | None:
        if self._reported.rows:
            return {WRITES}
        return None if self.has_tried or self._has_raw_sql else set()

    def _before_statement(self, *, context: Any, **_: object) -> None:
        clause = getattr(context, "invoked_statement", None)
        with self._lock:
            self._reported.empty_statement |= self._is_executing
            self._is_executing, self._is_clean = True, False
            if not isinstance(clause, RollbackToSavepointClause):  # Postroom's cleanup sends it too
                self._is_flush = self._note_use()

    def _after_statement(self, *, conn: Connection, cursor: Any, context: Any, **_: object) -> None:
        self._is_executing = False
        if context is None:  # a column's default
            return
        reported = self._reported
        is_sqlite = conn.dialect.name == "sqlite"
        is_raw = context.is_text or context.isddl
        is_command = is_raw and cursor.description is None
        tag = _command_tag(conn, cursor, context.statement) if is_raw else ""
        is_write = context.is_crud or tag in ("INSERT", "UPDATE", "DELETE", "MERGE")
        # Other drivers also count the rows of a query.
        is_write |= (is_command or is_sqlite) and cursor.rowcount >= 0
        self.has_tried |= is_write
        self._has_raw_sql |= is_raw
        reported.empty_statement |= cursor.rowcount == 0
        reported.notification |= tag == "NOTIFY"
        if is_command and cursor.rowcount <= 0 and not (is_sqlite and is_write):
            reported.command = True
            # ROLLBACK TO needs an earlier SAVEPOINT; on MySQL, DDL commits too.
            may_undo = self._rows_follow_command and tag in ("", "ROLLBACK")
            reported.rows_in_doubt |= may_undo or conn.dialect.name in _MYSQL
        if is_sqlite:
            self._count_sqlite_changes(conn)
        elif is_write and (cursor.rowcount > 0 or (self._is_flush and context.isinsert)):
            self._note_rows()

    def _note_rows(self) -> None:
        if not self._reported.rows:
            self._rows_follow_command = self._reported.command
        self._reported.rows, self._reported.rows_in_doubt = True, False

    def _count_sqlite_changes(self, connection: Connection) -> None:
        if connection.dialect.name != "sqlite" or connection.invalidated:
            return
        driver = _driver(connection)
        total = getattr(driver, "total_changes", 0)
        if total != self._sqlite_changes:
            self._note_rows()
        self._sqlite_changes = total
        # By default, sqlite3 begins no transaction for a savepoint or for `WITH ... INSERT`.
        self._reported.rows &= getattr(driver, "in_transaction", True)

    def _on_savepoint(self, connection: Connection, *_: object) -> None:
        self._count_sqlite_changes(connection)
        self._savepoints.append((self._reported.rows, self._reported.notification))

    def _on_release(self, *_: object) -> None:
        del self._savepoints[-1:]

    def _on_savepoint_rollback(self, connection: Connection, *_: object) -> None:
        self._on_rollback(connection)
        self._count_sqlite_changes(connection)
        self._reported.rollback = True
        if self._savepoints:
            self._reported.rows, self._reported.notification = self._savepoints.pop()

    def _on_rollback(self, connection: Connection) -> None:
        if self.before_rollback is not None:
            self.before_rollback(connection)


def _command_tag(connection: Connection, cursor: Any, statement: str) -> str:
    """Return the command that PostgreSQL's reply names; SQLAlchemy's async cursors hide it."""
    status = getattr(getattr(cursor, "_cursor", cursor), "statusmessage", None)
    prepared = getattr(connection.connection, "_prepared_statement_cache", None)  # asyncpg's
    if prepared and statement in prepared:
        status = prepared[statement][0].get_statusmsg()
    return (status or "").partition(" ")[0]


def _driver(connection: Connection) -> Any:
    return connection.connection.driver_connection
