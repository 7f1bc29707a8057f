"""Keywords that must mean to other tools what they mean to Python, for any library's classes."""

import re
from enum import Flag
from functools import reduce
from operator import or_
from typing import Any

_ESCAPED = r"dnrt^$\\.*+?()\[\]{}|/"
_ATOM = (
    rf"[^\\\[\](){{}}*+?]|\\[{_ESCAPED}]|\[\^?+(?:[^\\\[\]&~]|\\[{_ESCAPED}-])+\]"
    r"|\((?:\?(?:[:=!]|<[=!]))?|\)"
)
_PORTABLE = re.compile(rf"(?:(?:{_ATOM})(?:(?:[*+?]|\{{\d+(?:,\d*)?\}})\??)?)*+")
r"""The syntax that JavaScript shares. Its `\w` and `\b` know only ASCII, so they are left out."""


def with_portable_pattern(schema: dict[str, Any]) -> dict[str, Any]:
    """Rename `pattern` to `x-pattern` if another tool could refuse or misread the pattern."""
    is_portable = _PORTABLE.fullmatch(schema.get("pattern", ""))
    return {
        "x-pattern" if keyword == "pattern" and not is_portable else keyword: value
        for keyword, value in schema.items()
    }


def flag_schema(cls: type[Flag]) -> dict[str, Any]:
    """Return a schema that any combination of the members fits."""
    values = [member.value for member in cls.__members__.values()]
    return {"type": "integer", "examples": list(dict.fromkeys([*values, reduce(or_, values, 0)]))}
