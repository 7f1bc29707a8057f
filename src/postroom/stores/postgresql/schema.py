"""Apply migrations and read the schema version."""

from collections.abc import Sequence

from postroom.errors import StoreError
from postroom.stores.postgresql.names import Names, identifier
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.sql.migrations import check_not_newer
from postroom.stores.sql.queries import Migration

_LOCK = 5795975185870843756
"""The advisory lock for migrations. All schemas share it, which at worst makes one wait."""


async def version_of(tx: Transaction, names: Names) -> int:
    """Return the schema version, or 0 if there are no tables."""
    if not await tx.value("tables", name=names.quoted("schema")):
        return 0
    return int(await tx.value("version") or 0)


async def require_utf8(tx: Transaction, place: str) -> None:
    """Raise StoreError unless the encoding is UTF8: keys and errors may contain any character."""
    encoding = await tx.value("encoding")
    if encoding != "UTF8":
        raise StoreError(
            f"{place}: the database has the encoding {encoding}, which cannot keep every text; "
            "keep the outbox in one made with ENCODING 'UTF8'"
        )


async def migrate(
    tx: Transaction, names: Names, migrations: Sequence[Migration], place: str
) -> list[str]:
    """Apply pending migrations, all in one transaction; return their names.

    Raises SchemaMismatch, and changes nothing, if the schema is newer than these migrations.
    """
    await require_utf8(tx, place)
    await tx.value("migration-lock", number=_LOCK)
    if names.schema is not None and not await tx.value("schema-exists", name=names.schema):
        await tx.script(created(names.schema))
    found = await version_of(tx, names)
    check_not_newer(found, migrations, place)
    applied = []
    for migration in migrations:
        if migration.version > found:
            await tx.script(migration.sql)
            await tx.change("migrated", version=migration.version, name=migration.name)
            applied.append(migration.name)
    return applied


def printed(names: Names, migrations: Sequence[Migration], migrated: str) -> str:
    """Return an SQL script that is equivalent to `migrate`."""
    parts = [] if names.schema is None else [f"{created(names.schema)};\n"]
    for migration in migrations:
        record = (
            migrated.replace(":version", str(migration.version))
            .replace(":name", f"'{migration.name}'")
            .replace(":now", "null")
        )
        parts.append(f"begin;\n\n{migration.sql.strip()}\n\n{record};\ncommit;\n")
    return "\n".join(parts)


def created(schema: str) -> str:
    """Return the statement that creates the schema if it does not exist."""
    return f"create schema if not exists {identifier(schema)}"
