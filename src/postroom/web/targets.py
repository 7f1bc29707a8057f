"""Choose the outbox that a request is about, and keep its caches between requests."""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from postroom._internal.store_clock import REFRESH_SECONDS, StoreClock
from postroom.app import Postroom
from postroom.consumer import Consumer
from postroom.errors import ConsumerNotFound
from postroom.operations.lists import Lists
from postroom.operations.members import (
    AnyApp,
    AnyConsumer,
    consumers_of,
    outboxes_of,
    receiving_from,
)
from postroom.operations.sources import Sources
from postroom.operations.status.history import History
from postroom.web.errors import PageError

_WARM_UP_TIMEOUT = 10.0
_CLOCK_TIMEOUT = 1.0


@dataclass(frozen=True, slots=True)
class Target:
    """One outbox, with the consumers whose databases belong to it."""

    postroom: Postroom
    consumers: Sequence[Consumer]
    lists: Lists
    history: History
    _known: set[str] = field(default_factory=set)

    async def require_consumers(self, names: Iterable[str | None]) -> None:
        """Raise ConsumerNotFound for a typo, which a broker would add to its listings for good."""
        wanted = {name for name in names if name is not None}
        if not wanted <= self._known:
            sources = await Sources(self.postroom, self.consumers).open()
            self._known.update(await sources.consumer_names())
        if unknown := wanted - self._known:
            raise ConsumerNotFound(
                f"the console knows no consumer {min(unknown)!r:.80}; if it has its own database, "
                "name it when you start the console"
            )


class TargetCache:
    """Creates the `Target` of an outbox on first use, and keeps it while the outbox is listed."""

    def __init__(self, host: AnyApp, consumers: Sequence[AnyConsumer]) -> None:
        self._host = host
        self._outboxes = outboxes_of(host)
        self._consumers = consumers or host.consumers
        self._clock = StoreClock()
        self._targets: dict[str, Target] = {}
        self._only: Target | None = None
        if isinstance(host, Postroom):
            # The application's own list also shows the consumers that are added later.
            self._only = _target(host, consumers_of(host, host, consumers) or host.consumers)
        self.history = self._only.history if self._only else History(host, consumers)
        """Of all outboxes."""

    @property
    def names(self) -> Sequence[str] | None:
        """The names to choose from; None if there is only one outbox."""
        return None if self._only else sorted(self._outboxes)

    async def get(self, name: str | None) -> Target:
        """Return an outbox, which is open; raises PageError if there is none of that name."""
        if self._only:
            return self._only
        outboxes = self._outboxes
        for known, target in list(self._targets.items()):
            if known not in outboxes or outboxes[known] is not target.postroom:
                del self._targets[known]
        if name is None or name not in outboxes:
            problem = outboxes.problems.get(name or "") or f"No outbox is called {name!r:.80}."
            raise PageError(404, "Unknown outbox", problem)
        postroom = await outboxes.open(name)
        if name not in self._targets:
            consumers = consumers_of(self._host, postroom, self._consumers, unassigned=True)
            self._targets[name] = _target(postroom, consumers)
        return self._targets[name]

    async def clock(self, name: str | None) -> StoreClock:
        """Return the database's clock, as last read from this outbox or any other."""
        if self._clock.age >= REFRESH_SECONDS:
            with suppress(Exception):  # the page reports it
                async with asyncio.timeout(_CLOCK_TIMEOUT):
                    target = await self.get(name or min(self.names or (), default=None))
                    await self._clock.synchronize(target.postroom.store.now)
        return self._clock

    def receivers(self, target: Target) -> Sequence[Consumer]:
        """Return all consumers that the outbox can send to."""
        return receiving_from(target.postroom, self._consumers)

    async def warm_up(self) -> None:
        """Group a single outbox's dead letters now, so that the first visitor need not wait."""
        if self._only:
            with suppress(Exception):  # the page reports it
                async with asyncio.timeout(_WARM_UP_TIMEOUT):
                    await self._only.lists.dead()

    async def close(self) -> None:
        """Cancel the readings that are still running."""
        for history in {self.history, *(target.history for target in self._targets.values())}:
            await history.close()


def _target(postroom: Postroom, consumers: Sequence[Consumer]) -> Target:
    return Target(postroom, consumers, Lists(postroom, consumers), History(postroom, consumers))
