"""Statements that create, upgrade and drop the tables, for another migration tool to run.

They need no client library and take no parameters. Run them without placeholder substitution,
because they may contain `%` and `:`.
"""

from postroom.errors import SettingsError
from postroom.stores.ddl.postgresql import PostgresqlTables
from postroom.stores.ddl.sqlite import SqliteTables
from postroom.stores.ddl.tables import LATEST, Fetch, Step, Tables, table_names

__all__ = ["LATEST", "Fetch", "Step", "Tables", "table_names", "tables_for"]


def tables_for(database: str, *, schema: str | None = None, prefix: str = "postroom_") -> Tables:
    """Return the tables for `"postgresql"` or `"sqlite"`; raises SettingsError for bad names."""
    try:
        if database == "postgresql":
            return PostgresqlTables(schema, prefix)
        if database != "sqlite":
            raise SettingsError(f"Postroom supports PostgreSQL and SQLite, not {database}")
        if schema not in {None, "main"}:
            raise SettingsError(f"schema={schema!r}: SQLite has no schemas; use a prefix instead")
        return SqliteTables(prefix)
    except ValueError as error:
        raise SettingsError(str(error)) from error
