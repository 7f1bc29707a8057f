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
from postroom.operations.members import AnyConsumer, belonging_to, for_reading, receiving_from
from postroom.operations.sources import Sources
from postroom.operations.status.history import History
from postroom.outboxes import Outboxes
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
        wanted = {one for one in names if one is not None}
        if not wanted <= self._known:
            sources = await Sources(self.postroom, self.consumers).open()
            self._known.update(await sources.consumer_names())
        if unknown := wanted - self._known:
            raise ConsumerNotFound(
                f"the console knows no consumer {min(unknown)!r:.80}; if it has its own database, "
                "name it when you start the console"
            )


class Targets:
    """The outboxes of a console."""

    def __init__(self, postroom: Postroom | Outboxes, consumers: Sequence[AnyConsumer]) -> None:
        self._postroom = postroom
        self._consumers = consumers or postroom.consumers
        self._clock = StoreClock()
        self._targets: dict[str | None, Target] = {}
        if isinstance(postroom, Outboxes):
            self.history = History(postroom, consumers)
            """Of all outboxes."""
        else:
            own = [
                one if isinstance(one, Consumer) else for_reading(postroom, one)
                for one in consumers
            ]
            self._targets[None] = _target(postroom, own or postroom.consumers)
            self.history = self._targets[None].history

    @property
    def names(self) -> Sequence[str] | None:
        """The names to choose from; None if there is only one outbox."""
        return sorted(self._postroom) if isinstance(self._postroom, Outboxes) else None

    async def get(self, name: str | None) -> Target:
        """Return an outbox, which is open; raises PageError if there is none of that name."""
        outboxes = self._postroom
        if not isinstance(outboxes, Outboxes):
            return self._targets[None]
        for known, target in list(self._targets.items()):
            if known is None or known not in outboxes or outboxes[known] is not target.postroom:
                del self._targets[known]
        if name is None or name not in outboxes:
            problem = outboxes.problems.get(name or "") or f"No outbox is called {name!r:.80}."
            raise PageError(404, "Unknown outbox", problem)
        postroom = await outboxes.open(name)
        if name not in self._targets:
            own = [
                for_reading(postroom, one) for one in belonging_to(outboxes, name, self._consumers)
            ]
            loose = belonging_to(outboxes, None, self._consumers)
            own += [one for one in loose if isinstance(one, Consumer)]
            self._targets[name] = _target(postroom, own)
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
        if (target := self._targets.get(None)) is not None:
            with suppress(Exception):  # the page reports it
                async with asyncio.timeout(_WARM_UP_TIMEOUT):
                    await target.lists.dead()

    async def close(self) -> None:
        """Cancel the readings that are still running."""
        for history in {self.history, *(one.history for one in self._targets.values())}:
            await history.close()


def _target(postroom: Postroom, consumers: Sequence[Consumer]) -> Target:
    return Target(postroom, consumers, Lists(postroom, consumers), History(postroom, consumers))
