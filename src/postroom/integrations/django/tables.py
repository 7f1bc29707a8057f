"""Create, drop, empty and read Postroom's tables on Django's connections.

`migrate` keeps the tables that `postroom init` has created. `flush`, which also runs after a
`TransactionTestCase`, empties the tables, although `sqlflush` does not list them. If tenants have
their own schemas but share Postroom's tables, dropping or flushing in a tenant's schema leaves
those tables unchanged; to drop or empty them, run the command in the public schema.
"""

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import partial
from typing import Any

from django.db import connections, transaction
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder

from postroom._internal.logs import get_logger
from postroom.errors import OperationError
from postroom.integrations.django.conf import databases, settings_of
from postroom.message import Entry
from postroom.stores.ddl import LATEST, Tables, table_names, tables_for
from postroom.stores.postgresql.names import Names
from postroom.stores.rows import entry_of_any_client
from postroom.stores.sql.queries import load_queries

_log = get_logger(__name__)
_LABEL = "postroom"
_NOT_FLUSHED = {"schema", "lane", "relay"}
"""These hold no messages, and running relays depend on their rows."""
_SCHEMAS = """
select current_schema(), nspname, exists (
    select from pg_tables where tablename = 'django_migrations' and schemaname <> current_schema()
)
from pg_class join pg_namespace on pg_namespace.oid = relnamespace
where pg_class.oid = to_regclass(%s)"""
"""The current schema, that of a table, and whether Django has also migrated other schemas."""


def tables_of(alias: str) -> Tables:
    """Return the statements for the tables of a database that has an outbox."""
    names = _names(alias)
    return tables_for(connections[alias].vendor, schema=names.schema, prefix=names.prefix)


def upgrade_tables(alias: str, version: int) -> None:
    """Create the tables or upgrade them to this version; skips what is done already."""
    concurrently = not connections[alias].in_atomic_block
    fetch = partial(_run, alias)
    with _altering(alias):
        steps = tables_of(alias).upgrade(version, fetch, concurrently=concurrently)
        while steps and steps[0].transactional:
            steps.pop(0).run(fetch)
    for step in steps:
        step.run(fetch)


def drop_tables(alias: str) -> None:
    """Drop the tables; raises OperationError if that would lose messages."""
    if _own_names(alias) is None:
        return
    with _altering(alias):
        try:
            steps = tables_of(alias).drop(partial(_run, alias))
        except OperationError:
            raise OperationError(
                f"the outbox of the database {alias!r} has messages that are unsent, unhandled or "
                "dead, so its tables were not dropped",
                fix="deliver or discard them first; `python manage.py postroom status` counts them",
            ) from None
        for step in steps:
            _run(alias, step.sql)


def create_missing_tables(*, using: str, plan: object = None, **_: object) -> None:
    """After `migrate`, create the tables where no migration will.

    That is the case if migrations are disabled, as for fast tests, or if they were recorded for
    this database before it had an outbox.
    """
    if plan is None or using not in databases():  # `flush` sends the signal without a plan
        return
    disabled = MigrationLoader.migrations_module(_LABEL)[0] is None
    recorded = MigrationRecorder(connections[using]).applied_migrations()
    if (disabled or any(app == _LABEL for app, _ in recorded)) and not _exists(using, "schema"):
        upgrade_tables(using, LATEST)


def empty_tables(alias: str) -> None:
    """Delete all messages, inbox rows and history, if the database has an outbox."""
    if alias not in databases() or (names := _own_names(alias)) is None:
        return
    with transaction.atomic(using=alias):
        for table in (name.removeprefix(names.prefix) for name in table_names(names.prefix)):
            if table not in _NOT_FLUSHED and _exists(alias, table, names):
                _run(alias, f"delete from {names.quoted(table)}")  # noqa: S608


def outbox_entries(alias: str) -> list[Entry]:
    """Return all rows of the outbox, as the current transaction sees them."""
    settings_of(alias)  # explains a database without an outbox
    names = _names(alias)
    find = load_queries(f"postroom.stores.{connections[alias].vendor}", names.prefix)["find"]
    rows = _run(alias, f"{names.qualified(find)} order by entry.seq")
    return [entry_of_any_client(row) for row in rows]


def delete_entry(alias: str, seq: int) -> None:
    """Delete a row of the outbox in the current transaction."""
    _run(alias, f"delete from {_names(alias).quoted('outbox')} where seq = {seq:d}")  # noqa: S608


def end_debounce(alias: str, seq: int) -> None:
    """End the claim of a debounced call, whose row stays scheduled while a test runs it."""
    debounce, outbox = map(_names(alias).quoted, ("debounce", "outbox"))
    call = f"select id from {outbox} where seq = {seq:d}"  # noqa: S608
    _run(alias, f"delete from {debounce} where message_id in ({call})")  # noqa: S608


def _altering(alias: str) -> AbstractContextManager[object]:
    """Return a transaction for DDL, or none on MySQL, where DDL commits."""
    connection = connections[alias]
    if connection.vendor != "mysql":
        return transaction.atomic(using=alias)
    if connection.in_atomic_block:
        raise transaction.TransactionManagementError(
            "Postroom's tables cannot be migrated inside transaction.atomic() on MySQL, where that "
            "would commit the transaction"
        )
    return nullcontext()


def _names(alias: str) -> Names:
    options = databases()[alias]
    schema = options.get("schema")
    return Names(None if schema is None else str(schema), str(options.get("prefix", "postroom_")))


def _own_names(alias: str) -> Names | None:
    """Return the names with their schema; None in a tenant's schema that shares the tables."""
    names = _names(alias)
    if connections[alias].vendor != "postgresql":
        return names
    if not (rows := _run(alias, _SCHEMAS, [names.quoted("schema")])):
        return names
    current, schema, has_tenants = rows[0]
    if current == schema or (names.schema and (current == "public" or not has_tenants)):
        return replace(names, schema=schema)
    _log.warning(
        "Postroom's tables were left unchanged, because other tenants may use them: they are in "
        "the schema %s, and this command runs in %s",
        schema,
        current,
    )
    return None


def _exists(alias: str, table: str, names: Names | None = None) -> bool:
    query = "select 1 from sqlite_master where name = %s"
    if connections[alias].vendor == "postgresql":
        query = "select 1 from pg_class where oid = to_regclass(%s)"
    elif connections[alias].vendor == "mysql":
        query = (
            "select 1 from information_schema.tables "
            "where table_schema = database() and table_name = %s"
        )
    return bool(_run(alias, query, [(names or _names(alias)).quoted(table)]))


def _run(alias: str, sql: str, values: Sequence[str] | None = None) -> Sequence[Sequence[Any]]:
    with connections[alias].cursor() as cursor:
        cursor.execute(sql, values)
        return cursor.fetchall() if cursor.description else []
