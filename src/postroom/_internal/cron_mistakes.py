"""Find cron expressions that do not mean what they seem to, and the spelling that works."""

import re
from collections.abc import Sequence
from typing import NamedTuple


class _Field(NamedTuple):
    unit: str
    values: Sequence[str]
    """In order; months and weekdays by name."""
    lowest: int = 0
    interval_suffix: str = ""

    def position(self, text: str) -> int | None:
        """Return the position of a name or a number among the values."""
        if text in self.values:
            return self.values.index(text)
        if text.isdigit() and 0 <= int(text) - self.lowest < len(self.values):
            return int(text) - self.lowest
        return 0 if (self.unit, text) == ("weekday", "7") else None


def _numbers(lowest: int, highest: int) -> list[str]:
    return [str(number) for number in range(lowest, highest + 1)]


_MONTHS = ("JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC")
_FIELDS = (
    _Field("second", _numbers(0, 59), interval_suffix="s"),
    _Field("minute", _numbers(0, 59), interval_suffix="m"),
    _Field("hour", _numbers(0, 23), interval_suffix="h"),
    _Field("day", _numbers(1, 31), lowest=1, interval_suffix="d"),
    _Field("month", _MONTHS, lowest=1),
    _Field("weekday", ("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT")),
)
_RANGE = re.compile(r"(\w+)-(\w+)(?:/([1-9]\d*))?")
_LONG_NAME = re.compile(r"\b([A-Z]{3})[A-Z]+\b")


def misreading(expression: str) -> str | None:
    """Return the problem and its fix, if cronsim would give an expression unintended ticks."""
    parts = expression.upper().split()
    if len(parts) == len(_FIELDS) and parts[0] == "*" and re.match(r"[*0].*/", parts[-1]):
        return f'of six fields, the first is the second: write "{_seconds_first(parts)}"'
    for field, part in zip(reversed(_FIELDS), reversed(parts), strict=False):
        for term in part.split(","):
            start, _, step = term.partition("/")
            if step and start in {"L", "LW"}:
                return f'{start} takes no step: write "{start}", and list the months'
            if step.isdigit() and int(step) > len(field.values):
                return _long_step(field, int(step))
    return None


def respellings(expression: str) -> list[str]:
    """Return what an invalid expression may have meant, the most likely first."""
    parts = expression.upper().replace("?", "*").split()
    parts = [_LONG_NAME.sub(r"\1", part) for part in parts]
    if len(parts) not in {len(_FIELDS) - 1, len(_FIELDS)}:
        return []
    respelled = [
        ",".join(_unwrapped(field, term) for term in part.split(","))
        for field, part in zip(_FIELDS[-len(parts) :], parts, strict=True)
    ]
    candidates = [" ".join(respelled)]
    if len(parts) == len(_FIELDS):
        candidates.append(_seconds_first(parts))
    return candidates


def _seconds_first(parts: Sequence[str]) -> str:
    return " ".join([parts[-1], *parts[:-1]])


def _long_step(field: _Field, step: int) -> str:
    problem = f"a step of {step} {field.unit}s starts again after {len(field.values)}"
    if field.interval_suffix:
        return f'{problem}: write the interval "{step}{field.interval_suffix}"'
    days = step * 30 if field.unit == "month" else step
    return f'{problem}: list the {field.unit}s, or write an interval such as "{days}d"'


def _unwrapped(field: _Field, term: str) -> str:
    """Return a range that passes the field's end, such as SAT-SUN, as a list."""
    match = _RANGE.fullmatch(term)
    if match is None:
        return term
    first, last = field.position(match[1]), field.position(match[2])
    if first is None or last is None or first <= last:
        return term
    before, after = field.values[first:], field.values[: last + 1]
    if match[3]:
        return ",".join([*before, *after][:: int(match[3])])
    return ",".join(run[0] if len(run) == 1 else f"{run[0]}-{run[-1]}" for run in (before, after))
