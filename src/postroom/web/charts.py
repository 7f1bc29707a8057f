"""Turn samples into the coordinates of a line chart."""

import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

WIDTH, HEIGHT = 600, 100
MAX_GAP = 60.0
"""Seconds without a sample after which a line is interrupted."""
_WINDOWS = (1, 2, 3, 5, 10, 15)
"""Minutes."""
_DURATIONS = (10, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21_600, 43_200, 86_400)

Samples = Mapping[datetime, Mapping[str, float]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Line:
    """One series."""

    name: str
    label: str
    latest: str
    path: str
    """The attribute `d` of an SVG path."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Chart:
    """Lines over the last `minutes`, from 0 to `top`."""

    title: str
    lines: Sequence[Line]
    top: str
    minutes: int
    view_box: str = f"0 0 {WIDTH} {HEIGHT}"


@dataclass(frozen=True, slots=True)
class TimeAxis:
    """The period that all charts of a page show."""

    end: datetime
    minutes: int


def time_axis(times: Collection[datetime]) -> TimeAxis:
    """Return the longest window that samples at these times fill."""
    end = max(times, default=datetime.now(UTC))
    filled = round((end - min(times, default=end)).total_seconds() / 60)
    return TimeAxis(end, max((size for size in _WINDOWS if size <= filled), default=_WINDOWS[0]))


def chart(
    title: str,
    samples: Samples,
    labels: Mapping[str, str],
    *,
    axis: TimeAxis,
    text: Callable[[float], str],
    round_up: Callable[[float], float],
) -> Chart:
    """Return the chart of the series in `labels`; `samples` are oldest first."""
    minutes = axis.minutes
    ages = [((axis.end - at).total_seconds(), values) for at, values in samples.items()]
    ages = [(age, values) for age, values in ages if age <= minutes * 60]
    if not ages:
        return Chart(title=title, lines=(), top=text(round_up(0)), minutes=minutes)
    _, latest = ages[-1]
    top = round_up(max(values.get(name, 0) for _, values in ages for name in labels))
    lines = [
        Line(
            name=name,
            label=label,
            latest=text(latest[name]) if name in latest else "unknown",
            path=_path(
                ((age, values[name] / top) for age, values in ages if name in values), minutes * 60
            ),
        )
        for name, label in labels.items()
    ]
    return Chart(title=title, lines=lines, top=text(top), minutes=minutes)


def round_count(value: float) -> float:
    """Return the next of 5, 10, 20, 50, 100 and so on."""
    unit = 10.0 ** math.floor(math.log10(max(value, 1)))
    return next(one * unit for one in (1, 2, 5, 10) if one * unit >= max(value, 5))


def round_seconds(value: float) -> float:
    """Return the next round duration."""
    day = _DURATIONS[-1]
    return next((one for one in _DURATIONS if one >= value), math.ceil(value / day) * day)


def _path(points: Iterable[tuple[float, float]], window: float) -> str:
    """Join points of age and height; `h0` makes a single point visible."""
    parts, previous = [], math.inf
    for age, height in points:
        place = f"{WIDTH * (1 - age / window):.0f} {HEIGHT * (1 - height):.1f}"
        parts.append(f"M{place}h0" if previous - age > MAX_GAP else f"L{place}")
        previous = age
    return "".join(parts)
