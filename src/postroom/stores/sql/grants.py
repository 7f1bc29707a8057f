"""Find the privileges that an account which runs relays and workers lacks."""

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping

from postroom.stores.sql.queries import Migration

type Needs = Mapping[str, Iterable[str]]
"""The privileges by table."""

_PRIVILEGES = ("select", "insert", "update", "delete")
_TABLE = re.compile(r"^create table (?:if not exists )?(\w+)", re.MULTILINE)
_WRITE = re.compile(r"(?<!for )\b(insert|update|delete)\b")


def tables_of(migrations: Iterable[Migration]) -> list[str]:
    """Return the names of the tables that the migrations create."""
    return [name for migration in migrations for name in _TABLE.findall(migration.sql)]


def used_by(queries: Mapping[str, str], tables: Iterable[str]) -> Needs:
    """Return what the queries need, apart from a migration; each writes to one table."""
    used = {table: {"select"} for table in tables}
    any_table = re.compile(rf"\b(?:{'|'.join(used)})\b")
    for name, sql in queries.items():
        write = _WRITE.search(sql)
        if write and name != "migrated" and (table := any_table.search(sql, write.end())):
            used[table[0]].update(_WRITE.findall(sql))
    return {table: sorted(used[table], key=_PRIVILEGES.index) for table in used}


async def missing(
    needs: Needs, relays: str, account: str, may: Callable[[str, str], Awaitable[bool]]
) -> list[str]:
    """Return the GRANT statements; none for an account that may not insert into `relays`."""
    if not await may("insert", relays):
        return []
    statements = []
    for table, privileges in needs.items():
        if denied := [privilege for privilege in privileges if not await may(privilege, table)]:
            statements.append(f"grant {', '.join(denied)} on {table} to {account};")
    return statements
