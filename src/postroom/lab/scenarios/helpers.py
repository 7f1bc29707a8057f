"""Constants, steps and checks that several scenarios share."""

from collections.abc import Mapping, Sequence
from typing import Any

from postroom.lab import inspection
from postroom.lab.harness import Harness
from postroom.lab.processes import Process

RECOVERY_TIMEOUT = 10
"""The recovery deadline in seconds."""
LONG_LEASE: Mapping[str, Any] = {"lease": 60, "publish_timeout": 15}
"""For a relay whose duplicates or attempts are counted: load must not cause a timeout."""
OVERSIZED = "x" * 150_000
"""A note that makes a message larger than the relays' default limit, but not than SNS's."""
RAISED_LIMIT = 1_048_576
"""A relay's size limit in bytes that admits every message."""
_PER_SECOND = 8
BROKER_OUTAGE = {"relay": "Paused", "consumer": "ConsumerPaused"}
"""The event that each role logs when the broker is unavailable."""
DATABASE_OUTAGE = {"relay": "StoreLost", "consumer": "ConsumerPaused", "orders": "refused"}
"""The event that each role logs when its database is unavailable."""


async def open_shop(
    harness: Harness, *, per_second: float = _PER_SECOND, orders: int = 0
) -> Sequence[Process]:
    """Start two relays, both consumers and three order services; return the services.

    The default rate is low enough for consumers on a busy machine to keep up, so that scenarios
    measure recovery time and not how fast a backlog drains. At a higher rate, limit the backlog
    with `orders`, the number that each service places; 0 means no limit.
    """
    for _ in range(2):
        harness.start("relay")
    harness.start_consumers()
    services = [harness.start("orders", per_second=per_second, orders=orders) for _ in range(3)]
    await harness.wait_for_effects(10)
    for consumer in harness.with_role("consumer"):  # or a fault would meet its start
        await wait_for_event(harness, consumer, "Committed", 0, seconds=30)
    return services


async def check_no_attempts(harness: Harness) -> None:
    """Drain the backlog, then check that the outage caused no attempt, failure or dead letter."""
    await harness.drain()
    harness.check("no attempt was counted", inspection.attempts(harness.env) == 0)
    harness.check("no message became a dead letter", not inspection.reasons(harness.env))
    failed = sum(len(process.logged("HandlerFailed")) for process in harness.with_role("consumer"))
    harness.check("no handler failure was counted", failed == 0)


async def wait_for_event(
    harness: Harness, process: Process, event: str, before: int, seconds: float = RECOVERY_TIMEOUT
) -> None:
    """Wait until a process has logged `event` more than `before` times."""
    what = f"{process.name} logs {event}"
    await harness.wait_until(what, lambda: len(process.logged(event)) > before, seconds)


async def wait_until_relays_send(harness: Harness) -> None:
    """Wait until each relay has sent a message.

    Give the scenario `customers=40`: with fewer keys, one relay sometimes owns all their lanes.
    """
    relays = harness.with_role("relay")
    await harness.wait_until(
        "all relays send", lambda: all(relay.logged("Sent") for relay in relays)
    )


class OutageReports:
    """Tracks which processes report an outage."""

    def __init__(self, harness: Harness, events: Mapping[str, str], *roles: str) -> None:
        """Record how often each process with these roles has logged its role's event."""
        self._harness = harness
        self._events = events
        self._before = [
            (process, len(process.logged(events[role])))
            for role in roles
            for process in harness.with_role(role)
        ]

    async def wait_for_all(self) -> None:
        """Wait until every process has reported a new outage. Raises WaitTimeout on timeout."""
        for process, before in self._before:
            await wait_for_event(self._harness, process, self._events[process.config.role], before)

    def roles(self) -> set[str]:
        """Return the roles in which some process has reported a new outage."""
        return {
            process.config.role
            for process, before in self._before
            if len(process.logged(self._events[process.config.role])) > before
        }
