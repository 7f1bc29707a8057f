"""Constants, steps and checks that several scenarios share."""

from collections.abc import Mapping, Sequence
from typing import Any

from postroom.lab import inspection
from postroom.lab.harness import Stage
from postroom.lab.processes import Actor

SOON = 10
"""The recovery deadline in seconds."""
LONG_LEASE: Mapping[str, Any] = {"lease": 60, "publish_timeout": 15}
"""For a relay whose duplicates or attempts are counted: load must not cause a timeout."""
OVERSIZED = "x" * 300_000
"""A note that makes a message larger than the relays' default limit."""
RAISED_LIMIT = 1_048_576
"""A relay's size limit in bytes that admits every message."""
_PER_SECOND = 8
BROKER_OUTAGE = {"relay": "Paused", "consumer": "ConsumerPaused"}
"""The event that each role logs when the broker is unavailable."""
DATABASE_OUTAGE = {"relay": "StoreLost", "consumer": "ConsumerPaused", "orders": "refused"}
"""The event that each role logs when its database is unavailable."""


async def open_shop(stage: Stage, *, per_second: float = _PER_SECOND) -> Sequence[Actor]:
    """Start two relays, both consumers and three order services; return the services.

    The default rate is low enough for consumers on a busy machine to keep up, so that scenarios
    measure recovery time and not how fast a backlog drains.
    """
    for _ in range(2):
        stage.start("relay")
    stage.start_consumers()
    services = [stage.start("orders", per_second=per_second) for _ in range(3)]
    await stage.moving(10)
    return services


async def nobodys_fault(stage: Stage) -> None:
    """Drain the backlog, then check that the outage caused no attempt, failure or dead letter."""
    await stage.still()
    stage.check("no attempt was counted", inspection.attempts(stage.places) == 0)
    stage.check("no message became a dead letter", not inspection.reasons(stage.places))
    failed = sum(len(actor.said("HandlerFailed")) for actor in stage.actors_of("consumer"))
    stage.check("no handler failure was counted", failed == 0)


async def said_more(
    stage: Stage, actor: Actor, event: str, before: int, seconds: float = SOON
) -> None:
    """Wait until a process has logged `event` more than `before` times."""
    what = f"{actor.name} logs {event}"
    await stage.until(what, lambda: len(actor.said(event)) > before, seconds)


class Complaints:
    """Tracks which processes report an outage."""

    def __init__(self, stage: Stage, events: Mapping[str, str], *roles: str) -> None:
        """Record how often each process with these roles has logged its role's event."""
        self._stage = stage
        self._events = events
        self._before = [
            (actor, len(actor.said(events[role])))
            for role in roles
            for actor in stage.actors_of(role)
        ]

    async def of_all(self) -> None:
        """Wait until every process has reported a new outage. Raises Unmet on timeout."""
        for actor, before in self._before:
            await said_more(self._stage, actor, self._events[actor.brief.role], before)

    def parts(self) -> set[str]:
        """Return the roles in which some process has reported a new outage."""
        return {
            actor.brief.role
            for actor, before in self._before
            if len(actor.said(self._events[actor.brief.role])) > before
        }
