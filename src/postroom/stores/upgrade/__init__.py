"""Convert the records that releases up to 0.8 kept in other tables and in texts.

Only this package knows those forms, so its texts and prefixes must never change.
"""

import json
from contextlib import suppress

from postroom.errors import OperationError
from postroom.stores.sql.queries import Migration
from postroom.stores.upgrade import consumers, gaps, limits, pauses, prunes, waits
from postroom.stores.upgrade.plain_sql import PlainSql

__all__ = ["PlainSql", "alive", "convert", "require_stopped"]

_SUBJECTS = (consumers, pauses, prunes, limits, waits, gaps)
"""Each has `convert`, which can be repeated, and `delete_old_rows`."""
_NAMED = 5


async def alive(database: PlainSql) -> list[str]:
    """Return the names of the older relays and workers that are alive."""
    now = await database.now()
    relays = await database.select("relay", "name, seen_at, lease")
    names = {name for name, seen_at, lease in relays if abs(now - seen_at) <= lease}
    has_workers = any("_workers" in name for (name,) in await database.select("schema", "name"))
    workers = await database.select("worker", "name, seen_at, report") if has_workers else []
    for name, seen_at, text in workers:
        with suppress(ValueError, TypeError, KeyError):  # another program's row
            report = json.loads(text)
            is_recent = abs(now - seen_at) <= report["valid_seconds"] * 1_000_000
            if is_recent and report["state"] != "stopped":
                names.add(name)
    return sorted(names)


async def require_stopped(database: PlainSql) -> None:
    """Raise OperationError while an older relay or worker is alive."""
    if found := await alive(database):
        names = ", ".join(found[:_NAMED]) + (", ..." if len(found) > _NAMED else "")
        raise OperationError(
            f"the tables were not upgraded, because older relays or workers are alive: {names}",
            fix="stop them, also those inside web processes, and try again; one that was killed "
            "counts as alive until its lease ends. See docs/upgrading.md",
        )


async def convert(database: PlainSql, migration: Migration) -> None:
    """Fill the new tables and columns, and record the migration, unless it is recorded.

    It needs no transaction: the old rows stay until the migration is recorded, and nothing else
    writes the new tables before then.
    """
    if await database.select("schema", "version", f"version = {migration.version}"):
        return
    for subject in _SUBJECTS:
        await subject.convert(database)
    now = await database.now()
    await database.insert(
        "schema", [{"version": migration.version, "name": migration.name, "applied_at": now}]
    )
    for subject in _SUBJECTS:
        await subject.delete_old_rows(database)
