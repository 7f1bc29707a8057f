"""Keep the recent backlog, age and throughput in memory, for charts."""

import asyncio
from collections import Counter, deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from postroom.operations.members import AnyApp, AnyConsumer
from postroom.operations.status.model import Overview, Status
from postroom.operations.status.reader import StatusReader
from postroom.operations.status.readings import SharedReading
from postroom.operations.status.throughput import Throughput
from postroom.operations.status.totals import ages, blocked_keys, totals
from postroom.outboxes.discovery import reason_of

WINDOW = timedelta(minutes=15)
_REUSE = 1.0
"""Seconds for which a reading answers further requests."""
_SHORT_WAIT = 0.2
"""Seconds that a request waits if it can show the previous reading instead."""
_TIMEOUT = 8.0
"""Seconds that it waits otherwise."""
_STALE = 10.0
"""Seconds for which the previous reading stands in for a database that does not answer."""
_THROUGHPUT_TIMEOUT = 0.05
"""Seconds that a request waits for the rates; a later request gets them otherwise."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """The totals of one status, or of all outboxes."""

    at: datetime
    counts: Mapping[str, int]
    """By `unsent`, `queued`, `stored`, `dead` and `blocked_keys`."""
    ages: Mapping[str, float]
    """Seconds, by `unsent`, `queued` and `stored`; an unknown age is missing."""
    complete: Mapping[str, bool]
    """Whether everything that adds to a count could be read."""


class History:
    """Takes a sample whenever it is read; concurrent readers share one."""

    def __init__(self, postroom: AnyApp, consumers: Sequence[AnyConsumer]) -> None:
        """Also cover the databases and queues of these consumers."""
        self._reader = StatusReader(
            postroom, consumers, monitoring=True, passive=True, stale=_STALE
        )
        self._reading = SharedReading(self._take, _STALE)
        self.throughput = Throughput(self._reader, WINDOW)
        self._counting = SharedReading(self.throughput.update)
        self.samples: deque[Sample] = deque()
        """Oldest first."""

    async def read(self) -> Status | Overview | str:
        """Return the status, or why the database cannot be read.

        While a reading is slow, it returns the previous one if that is less than ten seconds old.
        """
        status, _ = await asyncio.gather(
            self._reading.get(_SHORT_WAIT, reuse=_REUSE),
            self._counting.get(_THROUGHPUT_TIMEOUT, reuse=_REUSE),
        )
        status = status or await self._reading.get(_TIMEOUT, reuse=_REUSE)
        return status or f"the database did not answer in {_TIMEOUT:g} s"

    async def close(self) -> None:
        """Cancel the readings that are still running."""
        await self._reading.close()
        await self._counting.close()
        await self._reader.aclose()

    async def _take(self) -> Status | Overview | str:
        try:
            status = await self._reader.read()
        except Exception as error:  # noqa: BLE001 - a driver may raise anything
            return f"cannot read the database: {reason_of(error)}"
        self.samples.append(sample := sample_of(status))
        while self.samples[0].at < sample.at - WINDOW:
            self.samples.popleft()
        return status


def sample_of(status: Status | Overview) -> Sample:
    """Return the totals; an outbox that cannot be read adds nothing."""
    parts = [status] if isinstance(status, Status) else [status.shared, *status.outboxes.values()]
    counts: Counter[str] = Counter()
    oldest: dict[str, float] = {"unsent": 0, "queued": 0, "stored": 0}
    for one in parts:
        if isinstance(one, Status):
            counts.update(totals(one), blocked_keys=blocked_keys(one))
            oldest = {
                name: max(age, oldest[name]) for name, age in ages(one).items() if name in oldest
            }
    at = status.at if isinstance(status, Status) else status.shared.at
    return Sample(at=at, counts=counts, ages=oldest, complete=_completeness(parts))


def _completeness(parts: Sequence[Status | str]) -> Mapping[str, bool]:
    readable = [part for part in parts if isinstance(part, Status)]
    brokers = [broker for part in readable for broker in part.brokers]
    outboxes = len(readable) == len(parts)
    databases = outboxes and not any(any(part.consumer_databases.values()) for part in readable)
    listed = {broker.name for broker in brokers if broker.queues is not None}
    return {
        "unsent": outboxes,
        "queued": outboxes and all(broker.name in listed for broker in brokers),
        "stored": databases,
        "dead": databases and not any(broker.error or broker.unlisted for broker in brokers),
        "blocked_keys": databases,
    }
