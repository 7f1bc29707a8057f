"""The SQL that takes out what the migration of records has added, so that 0.8 can run again."""

import re

from postroom.stores.sql.queries import Migration

# These read our own migration only, and rely on its layout.
_NAME = r'((?:"(?:[^"]|"")*"\.)?\w+)'
_CREATED = re.compile(
    rf"^create (function|trigger|index|table) (?:if not exists )?{_NAME}", re.MULTILINE
)
_ALTERED = re.compile(rf"alter table {_NAME}([^;]+)")
_ADDED = re.compile(r"add column (\w+)")


def script(migration: Migration, schema_table: str, driver: str) -> str:
    """Return statements that each commit; until the last one, 0.8 still refuses the tables."""
    sql = re.sub(r"(?m)^ *--.*", "", migration.sql)
    # PostgreSQL drops an index with its column. The function depends on the tables.
    kinds = ("function", "table") if driver == "postgresql" else ("trigger", "index", "table")
    created = _CREATED.findall(sql)
    statements = [
        f"drop {kind} if exists {name}" for kind in kinds for its, name in created if its == kind
    ]
    statements += [
        f"alter table {table} drop column {column}"
        for table, changes in _ALTERED.findall(sql)
        for column in _ADDED.findall(changes)
    ]
    statements.append(f"delete from {schema_table} where version >= {migration.version}")
    return "".join(f"{statement};\n" for statement in statements)
