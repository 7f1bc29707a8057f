"""The ticks of cron expressions and intervals."""

from datetime import UTC, datetime, timedelta
from itertools import islice, product, takewhile

import pytest

from postroom.errors import SettingsError
from postroom.policies.schedule import Schedule

BERLIN = "Europe/Berlin"
LORD_HOWE = "Australia/Lord_Howe"  # its clocks change by 30 minutes
ANYWHERE = ["30 2 * * *", "0,45 1-3 * * *", "*/20 * * * *"]


def utc(text):
    return datetime.fromisoformat(text).replace(tzinfo=UTC)


@pytest.mark.parametrize(
    ("when", "after", "expected"),
    [
        # 02:30 does not exist on 31 March, and happens twice on 27 October.
        ("30 2 * * *", "2030-03-30 00:00", ["03-30 01:30", "03-31 01:00", "04-01 00:30"]),
        ("30 2 * * *", "2030-10-26 00:00", ["10-26 00:30", "10-27 00:30", "10-28 01:30"]),
        ("30 2 * * *", "2030-10-27 01:10", ["10-28 01:30"]),
        ("0,30 2 * * *", "2030-03-31 00:00", ["03-31 01:00", "04-01 00:00"]),
        ("30 * * * *", "2030-10-27 00:00", ["10-27 00:30", "10-27 01:30", "10-27 02:30"]),
        ("0 30 2 * * *", "2030-03-30 00:00", ["03-30 01:30", "03-31 01:00", "04-01 00:30"]),
        ("15 30 2 * * *", "2030-10-26 00:00", ["10-26 00:30", "10-27 00:30", "10-28 01:30"]),
        ("0,30 30 2 * * *", "2030-03-31 01:00", ["03-31 01:00", "04-01 00:30", "04-01 00:30"]),
        ("5 30 * * * *", "2030-10-27 00:00", ["10-27 00:30", "10-27 01:30", "10-27 02:30"]),
        ("*/60 */24 * * SAT,SUN", "2030-01-01 00:00", ["01-04 23:00", "01-05 23:00"]),
        ("@daily", "2030-01-01 00:00", ["01-01 23:00", "01-02 23:00"]),
        ("15m", "2030-01-01 00:15", ["01-01 00:30", "01-01 00:45"]),
        (timedelta(hours=1), "2030-10-26 23:30", ["10-27 00:00", "10-27 01:00", "10-27 02:00"]),
    ],
)
def test_ticks(when, after, expected):
    ticks = islice(Schedule.parse(when, BERLIN).ticks_after(utc(after)), len(expected))

    assert [f"{tick:%m-%d %H:%M}" for tick in ticks] == expected


@pytest.mark.parametrize(
    ("when", "zone", "day"),
    [
        *product(
            [*ANYWHERE, "10 */2 * * *", "0,40 30 2 * * *"], [BERLIN], ["2030-03-30", "2030-10-26"]
        ),
        *product(ANYWHERE, [LORD_HOWE], ["2030-04-06", "2030-10-05"]),
    ],
)
def test_the_ticks_do_not_depend_on_when_a_process_looks(when, zone, day):
    schedule = Schedule.parse(when, zone)
    start, end = utc(day), utc(day) + timedelta(days=4)
    ticks = list(takewhile(lambda tick: tick < end, schedule.ticks_after(start)))

    for step in range(2 * 24 * 12):
        moment = start + step * timedelta(minutes=5)
        assert schedule.next_after(moment) == next(tick for tick in ticks if tick > moment), moment


@pytest.mark.parametrize(
    ("now", "missed", "skipped", "put"),
    [
        ("00:59", "all", [], []),
        ("01:00", "skip", [], [1]),
        ("03:30", "all", [], [1, 2, 3]),
        ("03:30", "latest", [1, 2], [3]),
        ("03:30", "skip", [1, 2, 3], []),
        ("03:01", "latest", [1, 2], [3]),
        ("03:01", "skip", [1, 2], [3]),
    ],
)
def test_missed_ticks(now, missed, skipped, put):
    due = Schedule.parse("1h", "UTC").due(utc("2030-01-01"), utc(f"2030-01-01 {now}"), missed)

    assert [[tick.hour for tick in ticks] for ticks in due] == [skipped, put]


@pytest.mark.parametrize("when", ["0  3 * * MON", "@weekly", "1 m 30 s", 90, "*/5 * * * * *"])
def test_the_stored_expression_is_read_back(when):
    schedule = Schedule.parse(when, BERLIN)

    assert Schedule.parse(schedule.expression, schedule.timezone) == schedule


@pytest.mark.parametrize(
    ("when", "zone", "text"),
    [
        ("0 25 * * *", "UTC", r"not a schedule \(bad hour\)"),
        ("0 3 * *", "UTC", "wrong number of fields"),
        ("0 3 30 2 *", "UTC", "day-of-month"),
        ("* * */20 * 1L", "UTC", "matches no date"),
        ("*/90 * * * *", "UTC", 'write the interval "90m"'),
        ("0 1,0-23/36 * * *", "UTC", 'write the interval "36h"'),
        ("0 0 */45 * *", "UTC", 'write the interval "45d"'),
        ("*/90 * * * * *", "UTC", 'write the interval "90s"'),
        ("0 0 1 */18 *", "UTC", "list the months"),
        ("0 0 * * */14", "UTC", 'such as "14d"'),
        ("0 0 L/2 * *", "UTC", "takes no step"),
        ("* * * * * */10", "UTC", r'write "\*/10 \* \* \* \* \*"'),
        ("* * * * * 0/5", "UTC", 'write "0/5 '),
        ("0 3 * * * 30", "UTC", 'write "30 0 3 '),
        ("0 9 * * SAT-SUN", "UTC", ' SAT,SUN"'),
        ("0 9 ? nov-feb friday-monday", "UTC", r'"0 9 \* NOV-DEC,JAN-FEB FRI-SAT,SUN-MON"'),
        ("0 22-4/2 * * *", "UTC", '"0 22,0,2,4 '),
        ("", "UTC", "not a schedule"),
        ("0 ³ * * *", "UTC", "ASCII"),
        ("10 */2 * * *", LORD_HOWE, "list its minutes and hours"),
        ("1d", BERLIN, "counted in UTC"),
        ("500ms", "UTC", "whole number of seconds"),
        (0, "UTC", "from 1 s"),
        (float("nan"), "UTC", "not a usable number"),
        (None, "UTC", "not a schedule"),
        ("1h", "Europe/Berln", "time zone 'Europe/Berln' is unknown"),
        ("1h", "Europe", "is unknown"),
        ("1h", "../x", "is unknown"),
        ("1h", UTC, "must be a name"),
    ],
)
def test_a_mistake_is_explained(when, zone, text):
    with pytest.raises(SettingsError, match=text):
        Schedule.parse(when, zone)
