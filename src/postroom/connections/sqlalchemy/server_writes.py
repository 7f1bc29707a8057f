"""Ask the database whether an open transaction has written; None means that it cannot tell.

No SQL is parsed. A write that is shown fails the attempt; one that is only possible is rolled back
with a warning. Writes that were rolled back to a savepoint do not count.

- PostgreSQL shows changed rows, also those of a function, a procedure or `COPY`, and DDL and
  `NOTIFY`. It may not show DDL in a transaction that also creates a temporary table.
- MySQL and MariaDB show changed rows, also those of a procedure. They may not show a write without
  a row count, such as an insert in a procedure that ends with a query, or a write before a raw
  `ROLLBACK TO`. They count matched rows, so an update to the same values is a write, as is one to a
  MyISAM table. The check adds a query to each transaction that does not start with `begin()`.
- SQLite shows changed rows and DDL. It may not show a write between two raw commands, such as
  `SAVEPOINT` and `RELEASE`, or DDL in an in-memory database.
- On other databases, only a flush or a row count above zero shows a write.

Suppose that a session on PostgreSQL runs `SELECT ... FOR UPDATE`, and then deletes rows with
`SELECT empty_cart(42)`. The driver reports no row count. The transaction has an id, which usually
proves a write, but a row lock, a sequence or a statement that matched no rows explains an id too.
The search for the transaction's own rows cannot see deleted ones, and reads only 50,000 rows of a
table. So the result is unknown.

With asyncpg's statement cache off, as behind a pooler, raw SQL with `RETURNING` reports no row
count, and an uncommitted `NOTIFY` is not noticed.
"""

import sqlite3
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any

_SCANNED_ROWS = 50_000
_LOCKED_RELATIONS = """
select relation::regclass::text, relkind::text, relpersistence = 't', mode,
    pg_stat_get_xact_tuples_inserted(relation) + pg_stat_get_xact_tuples_updated(relation) > 0
        or relkind = 'f' or not current_setting('track_counts')::bool,
    pg_stat_get_xact_tuples_deleted(relation) > 0
from pg_locks join pg_class on pg_class.oid = relation
where pid = pg_backend_pid() and mode <> 'AccessShareLock' and relkind in ('r', 'f', 'm', 'S')
    and relnamespace <> 'pg_catalog'::regnamespace
"""
"""Its counts also include failed writes, and recent transactions of the same connection."""
_IS_OWN_ROW = """
case when age(xmin) between -1000000 and 0
then txid_status(txid_current() - age(xmin)) = 'in progress' end
"""
_CHANGED_CATALOGS = """
select oid::regclass::text from pg_class
where oid < 16384 and relkind = 'r' and relname !~ '^pg_statistic'
    and pg_stat_get_xact_tuples_inserted(oid) + pg_stat_get_xact_tuples_updated(oid) > 0
    and has_table_privilege(oid, 'select')
"""
_TEMPORARY_AND_DROPPED = """
select bool_or(relpersistence = 't' and mode !~ '^(AccessShare|Row)'
        or objid = pg_my_temp_schema() and classid = 'pg_namespace'::regclass),
    bool_or(mode = 'AccessExclusiveLock' and pg_class.oid is null)
from pg_locks left join pg_class on pg_class.oid = relation
where pid = pg_backend_pid() and locktype in ('relation', 'object')
"""
_MYSQL_WRITES = (
    *("Com_insert", "Com_insert_select", "Com_replace", "Com_replace_select", "Com_load"),
    *("Com_update", "Com_update_multi", "Com_delete", "Com_delete_multi"),
)
_MYSQL_ROWS = ("Handler_write", "Handler_update", "Handler_delete")
"""They also count failed writes, and the internal tables of a query."""
_MYSQL_ENDS = (
    "Com_commit",
    "Com_rollback",
    "Com_create",
    "Com_alter",
    "Com_drop",
    "Com_rename",
    "Com_truncate",
)


@dataclass(slots=True)
class Reported:
    """What the driver has reported about the statements of a transaction."""

    rows: bool = False
    """Rows were changed, and SQLAlchemy has not rolled them back to a savepoint."""
    notification: bool = False
    empty_statement: bool = False
    """A statement has failed, or had a row count of zero."""
    rollback: bool = False
    """SQLAlchemy has rolled back to a savepoint."""
    command: bool = False
    """Raw SQL has neither returned nor changed rows, as with DDL, SET or ROLLBACK TO."""
    rows_in_doubt: bool = False
    """Such a command may have rolled back or committed the changed rows."""


def on_postgresql(cursor: Any, reported: Reported) -> set[str] | None:
    """Name the writes. A row lock assigns a transaction id too, and a foreign table does not."""
    if reported.notification:
        return {"a notification"}
    if not reported.rows and _rows(cursor, "select txid_current_if_assigned()")[0][0] is None:
        return set()
    cursor.execute("savepoint postroom_writes")  # a failed query must leave the transaction usable
    try:
        tables = _written_tables(cursor, reported)
        if tables:
            return tables
        has_ddl = _has_changed_schema(cursor)
        if has_ddl is None:
            return None
        return {"schema changes"} if has_ddl else tables
    finally:
        cursor.execute("rollback to savepoint postroom_writes")
        cursor.execute("release savepoint postroom_writes")


def _written_tables(cursor: Any, reported: Reported) -> set[str] | None:
    candidates: dict[str, bool] = {}
    # Without another reason for the transaction id, a write has assigned it.
    has_other_reason = reported.empty_statement or reported.rollback
    has_rows = reported.rows and not reported.rows_in_doubt
    for name, kind, is_temporary, mode, has_stored, has_deleted in _rows(cursor, _LOCKED_RELATIONS):
        has_rows &= not is_temporary
        if is_temporary or kind == "S" or mode != "RowExclusiveLock":
            has_other_reason = True
        elif has_stored or has_deleted:
            candidates[name] = has_deleted
    if has_rows:
        return {f"writes to {name}" for name in candidates}
    is_certain = not (reported.rows and candidates)
    for name, has_deleted in candidates.items():
        has_own_row = _has_own_row(cursor, name)
        may_be_unseen = has_deleted or has_own_row is None
        if has_own_row or (may_be_unseen and not has_other_reason):
            return {f"writes to {name}"}
        is_certain &= not may_be_unseen
    return set() if is_certain else None


def _has_changed_schema(cursor: Any) -> bool | None:
    has_temporary_table, has_dropped = _rows(cursor, _TEMPORARY_AND_DROPPED)[0]
    if has_temporary_table:  # it is in the catalogs too, but needs no commit
        return None
    catalogs = _rows(cursor, _CHANGED_CATALOGS)
    answers = {_has_own_row(cursor, name) for (name,) in catalogs}
    if has_dropped or True in answers:
        return True
    return None if None in answers else False


def _has_own_row(cursor: Any, table: str) -> bool | None:
    """Look for a row that this transaction has inserted or updated; the server quotes `table`."""
    scanned = f"select xmin from only {table} limit {_SCANNED_ROWS}"  # noqa: S608
    query = f"select bool_or({_IS_OWN_ROW}), count(*) from ({scanned}) scanned"  # noqa: S608
    has_own_row, count = _rows(cursor, query)[0]
    return bool(has_own_row) if has_own_row or count < _SCANNED_ROWS else None


def mysql_counters(cursor: Any) -> dict[str, int]:
    """Return the connection's counts of statements and rows; this begins no transaction."""
    query = (
        "show session status where left(variable_name, 4) in ('Com_', 'Hand', 'Crea') "
        "and value <> '0'"
    )
    return {name: int(value) for name, value in _rows(cursor, query)}


def on_mysql(cursor: Any, reported: Reported, at_begin: dict[str, int]) -> bool | None:
    """Return whether it has written."""
    grown = {name for name, value in mysql_counters(cursor).items() if value != at_begin.get(name)}
    if grown.isdisjoint(_MYSQL_WRITES) or grown.isdisjoint(_MYSQL_ROWS):
        return False
    has_ended = any(name.startswith(_MYSQL_ENDS) for name in grown)
    if reported.rows and not (has_ended and reported.rows_in_doubt):
        return True
    is_exact = not (has_ended or reported.empty_statement or "Created_tmp_tables" in grown)
    # A procedure hides that an insert was ignored as a duplicate.
    has_inserted = "Handler_write" in grown and "Com_call_procedure" not in grown
    if is_exact and (has_inserted or grown & {"Handler_update", "Handler_delete"}):
        return True
    return None


def on_sqlite(cursor: Any, reported: Reported) -> bool | None:
    """Return whether it has written."""
    if reported.rows and not reported.rows_in_doubt:
        return True
    try:
        cursor.execute("savepoint postroom_writes")
    except sqlite3.OperationalError as error:
        # A write is unfinished, and not yet counted, until the rows of its RETURNING are read.
        return True if error.sqlite_errorcode == sqlite3.SQLITE_BUSY else None
    cursor.execute("release postroom_writes")
    if not reported.command:
        return False
    # Reading the version at the beginning would make a later write fail instead of wait.
    own_version = _rows(cursor, "pragma schema_version")[0][0]
    if path := _rows(cursor, "pragma database_list")[0][2]:
        with suppress(sqlite3.Error), closing(sqlite3.connect(path, timeout=0)) as committed:
            if own_version > _rows(committed.cursor(), "pragma schema_version")[0][0]:
                return True
            return None if reported.rows else False
    return None


def _rows(cursor: Any, query: str) -> Any:
    cursor.execute(query)
    return cursor.fetchall()
