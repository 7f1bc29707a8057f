"""Parse a settings file, and name the likely cause of a syntax error."""

import re
import tomllib
import unicodedata
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from postroom.errors import SettingsError

_BARE = re.compile(r"(?i)^\s*[\w.]+\s*=\s*((?!(true|false|inf|nan)\b)[a-z/]|\d+ ?[a-z]+\b)")
"""Matches an unquoted value that looks like text or a duration, and is not a TOML literal."""
_MISSPELLED_FLAG = re.compile(r"^\s*[\w.]+\s*=\s*(?!true|false)(?i:true|false|yes|no|on|off)\b")
_ESCAPED = re.compile(r"[\b\t\n\f\r]")
"""What TOML makes of a backslash and a letter."""
_PATH_START = re.compile(r"^sqlite:|^[a-z]:|=[a-z]:|(?:file|cert|_ca|key|creds)=", re.IGNORECASE)
_BACKSLASH_HINT = (
    "between double quotes, a backslash starts an escape such as \\t: "
    "write a path with forward slashes, or between single quotes"
)


def read_file(file: Path) -> Mapping[str, Any]:
    """Return the file's document, or raise SettingsError."""
    try:
        # Some editors write a byte order mark, which TOML rejects.
        document = tomllib.loads(file.read_text("utf-8-sig"))
    except UnicodeDecodeError as error:
        raise SettingsError(f"{file}: not UTF-8: {error.reason}; save it as UTF-8") from error
    except OSError as error:
        raise SettingsError(f"{file}: cannot be read: {error.strerror}") from error
    except tomllib.TOMLDecodeError as error:
        raise SettingsError(f"{file}: not valid TOML: {error}{_syntax_hint(error)}") from error
    except (RecursionError, ValueError) as error:  # the parser's own limits
        raise SettingsError(
            f"{file}: a value is nested too deeply, or a number is too long, for any setting"
        ) from error
    _check_paths(document, file)
    return document


def _syntax_hint(error: tomllib.TOMLDecodeError) -> str:
    line = error.doc.split("\n")[error.lineno - 1]
    if hint := invisible_hint(line[error.colno - 1 : error.colno], quotes=True):
        return hint
    if "\\" in line:
        return f"; {_BACKSLASH_HINT}"
    if _MISSPELLED_FLAG.search(line):
        return "; write true or false, in lower case"
    return '; put strings in quotes: store = "sqlite:///shop.db"' if _BARE.search(line) else ""


def _check_paths(document: Mapping[str, object], file: Path) -> None:
    """Refuse a URL in which the backslash of a Windows path has become a control character."""
    values = {key: document.get(key) for key in ("store", "broker")}
    for section in ("outboxes", "brokers"):
        if isinstance(table := document.get(section), dict):
            values |= {f"{section}.{name}": value for name, value in table.items()}
    for key, value in values.items():
        url = value.strip() if isinstance(value, str) else ""
        if (escape := _ESCAPED.search(url)) and _PATH_START.search(url[: escape.start()]):
            raise SettingsError(f"{file}: {key} has a control character; {_BACKSLASH_HINT}")


def invisible_hint(text: str, *, quotes: bool = False) -> str:
    """Return a hint that names the first invisible character, or typographic quote, if any."""
    for character in text:
        name = f"U+{ord(character):04X} {unicodedata.name(character, '')}".strip()
        if not character.isprintable() and character not in "\t\r\n":
            return f"; remove the invisible character {name}"
        if quotes and "QUOTATION MARK" in name and not character.isascii():
            return f'; replace {name} with "'
    return ""
