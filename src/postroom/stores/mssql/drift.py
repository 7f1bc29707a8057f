"""Compare the tables with those that the migrations create."""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from postroom.diagnostics import Problem
from postroom.stores.polling.transaction import Transaction
from postroom.stores.sql.drift import RESTORE
from postroom.stores.sql.queries import Migration

# These read our own migrations only, and rely on their layout.
_TABLE = re.compile(r"^create table (\w+) \((.*?)^\)", re.MULTILINE | re.DOTALL)
_COLUMN = re.compile(r"^    (?!constraint |check )\[?(\w+)]? (\S+)", re.MULTILINE)
_PRIMARY_KEY = re.compile(r"constraint (\w+) primary key \(.*\)")
_INDEX = re.compile(r"^create (unique )?index (\w+) on (\w+) [^;]+", re.MULTILINE)


async def find_drift(tx: Transaction, migrations: Iterable[Migration]) -> list[Problem]:
    """Return what is missing or changed. Additions are allowed, and indexes compare by name."""
    sql = "\n".join(one.sql for one in migrations)
    problems: list[Problem] = []
    for table, body in _TABLE.findall(sql):
        if columns := await tx.rows("catalog-columns", name=table):
            indexes = dict(await tx.rows("catalog-indexes", name=table))
            added = re.findall(rf"^alter table {table} add (.*)", sql, re.MULTILINE)
            problems += _columns(table, "\n    ".join([body, *added]), columns)
            problems += [
                Problem(
                    problem=f"the index {name} of {table} is missing, disabled or changed, "
                    "so queries fail or create duplicates",
                    fix=f"drop it if it exists, then run: {definition}",
                )
                for name, unique, definition in _indexes(table, body, sql)
                if indexes.get(name) != unique
            ]
        else:
            problems.append(Problem(problem=f"the table {table} is missing", fix=RESTORE))
    return problems


def _columns(table: str, body: str, rows: Sequence[Any]) -> Iterator[Problem]:
    found = {
        name: kind if kind.endswith("int") else f"{kind}({'max' if size < 0 else size})"
        for name, kind, size in rows
    }
    for name, kind in _COLUMN.findall(body):
        if found.get(name) != kind:
            change = f"has the type {found[name]} instead of {kind}" if name in found else None
            yield Problem(
                problem=f"the column {table}.{name} {change or 'is missing'}", fix=RESTORE
            )


def _indexes(table: str, body: str, sql: str) -> Iterator[tuple[str, bool, str]]:
    for key in _PRIMARY_KEY.finditer(body):
        yield key[1], True, f"alter table {table} add {key[0]}"
    for index in _INDEX.finditer(sql):
        if index[3] == table:
            yield index[2], bool(index[1]), " ".join(index[0].split())
