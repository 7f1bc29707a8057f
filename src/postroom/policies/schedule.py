"""When a periodic task is due, and which of its missed ticks still run; no I/O."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from itertools import count
from typing import Literal, NamedTuple, Self, get_args
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from postroom._internal.clock import LONGEST, from_micros, span_micros, to_micros
from postroom._internal.durations import Duration, duration, to_timedelta
from postroom.errors import SettingsError

Missed = Literal["latest", "all", "skip"]
"""Which of the ticks run that have not started within `MISSED_AFTER`."""
MISSED_AFTER = timedelta(minutes=1)
_BATCH = 1000
"""The most ticks that one transaction puts or skips."""
_MAX_EXPRESSION_BYTES = 255
_SECOND = timedelta(seconds=1)
_FIELDS_WITH_SECOND = 6
_EVERY = "every "
_FORMS = 'write a cron expression such as "0 3 * * *", or an interval such as "15m"'
_SHORTHANDS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


class DueTicks(NamedTuple):
    """The ticks whose time has come, in order; the skipped ones precede the others."""

    skipped: list[datetime]
    to_put: list[datetime]


@dataclass(frozen=True, slots=True)
class Schedule:
    """A cron expression or an interval, in a time zone. All ticks are in UTC."""

    expression: str
    """As stored: a cron expression, or `every 900s`."""
    timezone: str
    interval: timedelta | None

    @classmethod
    def parse(cls, when: Duration, timezone: str) -> Self:
        """Raise SettingsError unless the schedule is valid and has a tick."""
        _zone(timezone)
        if isinstance(when, bool) or not isinstance(when, Duration | int):
            raise SettingsError(f"a {type(when).__name__} is not a schedule: {_FORMS}")
        if not isinstance(when, str):
            return cls._every(to_timedelta("the interval", when, SettingsError), timezone)
        text = " ".join(when.split())
        try:
            interval = duration(text.removeprefix(_EVERY))
        except ValueError:
            return cls._cron(_SHORTHANDS.get(text.lower(), text), timezone)
        return cls._every(interval, timezone)

    @classmethod
    def stored(cls, expression: str, timezone: str) -> Self:
        """Return a recorded schedule, even one that `parse` now refuses.

        Raises SettingsError if this process does not know its time zone.
        """
        if expression.startswith(_EVERY):
            return cls.parse(expression, timezone)
        _zone(timezone)
        return cls(expression, timezone, None)

    @classmethod
    def _every(cls, interval: timedelta, timezone: str) -> Self:
        if not _SECOND <= interval <= LONGEST or interval % _SECOND:
            raise SettingsError(
                f"the interval must be a whole number of seconds, from 1 s to {LONGEST.days} "
                f"days, not {interval.total_seconds():g} s"
            )
        if interval > timedelta(hours=1) and timezone != "UTC":
            raise SettingsError(
                f"an interval is counted in UTC, and would not follow the clocks of {timezone}: "
                'write a cron expression such as "0 0 * * *", or leave out timezone'
            )
        return cls(f"{_EVERY}{interval // _SECOND}s", timezone, interval)

    @classmethod
    def _cron(cls, expression: str, timezone: str) -> Self:
        if len(expression) > _MAX_EXPRESSION_BYTES or not expression.isascii():
            raise SettingsError(
                f"a cron expression has at most {_MAX_EXPRESSION_BYTES} ASCII characters"
            )
        from postroom._internal import cron_mistakes  # noqa: PLC0415 - keeps the import fast

        problem = cron_mistakes.misreading(expression)
        if problem is not None:
            raise SettingsError(f"{expression!r} would tick at other times than it says; {problem}")
        schedule = cls(expression, timezone, None)
        try:
            has_tick = schedule.next_after(datetime.now(UTC)) is not None
        except CronSimError as error:
            reason = str(error).lower()
            spelling = next(filter(_is_cron, cron_mistakes.respellings(expression)), None)
            fix = _FORMS if spelling is None else f'write "{spelling}"'
            raise SettingsError(f"{expression!r} is not a schedule ({reason}): {fix}") from None
        if not has_tick:
            raise SettingsError(f"{expression!r} matches no date: check its day and month")
        _refuse_partial_shift(schedule)
        return schedule

    @property
    def zone(self) -> tzinfo:
        """Its time zone."""
        return _zone(self.timezone)

    def next_after(self, moment: datetime) -> datetime | None:
        """Return the first tick after this time; None if there is none in 50 years."""
        return next(self.ticks_after(moment), None)

    def ticks_after(self, moment: datetime) -> Iterator[datetime]:
        """Yield the ticks after this time, in order."""
        if self.interval is not None:
            # Counted from 1970, so that all processes agree without a common start.
            step = span_micros(self.interval)
            first = (to_micros(moment) // step + 1) * step
            yield from map(from_micros, count(first, step))
            return
        # cronsim follows daylight saving only with five fields, so the seconds are added here.
        fields = self.expression.split()
        seconds = [0]
        if len(fields) == _FIELDS_WITH_SECOND:
            seconds = sorted(CronSim(self.expression, moment).seconds)
            del fields[0]
        start = moment.astimezone(UTC) - seconds[-1] * _SECOND
        for minute in CronSim(" ".join(fields), start.astimezone(self.zone)):
            for second in seconds:
                tick = minute.astimezone(UTC) + second * _SECOND
                # Started in a repeated hour, the library may return the hour's first occurrence.
                if tick > moment:
                    moment = tick
                    yield tick

    def due(self, covered_until: datetime, now: datetime, missed: Missed) -> DueTicks:
        """Return the first ticks after `covered_until` whose time has come."""
        due = DueTicks([], [])
        ticks = self.ticks_after(covered_until)
        tick = next(ticks, None)
        for _ in range(_BATCH):
            if tick is None or tick > now:
                break
            following = next(ticks, None)
            is_latest = following is None or following > now
            if is_skipped(tick, now, missed, is_latest=is_latest):
                due.skipped.append(tick)
            else:
                due.to_put.append(tick)
            tick = following
        return due


def is_skipped(tick: datetime, now: datetime, missed: Missed, *, is_latest: bool) -> bool:
    """Return whether it is too late to put or start this tick."""
    if missed == "all" or now - tick <= MISSED_AFTER:
        return False
    return missed == "skip" or not is_latest


def _is_cron(expression: str) -> bool:
    try:
        CronSim(expression, datetime.now(UTC))
    except CronSimError:
        return False
    return True


def check_missed(missed: object) -> None:
    """Raise SettingsError unless it is a policy for missed ticks."""
    if missed not in get_args(Missed):
        raise SettingsError(f'missed must be "latest", "all" or "skip", not {missed!r}')


def _refuse_partial_shift(schedule: Schedule) -> None:
    """Refuse what loses a tick in cronsim: stepping by hours across a 30-minute change."""
    minute, hour = schedule.expression.split()[-5:-3]
    if hour == "*" or not (minute.startswith("*") or hour.startswith("*")):
        return
    today = datetime.now(schedule.zone)
    january, july = (today.replace(month=month, day=1).astimezone(UTC) for month in (1, 7))
    if january.minute != july.minute:
        raise SettingsError(
            f"{schedule.expression!r} would lose a tick when the clocks of {schedule.timezone} "
            'change by half an hour: list its minutes and hours, as in "0,30 8-18 * * *"'
        )


def _zone(name: str) -> tzinfo:
    if name == "UTC":
        return UTC  # needs no time zone database
    if not isinstance(name, str):
        raise SettingsError(f'timezone must be a name such as "Europe/Berlin", not {name!r}')
    try:
        return ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise SettingsError(
            f'the time zone {name!r} is unknown: use an IANA name such as "Europe/Berlin"; on a '
            "system without a time zone database, install the package tzdata"
        ) from None
