"""Read durations that are given as text or as seconds.

The standard library has no parser for them, and this one must refuse ambiguous text instead of
guessing: a retention of `6M` or `30`, read as minutes or seconds, would prune far too early.
"""

import re
from datetime import timedelta

from postroom._internal.clock import LONGEST
from postroom._internal.redact import redacted

Duration = timedelta | float | str
"""A timedelta, a number of seconds, or text such as `"30s"`."""
DEFAULT_LIMIT = timedelta(minutes=15)
"""The default of `health.max_queue_age` and of `Health.longest_handler`."""


def to_timedelta(name: str, given: Duration, error: type[Exception] = ValueError) -> timedelta:
    """Convert the value of the argument `name`, or raise `error`."""
    if isinstance(given, timedelta):
        return given
    try:
        return duration(given) if isinstance(given, str) else timedelta(seconds=given)
    except (ValueError, OverflowError) as cause:
        reason = cause if isinstance(given, str) else f"{given} is not a usable number of seconds"
        raise error(f"{name}: {reason}") from None


def convert_durations(
    options: object, *names: str, error: type[Exception] = ValueError, seconds: bool = True
) -> None:
    """Convert these fields of a frozen dataclass; other types are left for its own check.

    Without `seconds`, a number is refused: a retention of 30 is more likely meant as days.
    """
    for name in names:
        given = getattr(options, name)
        is_number = isinstance(given, int | float) and not isinstance(given, bool)
        if is_number and not seconds:
            raise error(f'{name} must be a timedelta, or text with a unit, such as "{given}d"')
        if is_number or isinstance(given, str):
            object.__setattr__(options, name, to_timedelta(name, given, error))


def duration(text: str) -> timedelta:
    """Read a duration such as `500ms`, `1h 30m`, `7 days` or `PT15S`, in any case.

    Raises ValueError for anything else; a number without a unit is not a duration.
    """
    written = " ".join(text.split())
    shown = repr(redacted(text)[:40])
    if _CALENDAR.fullmatch(written):
        raise ExplainedError(
            f"{shown}: months and years have no fixed length; write days (30d) or minutes (30m)"
        )
    written = written.lower()
    if _ISO_DURATION.fullmatch(written):
        written = written[1:].replace("t", "")
    parts = _PART.findall(written) if _DURATION.fullmatch(written) else []
    if not parts or any(unit not in _UNITS for _, unit in parts):
        raise ValueError(f"{shown} is not a duration such as 500ms, 15s, 1h30m or 7d")
    try:
        micros = sum(float(number) * _UNITS[unit] for number, unit in parts)
        length = timedelta(microseconds=round(micros))
    except OverflowError:
        length = timedelta.max
    if length > LONGEST:
        raise ExplainedError(f"{written[:40]} is too long; the maximum is {LONGEST.days}d")
    return length


class ExplainedError(ValueError):
    """An invalid value, with a more specific message than the description of its type."""


_UNITS = {
    name: micros
    for names, micros in {
        "us µs usec microsecond microseconds": 1,
        "ms msec millis millisecond milliseconds": 1_000,
        "s sec secs second seconds": 1_000_000,
        "m min mins minute minutes": 60_000_000,
        "h hr hrs hour hours": 3_600_000_000,
        "d day days": 86_400_000_000,
        "w wk wks week weeks": 604_800_000_000,
    }.items()
    for name in names.split()
}
_NUMBER = r"[0-9]++(?:\.[0-9]++)?"
_PART = re.compile(rf"({_NUMBER}) ?([a-zµ]++)")
_DURATION = re.compile(rf"{_PART.pattern}(?:,? ?(?:and )?{_PART.pattern})*")
_ISO_DURATION = re.compile(rf"p(?:{_NUMBER}[wd])*(?:t(?:{_NUMBER}[hms])+)?")
# A lone capital M means months in many tools. Read as minutes, it would prune far too early.
_CALENDAR = re.compile(
    rf"P?{_NUMBER} ?(?:M(?! ?{_NUMBER} ?[sS])|(?i:mo|mons?|months?|y|yrs?|years?))(?![a-zA-Z]).*"
)
