"""Compare the tables in a database with those that the migrations create."""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from postroom.diagnostics import Problem
from postroom.stores.sql.queries import Migration

RESTORE = "restore it; `postroom schema` prints its definition"

# These read our own migrations only, and rely on their layout.
_TABLE = re.compile(r"^create table (\w+) \((.*?)^\)", re.MULTILINE | re.DOTALL)
_MEMBER = re.compile(r"^    (?=\w)", re.MULTILINE)
_KEY = re.compile(r"(primary key|unique) \((.*?)\)")
_ADDED_COLUMN = re.compile(r"^alter table (\w+) add column ([^;]+)", re.MULTILINE)
_CHANGED_DEFAULT = re.compile(r"^alter table (\w+) alter (\w+) (set|drop) default", re.MULTILINE)
_INDEX = re.compile(r"^create index (\w+)\s+on (\w+)[^;]+", re.MULTILINE)
_TOKEN = re.compile(r"\"[^\"]*\"\.?|'[^']*'|\w+\.?|[(+]")


class Column(NamedTuple):
    """The properties of a column that queries depend on."""

    type: str
    has_default: bool


@dataclass(slots=True)
class Table:
    """A table, as a migration or the catalog describes it."""

    columns: dict[str, Column] = field(default_factory=dict)
    keys: list[list[str]] = field(default_factory=list)
    """The columns of each unique key."""
    indexes: dict[str, str] = field(default_factory=dict)
    """The CREATE INDEX statement of each other valid index, by name."""


@lru_cache(maxsize=8)
def expected_tables(*migrations: Migration) -> Mapping[str, Table]:
    """Return the tables that these migrations create, by name; the result is shared."""
    sql = re.sub(r"--.*", "", "\n".join(one.blocking_sql for one in migrations))
    members = [(name, one) for name, body in _TABLE.findall(sql) for one in _MEMBER.split(body)[1:]]
    tables = {name: Table() for name, _ in members}
    for name, member in (*members, *_ADDED_COLUMN.findall(sql)):
        column, kind, *words = re.findall(r"\w+", member)
        if key := _KEY.match(member):
            tables[name].keys.append(key[2].split(", "))
        elif column != "check":
            tables[name].columns[column] = Column(kind, "default" in words)
            if "primary" in words:
                tables[name].keys.append([column])
    for name, column, change in _CHANGED_DEFAULT.findall(sql):
        columns = tables[name].columns
        columns[column] = columns[column]._replace(has_default=change == "set")
    for index in _INDEX.finditer(sql):
        tables[index[2]].indexes[index[1]] = " ".join(index[0].split())
    return tables


def differences(
    expected: Mapping[str, Table], found: Mapping[str, Table], qualify: Callable[[str], str] = str
) -> Iterator[Problem]:
    """Yield what is missing or changed. Additions and renamed indexes are allowed."""
    for name, table in expected.items():
        if (actual := found.get(name)) is None or not actual.columns:
            yield Problem(problem=f"the table {name} is missing", fix=RESTORE)
            continue
        for column, wanted in table.columns.items():
            if change := _change(wanted, actual.columns.get(column)):
                yield Problem(problem=f"the column {name}.{column} {change}", fix=RESTORE)
        for number, key in enumerate(table.keys):
            if set(key) not in map(set, actual.keys):
                index = f"{name}_{'_'.join(key)}_key" if number else f"{name}_pkey"
                listed = f"({', '.join(key)})"
                yield Problem(
                    problem=f"the unique key {index} on {listed} is missing or unusable, "
                    "so writes can fail or create duplicates",
                    fix="drop it if it exists, delete duplicate rows, then run: "
                    f"create unique index {index} on {qualify(name)} {listed}",
                )
        columns = tuple(table.columns)
        shapes = [_shape(sql, columns) for sql in actual.indexes.values()]
        for index, sql in table.indexes.items():
            if _shape(sql, columns) not in shapes:
                yield Problem(
                    problem=f"the index {index} is missing, invalid or changed, "
                    "so queries slow down as the table grows",
                    fix=f"drop it if it exists, then run: {qualify(sql)}",
                )


def _change(expected: Column, found: Column | None) -> str | None:
    if found is None:
        return "is missing"
    if found.type.lower() != expected.type:
        return f"has the type {found.type} instead of {expected.type}"
    return "has lost its default" if expected.has_default and not found.has_default else None


@lru_cache(maxsize=128)
def _shape(index: str, columns: tuple[str, ...]) -> list[str]:
    """Return an index's columns and literals in order: they survive the server's reformatting."""
    tokens = [token.strip('"') for token in _TOKEN.findall(index.lower())]
    return [
        token
        for token in tokens[tokens.index("(") :]
        if token in columns or token in {"where", "+"} or token.startswith("'")
    ]
