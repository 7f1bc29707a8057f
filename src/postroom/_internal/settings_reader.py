"""Build dataclasses from a TOML document and the environment, based on their fields."""

import difflib
import json
import re
import tomllib
import unicodedata
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, fields, is_dataclass, replace
from datetime import timedelta
from fractions import Fraction
from types import NoneType, UnionType
from typing import Any, Literal, get_args, get_origin, get_type_hints

from postroom._internal.clock import span
from postroom._internal.durations import ExplainedError, duration
from postroom._internal.redact import redacted
from postroom.errors import SettingsError


@dataclass(frozen=True, slots=True, kw_only=True)
class Kind:
    """The type of a setting: a description, an example in TOML, and a parser."""

    wanted: str
    example: str
    read: Callable[[object], object]
    """Raises ValueError for an invalid value."""
    toml: bool = False
    """Whether a string, as from the environment, is parsed as TOML: a number or a list."""
    secret: bool = False
    """Whether the value must be kept out of error messages."""


@dataclass(frozen=True, slots=True)
class Table:
    """The keys of a table, and a function that builds an object from the given values."""

    keys: Mapping[str, Kind | Table | Tables | Named]
    build: Callable[[dict[str, Any]], Any]


@dataclass(frozen=True, slots=True)
class Tables:
    """A list of tables of one kind."""

    each: Table


@dataclass(frozen=True, slots=True)
class Named:
    """A table with user-defined keys, whose values are all of one kind."""

    each: Kind


def table_of(default: Any, **special: Kind | Table | Tables) -> Table:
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


# The kinds of values


def _text(value: object) -> str:
    if isinstance(value, str) and (text := value.strip()):
        return text
    raise ValueError


def flag(value: object) -> bool:
    """Read true/false, yes/no, on/off or 1/0, in any case. Raises ValueError otherwise."""
    word = str(value).strip().lower()
    if word in {"true", "yes", "on", "1", "t", "y"}:
        return True
    if word in {"false", "no", "off", "0", "f", "n"}:
        return False
    raise ValueError(f"{word[:40]!r} is not true or false")


def _count(value: object) -> int:
    if isinstance(value, int) and not isinstance(value, bool) and value > 0:
        return value
    raise ValueError


def _number(value: object) -> float:
    if isinstance(value, int | float) and not isinstance(value, bool):
        return float(value)
    raise ValueError


def _texts(value: object) -> tuple[str, ...]:
    if isinstance(value, list) and value:
        return tuple(_text(each) for each in value)
    raise ValueError


def _texts_or_none(value: object) -> tuple[str, ...]:
    return () if value == [] else _texts(value)


def _duration(value: object) -> timedelta:
    return duration(_text(value))


def _positive(value: object) -> timedelta:
    if length := _duration(value):
        return length
    raise ExplainedError(f"expected a duration above zero, not {value!r}")


def size(text: str) -> int:
    """Read a number of bytes such as `1048576`, `1.5 MB` or `8MiB`, in any case.

    Raises ValueError for anything else.
    """
    shown = repr(redacted(text)[:40])
    if match := _SIZE.fullmatch(" ".join(text.lower().replace("_", "").split())):
        number, unit = match.groups()
        if unit in {"k", "m", "g"}:
            prefix = number + unit.upper()
            raise ExplainedError(f"{shown} is ambiguous; write {prefix}B or {prefix}iB")
        factor = _SIZES.get(unit, 0)
        # Without a unit, the dot of "1.000" would be a thousands separator.
        if (factor > 1 or "." not in number) and (count := int(Fraction(number) * factor)):
            return count
    raise ValueError(f"{shown} is not a number of bytes such as 1048576, 100KiB or 8MiB")


def _bytes(value: object) -> int:
    return size(value) if isinstance(value, str) else _count(value)


_SIZE = re.compile(r"([0-9]{1,30}(?:\.[0-9]{1,30})?) ?([a-z]*)")
_SIZES = dict.fromkeys(("", "b", "byte", "bytes"), 1) | {
    prefix + suffix: base**power
    for power, prefix in enumerate("kmg", 1)
    for suffix, base in (("b", 1000), ("ib", 1024), ("i", 1024))
}

GRACE = Kind(wanted="a duration", example='"25s"', read=_duration)
URL = Kind(wanted="a URL", example='"sqlite:///postroom.db"', read=_text, secret=True)
NAME = Kind(wanted="a name", example='"orders"', read=_text)
NAMES = Kind(wanted="a list of names", example='["clicks"]', read=_texts_or_none, toml=True)
FLAG = Kind(wanted="true or false", example="true", read=flag, toml=True)
COUNT = Kind(wanted="a positive integer", example="500", read=_count, toml=True)
BYTES = Kind(wanted="a number of bytes", example='"8MiB"', read=_bytes)
_OF_TYPE: Mapping[object, Kind] = {
    timedelta: Kind(wanted="a duration", example='"15s"', read=_positive),
    bool: FLAG,
    int: COUNT,
    float: Kind(wanted="a number", example="2.0", read=_number, toml=True),
    str: Kind(wanted="a string", example='"orders"', read=_text),
    tuple[str, ...]: Kind(wanted="a list of strings", example='["shop.*"]', read=_texts, toml=True),
}


def _kind_of(name: str, hint: Any, default: Any) -> Kind | Table:
    if is_dataclass(default):
        return table_of(default)
    if get_origin(hint) is Literal:
        return _choice(get_args(hint))
    if get_origin(hint) is UnionType:
        return _kind_of(name, next(each for each in get_args(hint) if each is not NoneType), None)
    if isinstance(default, timedelta) and default >= timedelta(seconds=1):
        return replace(_OF_TYPE[timedelta], example=f'"{span(default)}"')
    return BYTES if name.endswith("_bytes") else _OF_TYPE[hint]


def _choice(values: tuple[str, ...]) -> Kind:
    def read(value: object) -> object:
        word = _text(value).lower()
        word = "warning" if word == "warn" else word
        if word in values:
            return word
        raise ValueError

    wanted = "one of " + ", ".join(map(repr, values))
    return Kind(wanted=wanted, example=f'"{values[0]}"', read=read)


# Reading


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
        for key in raw:
            if key not in table.keys:
                raise SettingsError(f"{self.file}: {unknown(key, table, path, self.root)}")
        values: dict[str, Any] = {}
        for key, kind in table.keys.items():
            here = f"{path}.{key}" if path else key
            if key in raw or any(_within(each, here) for each in self.variables):
                values[key] = self._read(kind, raw, key, here)
        try:
            return table.build(values)
        except ValueError as error:
            raise SettingsError(f"{self._origin(path)}: {error}") from error
        except SettingsError as error:
            raise SettingsError(f"{self._origin(path)}: {error.reason}") from error

    def _read(
        self, kind: Kind | Table | Tables | Named, raw: Mapping[str, Any], key: str, path: str
    ) -> Any:
        match kind:
            case Table():
                return self.build(kind, raw.get(key, {}), path)
            case Tables():
                return self._list(kind, raw[key], path)
            case Named():
                return self._named(kind, raw.get(key, {}), path)
            case Kind():
                return self._value(kind, raw.get(key), path)

    def _list(self, kind: Tables, raw: object, path: str) -> tuple[Any, ...]:
        if not isinstance(raw, list):
            raise SettingsError(
                f"{self.file}: {path}: expected a list of tables, for example [[{path}]]"
            )
        return tuple(
            self.build(kind.each, each, f"{path}[{number}]") for number, each in enumerate(raw)
        )

    def _named(self, kind: Named, raw: object, path: str) -> dict[str, Any]:
        if not isinstance(raw, Mapping):
            raise SettingsError(f"{self.file}: {path}: expected a table, for example [{path}]")
        from_environment = [
            key.removeprefix(f"{path}.") for key in self.variables if _within(key, path)
        ]
        return {
            name: self._value(kind.each, raw.get(name), f"{path}.{name}")
            for name in dict.fromkeys([*raw, *from_environment])
        }

    def _value(self, kind: Kind, raw: object, path: str) -> object:
        origin, value = self.origin(path), raw
        if path in self.variables:
            value = _unquoted(self.variables[path][1])
        if kind.toml and isinstance(value, str):
            value = _from_text(value)
        try:
            return kind.read(value)
        except ExplainedError as error:
            raise SettingsError(f"{origin}: {error}") from None
        except ValueError, OverflowError:
            if isinstance(value, str) and not value.strip():
                got = "an empty string"
            elif kind.secret:
                got = f"a value of type {type(value).__name__}"
            else:
                got = redacted(repr(value))
            key = path.rpartition(".")[2]
            raise SettingsError(
                f"{origin}: expected {kind.wanted}, not {got}; for example {key} = {kind.example}"
                + (_invisible(value) if isinstance(value, str) else "")
            ) from None

    def origin(self, path: str) -> str:
        """Return the source of this key's value: a variable's name, or the file and key."""
        return self.variables[path][0] if path in self.variables else f"{self.file}: {path}"

    def _origin(self, path: str) -> str:
        names = [name for key, (name, _) in self.variables.items() if _within(key, path)]
        return ", ".join([": ".join(filter(None, [self.file, path])), *names])


_BARE = re.compile(
    r"^\s*[\w.]+\s*=\s*((?!(true|false|inf|nan)\b)[a-z/]|\d+ ?[a-z]+\b)",
    re.MULTILINE | re.IGNORECASE,
)
"""Matches an unquoted value that looks like text or a duration, and is not a TOML literal."""
_MISSPELLED_FLAG = re.compile(
    r"^[ \t]*[\w.]+\s*=\s*(?!true|false)(?i:true|false|yes|no|on|off)\b", re.MULTILINE
)
_ESCAPED = re.compile(r"[\b\t\n\f\r]")
"""What TOML makes of a backslash and a letter."""
_PATH_START = re.compile(r"^sqlite:|^[a-z]:|=[a-z]:|(?:file|cert|_ca|key|creds)=", re.IGNORECASE)
_BACKSLASH_HINT = (
    "between double quotes, a backslash starts an escape such as \\t: "
    "write a path with forward slashes, or between single quotes"
)


def decoded(content: bytes) -> str:
    """Decode a file as UTF-8, or as the UTF-16 that `>` writes in Windows PowerShell."""
    return content.decode(json.detect_encoding(content), "replace")


def parse(text: str, file: str) -> Mapping[str, Any]:
    """Parse TOML text, or raise SettingsError."""
    try:
        document = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        hint = '; put strings in quotes: store = "sqlite:///shop.db"' if _BARE.search(text) else ""
        if _MISSPELLED_FLAG.search(text):
            hint = "; write true or false, in lower case"
        if position := re.search(r"at line (\d+), column (\d+)", str(error)):
            line, column = (int(number) - 1 for number in position.groups())
            written = text.split("\n")[line]
            if "\\" in written:
                hint = f"; {_BACKSLASH_HINT}"
            hint = _invisible(written[column : column + 1], quotes=True) or hint
        raise SettingsError(f"{file}: not valid TOML: {error}{hint}") from error
    _check_paths(document, file)
    return document


def _check_paths(document: Mapping[str, object], file: str) -> None:
    """Refuse a URL in which the backslash of a Windows path has become a control character."""
    values = {key: document.get(key) for key in ("store", "broker")}
    for section in ("outboxes", "brokers"):
        if isinstance(table := document.get(section), dict):
            values |= {f"{section}.{name}": value for name, value in table.items()}
    for key, value in values.items():
        url = value.strip() if isinstance(value, str) else ""
        if (escape := _ESCAPED.search(url)) and _PATH_START.search(url[: escape.start()]):
            raise SettingsError(f"{file}: {key} has a control character; {_BACKSLASH_HINT}")


def _invisible(text: str, *, quotes: bool = False) -> str:
    """Return a hint that names the first invisible character, or typographic quote, if any."""
    for character in text:
        name = f"U+{ord(character):04X} {unicodedata.name(character, '')}".strip()
        if not character.isprintable() and character not in "\t\r\n":
            return f"; remove the invisible character {name}"
        if quotes and "QUOTATION MARK" in name and not character.isascii():
            return f'; replace {name} with "'
    return ""


def dotted_keys(table: Table, path: str = "") -> Iterator[str]:
    """Yield the dotted keys of the single values, which environment variables can set."""
    for key, kind in table.keys.items():
        here = f"{path}.{key}" if path else key
        match kind:
            case Table():
                yield from dotted_keys(kind, here)
            case Kind():
                yield here
            case Tables() | Named():
                continue


def named_tables(table: Table) -> Iterator[str]:
    """Yield the keys of the tables that have user-defined keys."""
    return (key for key, kind in table.keys.items() if isinstance(kind, Named))


def unknown(key: str, table: Table, path: str, root: Table) -> str:
    """Return the error text for an unknown key, with where it belongs or a likely correction."""
    place = f"in [{path}]" if path else "at the top level"
    headings = list(_headings_of(key, root))
    hint = f"it belongs to {' or '.join(headings)}" if headings else suggestion(key, table.keys)
    return f"unknown key {key!r} {place}{_invisible(str(key))}; {hint}"


def _headings_of(
    key: str, table: Table, heading: str = "the top, before all tables"
) -> Iterator[str]:
    """Yield the headings under which this key is a single value."""
    if isinstance(table.keys.get(key), Kind):
        yield heading
    path = heading.strip("[]") + "." if heading.startswith("[") else ""
    for name, kind in table.keys.items():
        if isinstance(kind, Table):
            yield from _headings_of(key, kind, f"[{path}{name}]")
        elif isinstance(kind, Tables):
            yield from _headings_of(key, kind.each, f"[[{path}{name}]]")


def suggestion(name: str, known: Iterable[str]) -> str:
    """Return `did you mean ...?`, or a list of all known names if none is close."""
    known = list(known)
    close = difflib.get_close_matches(name, known, n=1) or [
        one for one in known if one == str(name).lower()
    ]
    return f"did you mean {close[0]!r}?" if close else f"known here: {', '.join(known)}"


def _within(key: str, path: str) -> bool:
    return not path or key == path or key.startswith(f"{path}.")


def _unquoted(text: str) -> str:
    """Remove the quotes that `docker run --env-file` and Windows' `set` leave around a value."""
    match = re.fullmatch(r"(['\"])(.*)\1", text.strip())
    return match[2] if match else text


def _from_text(text: str) -> object:
    try:
        return tomllib.loads(f"value = {text.strip()}")["value"]
    except tomllib.TOMLDecodeError:
        return text
