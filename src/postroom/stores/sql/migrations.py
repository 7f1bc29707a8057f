"""Check the schema version, and apply migrations while producers keep running.

A process needs exactly the migrations of its release. Earlier releases recorded some versions as
negative numbers. On PostgreSQL, `ALTER TABLE` waits only briefly for its lock, because all other
statements queue behind it.
"""

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from postroom.errors import SchemaMismatch
from postroom.stores.sql.dialect import Dialect, Transaction
from postroom.stores.sql.queries import LATEST, Migration

if TYPE_CHECKING:
    from postroom.stores.upgrade import PlainSql

ALEMBIC_GUIDE = "docs/guides/alembic.md"

_BY_HAND = "-- On a table in use, run CREATE INDEX CONCURRENTLY before the transaction instead.\n"


async def schema_version(tx: Transaction) -> int:
    """Return the version of the last applied migration, or 0 if there are no tables."""
    rows = await tx.rows("versions") if await tx.value("tables") else ()
    return max((abs(version) for (version,) in rows), default=0)


async def check(tx: Transaction, migrations: Sequence[Migration], location: str) -> None:
    """Raise SchemaMismatch, naming the fix, unless this release can use the tables."""
    missing = await pending(tx, migrations, location)
    if len(missing) == len(migrations):
        raise SchemaMismatch(f"{location} has no Postroom tables yet: {await _fix(tx)}")
    if missing and missing[0].converts:
        raise SchemaMismatch(
            f"{location} has the new tables, but its older records are not converted yet: run "
            "`postroom init`, which then changes only rows"
        )
    if missing:
        raise SchemaMismatch(
            f"the tables in {location} have version {missing[0].version - 1}, this Postroom needs "
            f"{migrations[-1].version}: follow docs/upgrading.md, and {await _fix(tx)}"
        )


async def uses_alembic(tx: Transaction) -> bool:
    """Return whether the database has Alembic's version table."""
    return bool(await tx.value("alembic"))


async def _fix(tx: Transaction) -> str:
    if await uses_alembic(tx):
        return (
            "run `postroom init`, or, since this database uses Alembic, `alembic upgrade head` "
            f"with a revision that calls upgrade_tables(version={LATEST}); see {ALEMBIC_GUIDE}"
        )
    return "run `postroom init`"


async def pending(
    tx: Transaction, migrations: Sequence[Migration], location: str
) -> list[Migration]:
    """Return the migrations to apply; raise SchemaMismatch if the schema is incompatible."""
    applied, known = await schema_version(tx), migrations[-1].version
    if applied > known:
        raise SchemaMismatch(
            f"the tables in {location} have version {applied}, newer than this Postroom, which "
            f"knows {known}: upgrade Postroom"
        )
    return [migration for migration in migrations if migration.version > applied]


async def migrate(dialect: Dialect, migrations: Sequence[Migration], driver: str) -> list[str]:
    """Apply pending migrations; return the names of those that this call applied.

    An empty database gets all of them in one transaction. Otherwise each has its own, so that
    locks are held briefly. Takes no lock if nothing is pending. Raises OperationError while older
    relays or workers are alive.
    """
    find = partial(pending, migrations=migrations, location=dialect.location)

    async def apply(tx: Transaction, first: Migration) -> list[str]:
        # Another process may have applied it before this one got the lock.
        remaining = await find(tx)
        if first not in remaining:
            return []
        empty = first == migrations[0]
        batch = remaining if empty else [first]
        if empty and "drop-leftovers" in tx.sql:
            await tx.script(tx.sql["drop-leftovers"])
        if not empty and (first.stops_older_processes or first.converts):
            await _upgrade(tx, first, driver)
        for migration in batch:
            if empty or migration.index is None:
                await tx.script(migration.blocking_sql)
            if not migration.converts:
                await tx.change("migrated", version=migration.version, name=migration.name)
        return [migration.name for migration in batch]

    applied = []
    while remaining := await dialect.read(find, checked=False):
        if remaining[0].index is not None:
            await dialect.build_index(remaining[0])
        applied += await dialect.alter(partial(apply, first=remaining[0]))
    return applied


async def older_processes(
    tx: Transaction, migrations: Sequence[Migration], location: str, driver: str
) -> list[str] | None:
    """Return the live relays and workers; None unless a pending migration shuts them out."""
    from postroom.stores import upgrade  # noqa: PLC0415 - not for a put

    missing = await pending(tx, migrations, location)
    if len(missing) == len(migrations) or not any(one.stops_older_processes for one in missing):
        return None
    return await upgrade.alive(_plain_sql(tx, driver))


async def _upgrade(tx: Transaction, migration: Migration, driver: str) -> None:
    from postroom.stores import upgrade  # noqa: PLC0415 - not for a put

    if migration.converts:
        await upgrade.convert(_plain_sql(tx, driver), migration)
    else:
        await upgrade.require_stopped(_plain_sql(tx, driver))


def _plain_sql(tx: Transaction, driver: str) -> PlainSql:
    from postroom.stores.upgrade import PlainSql  # noqa: PLC0415 - not for a put

    before_name = tx.sql["schema-table"].removesuffix("schema")
    return PlainSql(driver, before_name.__add__, lambda sql: tx.fetch(sql, {}))


def script(migrations: Sequence[Migration], migrated: str, *, begin: str, now: str) -> str:
    """Return the SQL that `migrate` runs on an empty database; `now` is an SQL expression."""
    parts = []
    for migration in migrations:
        sql = migration.blocking_sql
        note = "" if sql == migration.sql else _BY_HAND
        insert = "" if migration.converts else f"\n{record(migration, migrated, now=now)};\n"
        parts.append(f"{note}{begin};\n\n{sql.strip()}\n{insert}commit;\n")
    return "\n".join(parts)


def record(migration: Migration, migrated: str, *, now: str) -> str:
    """Return the query `migrated` with the migration's values in place of its parameters."""
    values = {"version": str(migration.version), "name": f"'{migration.name}'", "now": now}
    # Only the row: a schema name, which comes earlier, may look like a parameter.
    insert, _, row = migrated.rpartition(" values ")
    for name, value in values.items():
        row = row.replace(f":{name}", value)
    return f"{insert} values {row}"
