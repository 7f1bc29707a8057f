"""Compare the tables with those that the migrations create, and find non-transactional tables."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, cast

from postroom.diagnostics import Problem
from postroom.stores.mysql.connection import MysqlConnection
from postroom.stores.polling.transaction import Transaction
from postroom.stores.sql.drift import RESTORE
from postroom.stores.sql.queries import Migration
from postroom.stores.sql.unsupported_servers import problems_of_version

PRIVILEGE_HINT = "the server also hides tables on which this account has no privilege"

# These read our own migrations only, and rely on their layout.
_TABLE = re.compile(r"^create table if not exists (\w+) \((.*?)^\)", re.MULTILINE | re.DOTALL)
_COLUMN = re.compile(
    r"^    (?!primary |unique |key |check )`?(\w+)`? (\S+?),?(?: (.*))?$", re.MULTILINE
)
_KEY = re.compile(r"^    ((primary key|unique key|key) ?(\w*) \((.*)\))", re.MULTILINE)
_ALTER = re.compile(r"'alter table (\w+) ([^']+)")
_ADDED_COLUMN = re.compile(r"add column (\w+ [\w()]+)")
_DISPLAY_WIDTH = re.compile(r"(?<=int)\(\d+\)")
_NAMED = 10
"""The most tables of the application that a problem names."""


async def find_drift(tx: Transaction, migrations: Iterable[Migration]) -> list[Problem]:
    """Return what is missing or changed. Added columns and indexes are allowed."""
    sql = "\n".join(one.sql for one in migrations)
    expected = dict(_TABLE.findall(sql))
    for name, changes in _ALTER.findall(sql):
        expected[name] += "".join(f"    {column}\n" for column in _ADDED_COLUMN.findall(changes))
    tables = await tx.rows("catalog-tables")
    problems = list(_engines(tables, expected))
    for name, body in expected.items():
        if columns := await tx.rows("catalog-columns", name=name):
            problems += _columns(name, body, columns)
            problems += _indexes(name, body, await tx.rows("catalog-indexes", name=name))
        else:
            fix = f"{RESTORE}; {PRIVILEGE_HINT}"
            problems.append(Problem(problem=f"the table {name} is missing", fix=fix))
    return problems


async def cluster_problems(tx: Transaction) -> list[Problem]:
    """Report a server that is not one MySQL or MariaDB; a Galera node cannot see other writers."""
    if problems := problems_of_version(cast("MysqlConnection", tx.connection).version):
        return problems
    settings = dict(await tx.rows("cluster-settings"))
    # Percona's cluster has no global `wsrep_on`.
    if settings.get("wsrep_on") == "OFF" or settings.get("wsrep_provider", "none") == "none":
        return []
    return [
        Problem(
            problem="the server is a node of a Galera cluster, whose nodes share no row locks: "
            "keys keep their order only while all processes use the same node",
            fix="connect through a proxy with one writer, or set read_only on the other nodes",
            advisory=True,
        )
    ]


def _engines(tables: Sequence[Any], ours: Iterable[str]) -> Iterator[Problem]:
    others = []
    for name, engine, transactions in tables:
        if name in ours and engine != "InnoDB":
            yield Problem(
                problem=f"the table {name} uses {engine}, so its rows do not commit or roll back "
                "with the application's",
                fix=f"run: alter table {name} engine = InnoDB",
            )
        elif transactions != "YES":
            others.append(f"{name} ({engine})")
    if others:
        more = f" and {len(others) - _NAMED} more" if len(others) > _NAMED else ""
        yield Problem(
            problem=f"these tables are not transactional: {', '.join(others[:_NAMED])}{more}; "
            "a rollback keeps their changes, so a message can be missing or take effect twice",
            fix="for each that is written with a put or in a handler, run: "
            "alter table NAME engine = InnoDB",
        )


def _columns(table: str, body: str, rows: Sequence[Any]) -> Iterator[Problem]:
    found = {name: (_DISPLAY_WIDTH.sub("", kind), extra.lower()) for name, kind, extra in rows}
    for name, kind, rest in _COLUMN.findall(body):
        if name not in found:
            change = "is missing"
        elif found[name][0] != kind:
            change = f"has the type {found[name][0]} instead of {kind}"
        elif "auto_increment" in rest and "auto_increment" not in found[name][1]:
            change = "has lost auto_increment"
        elif rest.startswith("as (") and "generated" not in found[name][1]:
            change = "is no longer generated"
        else:
            continue
        yield Problem(problem=f"the column {table}.{name} {change}", fix=RESTORE)


def _indexes(table: str, body: str, rows: Sequence[Any]) -> Iterator[Problem]:
    """Compare names too, because the queries name their indexes."""
    found: dict[tuple[str, bool], list[str | None]] = defaultdict(list)
    for name, non_unique, column, prefix_length in rows:
        found[name, not non_unique].append(None if prefix_length else column)
    for definition, kind, name, columns in _KEY.findall(body):
        if found[name or "PRIMARY", kind != "key"] != columns.replace("`", "").split(", "):
            yield Problem(
                problem=f"the {kind} {name or f'({columns})'} of {table} is missing or changed, "
                "so queries fail, slow down or create duplicates",
                fix=f"drop it if it exists, then run: alter table {table} add {definition}",
            )
