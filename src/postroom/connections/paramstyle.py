"""Translate `:names` into the parameter style of a client library."""

import re
from collections.abc import Callable, Sequence
from functools import lru_cache
from operator import itemgetter
from typing import Any

from postroom.store.statement import Row, Statement

# Text that must not change is matched first: string literals, quoted names, comments, casts.
# `x:name` becomes a hex literal of MySQL.
_TOKENS = re.compile(
    r"""
    (?P<kept>
        '(?:[^']|'')*' | "(?:[^"]|"")*" | `[^`]*`
      | --[^\n]* | /\*.*?\*/
      | ::
    )
  | (?: (?<!\w) | (?<=\bx) ) :(?P<name>[A-Za-z_]\w*)
  | (?P<percent>%)
    """,
    re.VERBOSE | re.DOTALL,
)

STYLES = ("named", "pyformat", "numeric", "numeric_dollar", "qmark", "format")


def bind(statement: Statement, style: str) -> tuple[str, Sequence[Any]]:
    """Return the statement's SQL and rows in `style` (a PEP 249 style, or `numeric_dollar`)."""
    if style in ("named", "pyformat"):
        sql = statement.sql if style == "named" else translate(statement.sql, style)[0]
        return sql, list(map(dict, statement.rows))
    sql, values = _placed(statement.sql, style)
    return sql, list(map(values, statement.rows))


def execute_arguments(sql: str, values: Row, style: str) -> tuple[Any, ...]:
    """Return the arguments of `cursor.execute`; without values, only the unchanged SQL."""
    if not values:
        return (sql,)
    if style == "pyformat":
        return translate(sql, style)[0], dict(values)
    sql, ordered = _placed(sql, style)
    return sql, ordered(values)


@lru_cache(maxsize=256)
def translate(sql: str, style: str) -> tuple[str, tuple[str, ...]]:
    """Return the SQL in `style`, and the parameter names in positional order."""
    names: list[str] = []

    def replace(match: re.Match[str]) -> str:
        name = match["name"]
        if name is None:
            text = match[0]
            return text.replace("%", "%%") if style in ("format", "pyformat") else text
        return _place(names, name, style)

    return _TOKENS.sub(replace, sql), tuple(names)


@lru_cache(maxsize=256)
def _placed(sql: str, style: str) -> tuple[str, Callable[[Row], tuple[Any, ...]]]:
    """Return the SQL in `style`, and a function that returns a row's values in that order."""
    sql, names = translate(sql, style)
    if len(names) > 1:
        return sql, itemgetter(*names)
    return sql, lambda row: tuple(row[name] for name in names)


def _place(names: list[str], name: str, style: str) -> str:
    if style == "named":
        return f":{name}"
    if style == "pyformat":
        return f"%({name})s"
    if style in ("numeric", "numeric_dollar"):
        if name not in names:
            names.append(name)
        return f"{'$' if style == 'numeric_dollar' else ':'}{names.index(name) + 1}"
    names.append(name)
    if style == "qmark":
        return "?"
    if style == "format":
        return "%s"
    raise ValueError(f"unknown parameter style {style!r}")
