"""Turn a query and its values into a call of `sp_executesql`.

pymssql writes values into the SQL text, so the server would compile each statement anew. The call
has one plan for all values, gives each parameter a type, and limits SET options to the statement.
"""

import json
import re
from collections.abc import Mapping
from functools import lru_cache

from postroom.store.statement import Scalar

COUNTED = "; select @@rowcount"
"""Ends a statement, because a client gets no count if NOCOUNT is on."""

_PARAMETER = re.compile(r"(?<![\w:]):([a-z_]\w*)")
_OPTIONAL_TEXT = frozenset(
    {"key", "broker", "location", "group", "topic", "error", "owner", "wait_reason", "wait_detail"}
)
"""The parameters that can be None and are not numbers."""
_SHORT = 8000
"""The most bytes of a `varbinary` without `max`; a longer value would be cut without an error."""

_Argument = tuple[str, str, str]
"""A parameter's name, its type, and its placeholder or literal."""


def call(sql: str, values: Mapping[str, object]) -> tuple[str, dict[str, Scalar]]:
    """Return the call for SQL with `:name` parameters, and the values that remain to be bound."""
    arguments: list[_Argument] = []
    bound: dict[str, Scalar] = {}
    for name in _names(sql):
        kind, value = _typed(name, values[name])
        # Literals, because pyodbc may send None as varchar, which does not convert to varbinary.
        if value is None or value == b"":
            arguments.append((name, kind, "null" if value is None else "0x"))
        else:
            arguments.append((name, kind, f":{name}"))
            bound[name] = value
    return _text(sql, tuple(arguments)), bound


def _typed(name: str, value: object) -> tuple[str, Scalar]:
    if isinstance(value, str):
        value = value.encode()
    match value:
        case None:
            return f"varbinary({_SHORT})" if name in _OPTIONAL_TEXT else "bigint", None
        case int():
            return "bigint", int(value)
        case bytes():
            return f"varbinary({_SHORT if len(value) <= _SHORT else 'max'})", value
        case list():
            return "nvarchar(max)", json.dumps(_in_hex(value), separators=(",", ":"))
    raise TypeError(f"cannot bind {type(value).__name__} to :{name}")


def _in_hex(value: object) -> object:
    if isinstance(value, list | tuple):
        return [_in_hex(one) for one in value]
    if isinstance(value, str):
        return value.encode().hex()
    return value.hex() if isinstance(value, bytes) else value


@lru_cache(maxsize=512)
def _names(sql: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(_PARAMETER.findall(sql)))


@lru_cache(maxsize=512)
def _text(sql: str, arguments: tuple[_Argument, ...]) -> str:
    body = _PARAMETER.sub(r"@\1", sql).replace("'", "''")
    parts = [f"exec sys.sp_executesql N'set nocount on; {body}'"]
    if arguments:
        declared = ", ".join(f"@{name} {kind}" for name, kind, _ in arguments)
        parts += [f"N'{declared}'", *(f"@{name} = {value}" for name, _, value in arguments)]
    return ", ".join(parts)
