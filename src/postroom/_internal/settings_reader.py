"""Build dataclasses from a settings document and the environment.

msgspec converts each value. One conversion of the whole document would ignore a misspelled key of
a dataclass, read only ISO 8601 durations, and not know which variable a value came from.
"""

import re
import tomllib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, fields, is_dataclass, replace
from datetime import timedelta
from types import UnionType
from typing import Annotated, Any, Literal, get_args, get_origin, get_type_hints

import msgspec

from postroom._internal.clock import span
from postroom._internal.durations import ExplainedError, duration
from postroom._internal.redact import redacted
from postroom._internal.settings_file import invisible_hint
from postroom._internal.user_input import flag, size, suggestion
from postroom.errors import SettingsError


def _toml_value(text: str) -> object:
    return tomllib.loads(f"value = {text}")["value"]


def _positive_duration(text: str) -> timedelta:
    if length := duration(text):
        return length
    raise ExplainedError(f"expected a duration above zero, not {text!r}")


def _word(text: str) -> str:
    return "warning" if text.lower() == "warn" else text.lower()


@dataclass(frozen=True, slots=True)
class Kind:
    """The type of a setting, with its description and an example for error messages."""

    type: Any
    wanted: str
    example: str
    parse: Callable[[str], object] = _toml_value
    """Reads a value that is given as text, as in a variable. Raises ValueError."""
    secret: bool = False
    """Whether the value must be kept out of error messages."""


@dataclass(frozen=True, slots=True)
class Table:
    """The keys of a table, and a function that builds an object from the given values."""

    keys: Mapping[str, Kind | Table]
    build: Callable[[dict[str, Any]], Any] = dict
    others: Kind | None = None
    """The kind of all other keys, if users choose their names."""
    repeated: bool = False
    """Whether the document has a list of such tables."""

    def walk(self, path: str = "") -> Iterator[tuple[str, Kind | Table]]:
        """Yield all keys with their dotted paths; `[]` marks a repeated table."""
        for key, kind in self.keys.items():
            yield path + key, kind
            if isinstance(kind, Table):
                yield from kind.walk(f"{path}{key}{'[]' if kind.repeated else ''}.")


_FILLED = msgspec.Meta(min_length=1)
_Text = Annotated[str, _FILLED]
URL = Kind(_Text, "a URL", '"sqlite:///postroom.db"', str, secret=True)
NAME = Kind(_Text, "a name", '"orders"', str)
NAMES = Kind(tuple[_Text, ...], "a list of names", '["clicks"]')
PATTERNS = Kind(Annotated[tuple[_Text, ...], _FILLED], "a list of strings", '["shop.*"]')
FLAG = Kind(bool, "true or false", "true", flag)
COUNT = Kind(Annotated[int, msgspec.Meta(gt=0)], "a positive integer", "500")
_OF_TYPE: Mapping[object, Kind] = {
    timedelta: Kind(timedelta, "a duration", '"15s"', _positive_duration),
    bool: FLAG,
    int: COUNT,
    float: Kind(float, "a number", "2.0"),
    str: replace(NAME, wanted="a string"),
    tuple[str, ...]: PATTERNS,
}


def table_of(default: Any, **special: Kind | Table) -> Table:
    """Return a table that overrides the fields of `default`; omitted fields keep their value.

    The kind of a field follows from its type, or is given in `special`.
    """
    hints = get_type_hints(type(default))
    keys = {
        each.name: special.get(each.name)
        or _kind_of(each.name, hints[each.name], getattr(default, each.name))
        for each in fields(default)
    }
    return Table(keys, lambda values: replace(default, **values))


def _kind_of(name: str, hint: Any, default: Any) -> Kind | Table:
    if is_dataclass(default):
        return table_of(default)
    if get_origin(hint) is Literal:
        words = get_args(hint)
        return Kind(hint, f"one of {', '.join(map(repr, words))}", f'"{words[0]}"', _word)
    if name.endswith("_bytes"):
        return Kind(COUNT.type, "a number of bytes", '"8MiB"', size)
    if isinstance(default, timedelta) and default >= timedelta(seconds=1):
        return replace(_OF_TYPE[timedelta], example=f'"{span(default)}"')
    return _OF_TYPE[get_args(hint)[0] if get_origin(hint) is UnionType else hint]


@dataclass(frozen=True, slots=True, kw_only=True)
class Reader:
    """Reads a document; environment variables take precedence."""

    file: str
    """The document's name in error messages."""
    variables: Mapping[str, tuple[str, str]]
    """By dotted key: the name of the environment variable, and its text."""
    root: Table
    """The top-level table, used to suggest where a misplaced key belongs."""

    def build(self, table: Table, raw: object, path: str = "") -> Any:
        """Build the table's object from the raw values, or raise SettingsError."""
        if not isinstance(raw, Mapping):
            raise SettingsError(f"{self.file}: {path}: expected a table, for example [{path}]")
        prefix = f"{path}." if path else ""
        overridden = [key for key in self.variables if key.startswith(prefix)]
        below = [key.removeprefix(prefix) for key in overridden]
        keys = [*raw, *(key if table.others else key.partition(".")[0] for key in below)]
        values = {key: self._read(table, key, raw.get(key, {}), path) for key in keys}
        try:
            return table.build(values)
        except (ValueError, SettingsError) as error:
            origins = [self.origin(path), *map(self.origin, overridden)]
            reason = error.reason if isinstance(error, SettingsError) else error
            raise SettingsError(f"{', '.join(origins)}: {reason}") from error

    def origin(self, path: str) -> str:
        """Return the source of this key's value: a variable's name, or the file and key."""
        if path in self.variables:
            return self.variables[path][0]
        return f"{self.file}: {path}" if path else self.file

    def _read(self, table: Table, key: str, raw: object, parent: str) -> object:
        path = f"{parent}.{key}" if parent else key
        match table.keys.get(key, table.others):
            case Kind() as kind:
                return self._value(kind, raw, path)
            case Table(repeated=False) as inner:
                return self.build(inner, raw, path)
            case Table() as inner if isinstance(raw, list):
                return tuple(self.build(inner, one, f"{path}[{n}]") for n, one in enumerate(raw))
            case Table():
                problem = f"{path}: expected a list of tables, for example [[{path}]]"
            case _:
                place = f"in [{parent}]" if parent else "at the top level"
                hint = _proper_place(key, self.root) or suggestion(key, table.keys)
                problem = f"unknown key {key!r} {place}{invisible_hint(str(key))}; {hint}"
        raise SettingsError(f"{self.file}: {problem}")

    def _value(self, kind: Kind, raw: object, path: str) -> object:
        if path in self.variables:
            raw = _unquoted(self.variables[path][1])
        try:
            value = kind.parse(raw.strip()) if isinstance(raw, str) else raw
            if isinstance(value, list):
                value = [each.strip() if isinstance(each, str) else each for each in value]
            # A flag may be 0 or 1, but a duration needs its unit.
            return msgspec.convert(value, kind.type, strict=kind is not FLAG)
        except ExplainedError as error:
            raise SettingsError(f"{self.origin(path)}: {error}") from None
        except ValueError:
            got = f"a value of type {type(raw).__name__}" if kind.secret else redacted(repr(raw))
            if isinstance(raw, str) and not raw.strip():
                got = "an empty string"
            raise SettingsError(
                f"{self.origin(path)}: expected {kind.wanted}, not {got}; "
                f"for example {path.rpartition('.')[2]} = {kind.example}"
                + (invisible_hint(raw) if isinstance(raw, str) else "")
            ) from None


def _proper_place(key: str, root: Table) -> str:
    """Name the tables that have this key, if any."""
    paths = (path.rpartition(".") for path, kind in root.walk() if isinstance(kind, Kind))
    headings = " or ".join(_heading(table) for table, _, name in paths if name == key)
    return headings and f"it belongs to {headings}"


def _heading(path: str) -> str:
    if path.endswith("[]"):
        return f"[[{path.removesuffix('[]')}]]"
    return f"[{path.replace('[]', '')}]" if path else "the top, before all tables"


def _unquoted(text: str) -> str:
    """Remove the quotes that `docker run --env-file` and Windows' `set` leave around a value."""
    match = re.fullmatch(r"(['\"])(.*)\1", text.strip())
    return match[2] if match else text
