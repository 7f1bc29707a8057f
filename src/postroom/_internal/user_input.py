"""Read the flags, sizes and text files that users write, and correct their misspelled names."""

import difflib
import json
import re
from collections.abc import Iterable
from fractions import Fraction

from postroom._internal.durations import ExplainedError
from postroom._internal.redact import redacted

_SIZE = re.compile(r"([0-9]{1,30}(?:\.[0-9]{1,30})?) ?([a-z]*)")
_SIZES = dict.fromkeys(("", "b", "byte", "bytes"), 1) | {
    prefix + suffix: base**power
    for power, prefix in enumerate("kmg", 1)
    for suffix, base in (("b", 1000), ("ib", 1024), ("i", 1024))
}


def flag(value: object) -> bool:
    """Read true/false, yes/no, on/off or 1/0, in any case. Raises ValueError otherwise."""
    word = str(value).strip().lower()
    if word in {"true", "yes", "on", "1", "t", "y"}:
        return True
    if word in {"false", "no", "off", "0", "f", "n"}:
        return False
    raise ValueError(f"{word[:40]!r} is not true or false")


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


def decoded(content: bytes) -> str:
    """Decode a file as UTF-8, or as the UTF-16 that `>` writes in Windows PowerShell."""
    return content.decode(json.detect_encoding(content), "replace")


def suggestion(name: str, known: Iterable[str]) -> str:
    """Return `did you mean ...?`, or a list of all known names if none is close."""
    known = list(known)
    close = difflib.get_close_matches(name, known, n=1) or [
        one for one in known if one == str(name).lower()
    ]
    return f"did you mean {close[0]!r}?" if close else f"known here: {', '.join(known)}"
