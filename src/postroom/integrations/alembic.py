"""Create and upgrade Postroom's tables in Alembic revisions, and hide them from autogenerate."""

import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext, suppress
from itertools import groupby
from typing import Any

from alembic import context, op
from alembic.runtime.migration import MigrationContext
from sqlalchemy import text

from postroom._internal.logs import get_logger
from postroom.errors import SettingsError
from postroom.stores.ddl import Fetch, Step, Tables, table_names, tables_for
from postroom.stores.postgresql.names import Names, migrations

__all__ = ["drop_tables", "ignore_tables", "upgrade_tables"]

_log = get_logger(__name__)

_SCHEMA = text(
    "select coalesce((select nspname from pg_class join pg_namespace as n on n.oid = relnamespace"
    " where pg_class.oid = to_regclass(quote_ident(:table))), current_schema())"
)
"""The schema in which the search path finds the table, or would create it."""
_CREATED = re.compile(r"^create (sequence|domain|function) postroom_(\w+)", re.MULTILINE)

NameFilter = Callable[[Any, Any, Any], bool]
"""Alembic's `include_name` hook: it gets a name, its type, and the names of its parents."""


def upgrade_tables(
    version: int, *, schema: str | None = None, prefix: str = "postroom_", concurrently: bool = True
) -> None:
    """Create the tables or upgrade them to `version`; call it in a revision's `upgrade`.

    Does nothing if they have this version or a later one. On PostgreSQL, an index on an existing
    table is built concurrently, which commits Alembic's transaction first; `concurrently=False`
    stays in the transaction and blocks writers instead. Raises SettingsError for an unknown
    version.

    Version 2 has the basic tables. Version 3 adds failed attempts, 4 the index of sent
    keys, 5 replay positions, 6 failovers, 7 unique puts and schedules, 8 running work and
    debounces, 9 an index of due rows, and 10 the tables of records. Version 10 raises
    OperationError while older relays or workers are alive.
    """
    migration = _migration("upgrade_tables")
    tables, fetch = _tables(migration, schema, prefix), _fetch(migration)
    if migration.as_sql and not migration.get_current_heads():
        concurrently = False  # the script is for an empty database
    steps = tables.upgrade(version, fetch, concurrently=concurrently)
    if not all(step.transactional for step in steps) and _in_outer_transaction(migration):
        _log.warning(
            "writers wait while Postroom builds an index, because env.py began the transaction: "
            "commit before context.configure() to let it build concurrently"
        )
        steps = tables.upgrade(version, fetch, concurrently=False)
    _run(migration, steps)


def drop_tables(
    *, schema: str | None = None, prefix: str = "postroom_", force: bool = False
) -> None:
    """Drop the tables; call it in the `downgrade` of the revision that created them.

    Raises OperationError if any message is unsent, unhandled or dead, unless `force` is set.
    Without `schema`, it keeps tables that are not in the first schema of the search path.
    """
    migration = _migration("drop_tables")
    tables = _tables(migration, schema, prefix, dropping=True)
    _run(migration, tables.drop(_fetch(migration), force=force))


def ignore_tables(
    include_name: NameFilter | None = None, *, schema: str | None = None, prefix: str = "postroom_"
) -> NameFilter:
    """Return an `include_name` hook that hides Postroom's tables, in `schema` or in all schemas.

    It also hides their functions, sequences, domains and grants from plugins such as alembic_utils.
    Your own `include_name` decides about every other name.
    """
    if include_name is not None and not callable(include_name):
        raise SettingsError(
            "ignore_tables() takes your own include_name function; pass schema and prefix by name"
        )
    try:
        objects = {("table", name) for name in table_names(prefix)}
    except ValueError as error:
        raise SettingsError(str(error)) from error
    for migration in migrations(Names(None, "postroom_")):
        objects.update((kind, prefix + name) for kind, name in _CREATED.findall(migration.sql))

    def include(name: Any, type_: Any, parent_names: Any) -> bool:
        parent = parent_names.get("schema_name")
        if _object(name, type_, parent) in objects and (
            schema is None or schema == (parent or _default_schema())
        ):
            return False
        return include_name is None or include_name(name, type_, parent_names)

    return include


def _object(name: str | None, kind: str, schema: str | None) -> tuple[str, str | None]:
    """Return the kind and plain name of an object; a grant counts as its table."""
    if name is None or kind == "table":
        return kind, name
    # alembic_utils passes `schema.function(arguments)` and
    # `schema.PGGrantTable: schema.table.role.privilege`.
    name = name.removeprefix(f"{schema}.")
    if kind == "grant_table":
        return "table", name.removeprefix(f"PGGrantTable: {schema}.").partition(".")[0]
    return kind, name.partition("(")[0]


def _default_schema() -> str | None:
    try:
        return context.get_context().dialect.default_schema_name
    except NameError, AttributeError:  # `compare_metadata` was called without an env.py
        return "public"


def _migration(function: str) -> MigrationContext:
    with suppress(NameError, AttributeError):
        migration = op.get_context()
        # After a revision has failed, Alembic keeps its context.
        if migration.as_sql or not getattr(migration.connection, "closed", False):
            return migration
    raise SettingsError(
        f"{function}() runs only inside upgrade() or downgrade() of an Alembic revision"
    )


def _tables(
    migration: MigrationContext, schema: str | None, prefix: str, *, dropping: bool = False
) -> Tables:
    if not migration.as_sql and migration.connection is not None:
        # SQLAlchemy applies this map only to statements that it compiles itself.
        translated = migration.connection.get_execution_options().get("schema_translate_map") or {}
        schema = translated.get(schema, schema)
        if schema is None and migration.dialect.name == "postgresql":
            # Functions that are created without a schema would need this search path forever.
            found = migration.connection.execute(_SCHEMA, {"table": f"{prefix}outbox"}).scalar()
            schema = None if found == "public" else found
            if dropping:
                schema = migration.connection.scalar(text("select current_schema()"))
                if schema != found:
                    _log.warning(
                        "Postroom's tables were kept, because other tenants may use them: they are "
                        "not in the current schema; pass schema=%r to drop them",
                        found,
                    )
    return tables_for(migration.dialect.name, schema=schema, prefix=prefix)


def _fetch(migration: MigrationContext) -> Fetch | None:
    """Return the function that runs a statement, or None in offline mode."""
    if migration.as_sql or (connection := migration.connection) is None:
        return None

    def fetch(sql: str) -> Sequence[Sequence[Any]]:
        result = connection.exec_driver_sql(sql, execution_options={"no_parameters": True})
        return result.fetchall() if result.returns_rows else []

    return fetch


def _in_outer_transaction(migration: MigrationContext) -> bool:
    """Return whether Alembic runs in a transaction that it cannot commit."""
    return migration._in_external_transaction  # noqa: SLF001


def _run(migration: MigrationContext, steps: Iterable[Step]) -> None:
    # Not `op.execute`, which would treat `:name` and `%` as placeholders.
    for transactional, group in groupby(steps, lambda step: step.transactional):
        with nullcontext() if transactional else migration.autocommit_block():
            fetch = _fetch(migration)
            for step in group:
                if fetch is None:
                    migration.impl.static_output(f"{step.sql};")
                else:
                    step.run(fetch)
