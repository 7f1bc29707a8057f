"""Statements that create, upgrade and drop the tables, for another migration tool to run.

They need no client library and take no parameters. Run them without placeholder substitution,
because they may contain `%` and `:`.
"""

from postroom.errors import SettingsError
from postroom.stores.ddl.mysql import MysqlTables
from postroom.stores.ddl.postgresql import PostgresqlTables
from postroom.stores.ddl.sqlite import SqliteTables
from postroom.stores.ddl.tables import Fetch, Step, Tables, table_names
from postroom.stores.sql.queries import LATEST

__all__ = ["LATEST", "Fetch", "Step", "Tables", "table_names", "tables_for"]


def tables_for(database: str, *, schema: str | None = None, prefix: str = "postroom_") -> Tables:
    """Return the tables for a SQLAlchemy dialect's name; raises SettingsError for bad names."""
    try:
        if database == "postgresql":
            return PostgresqlTables(schema, prefix)
        if database in {"mysql", "mariadb"}:
            if schema is not None:
                raise SettingsError(
                    f"schema={schema!r}: on MySQL the tables are in the connection's default "
                    "database; connect to that database, or use a prefix instead"
                )
            return MysqlTables(prefix)
        if database != "sqlite":
            raise SettingsError(
                "Postroom's tables can be migrated this way on PostgreSQL, SQLite, MySQL and "
                f"MariaDB, not {database}; where Postroom has a store for it, run `postroom init`"
            )
        if schema not in {None, "main"}:
            raise SettingsError(f"schema={schema!r}: SQLite has no schemas; use a prefix instead")
        return SqliteTables(prefix)
    except ValueError as error:
        raise SettingsError(str(error)) from error
