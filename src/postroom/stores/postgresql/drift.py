"""Find schema drift in PostgreSQL's catalog, which every role may read.

Added columns, added or renamed indexes, and `not null` are ignored.

Unlogged tables and a `postroom_place` sequence that could reorder a key are reported. Defaults,
check constraints, function bodies, triggers, row-level security and grants are not compared.
"""

from postroom.diagnostics import Problem
from postroom.stores.postgresql.names import Names, identifier, migrations
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.sql.drift import RESTORE, Column, Table, differences, expected_tables

_SEQUENCES = ("place", "asleep")
_FUNCTIONS = {
    "wake": "(regclass, regclass)",
    "seen": "(text, bytea, boolean)",
    "behind": "(text, text)",
}


async def find_drift(tx: Transaction, names: Names, version: int) -> list[Problem]:
    """Return how the database differs from what the migrations up to this version create."""
    expected = expected_tables(*migrations(Names(None, names.prefix))[:version])
    qualified = [names.qualified(name) for name in expected]
    found = dict(zip(expected, await _tables(tx, qualified), strict=True))
    problems = list(differences(expected, found, names.qualified))
    problems += [
        Problem(
            problem=f"the table {name} is unlogged, so a crash or failover empties it",
            fix=f"run: alter table {name} set logged",
        )
        for (name,) in await tx.rows("catalog-unlogged", names=qualified)
    ]
    problems += [
        Problem(problem=f"the sequence {name} is missing", fix=RESTORE)
        for name in map(names.quoted, _SEQUENCES)
        if not await tx.value("catalog-relation", name=name)
    ]
    problems += [
        Problem(problem=f"the function {names.quoted(name)} is missing", fix=RESTORE)
        for name, arguments in _FUNCTIONS.items()
        if not await tx.value("catalog-function", name=names.quoted(name) + arguments)
    ]
    if names.schema is not None and names.schema != "public":
        functions = (names.quoted(name) + _FUNCTIONS[name] for name in ("seen", "behind"))
        problems += [
            Problem(
                problem=f"the function {name} was created without a schema, so consumers fail or "
                "read other tables unless their search_path starts with this schema",
                fix=f"run: alter function {name} set search_path = {identifier(names.schema)}",
            )
            for name in functions
            if await tx.value("catalog-needs-path", name=name, prefix=names.prefix)
        ]
    return [*problems, *await order_problems(tx, names)]


async def order_problems(tx: Transaction, names: Names) -> list[Problem]:
    """Return a problem if the outbox's sequence caches, cycles or descends."""
    sequence = names.quoted("place")
    if not await tx.value("catalog-unordered", name=sequence):
        return []
    problem = Problem(
        problem=f"the sequence {sequence} does not return ascending values, "
        "so messages can be sent out of order",
        fix=f"run: alter sequence {sequence} increment 1 cache 1 no cycle",
    )
    return [problem]


async def _tables(tx: Transaction, names: list[str]) -> list[Table]:
    tables = {name: Table() for name in names}
    for name, column, kind, has_default in await tx.rows("catalog-columns", names=names):
        tables[name].columns[column] = Column(kind, has_default)
    for name, index, sql, is_key, columns in await tx.rows("catalog-indexes", names=names):
        if is_key:
            tables[name].keys.append(columns)
        else:
            tables[name].indexes[index] = sql
    return list(tables.values())
