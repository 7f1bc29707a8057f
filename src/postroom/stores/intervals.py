"""Divide a span of time into the intervals of `Store.activity`."""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Self

from postroom._internal.clock import from_micros, span_micros, to_micros
from postroom.store import Activity


@dataclass(frozen=True, slots=True)
class Intervals:
    """Consecutive intervals, numbered from 0; the times are in microseconds."""

    since: int
    until: int
    step: int

    @classmethod
    def of(cls, since: datetime, until: datetime, step: timedelta) -> Self:
        """Return the intervals; raises ValueError for a naive time or an invalid step."""
        if since.utcoffset() is None or until.utcoffset() is None:
            raise ValueError("since and until need a time zone")
        if step <= timedelta(0):
            raise ValueError(f"step={step}: must be positive")
        return cls(to_micros(since), to_micros(until), span_micros(step))

    def count(self, moments: Iterable[datetime | None]) -> Counter[int]:
        """Count the times in each interval."""
        times = (to_micros(one) for one in moments if one is not None)
        return Counter((at - self.since) // self.step for at in times if at < self.until)

    def activity(
        self, *, sent: Mapping[int, int], handled: Mapping[int, int], failed: Mapping[int, int]
    ) -> list[Activity]:
        """Return every interval, given the counts by its number."""
        return [
            Activity(
                at=from_micros(start),
                sent=sent.get(number, 0),
                handled=handled.get(number, 0),
                failed=failed.get(number, 0),
            )
            for number, start in enumerate(range(self.since, self.until, self.step))
        ]
