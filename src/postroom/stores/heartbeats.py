"""Decide which relays are alive. Pure functions, shared by all stores."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from postroom._internal.clock import nearest_moment
from postroom.store import RelayStatus


@dataclass(frozen=True, slots=True, kw_only=True)
class Heartbeat:
    """A relay's last heartbeat: its time, the lease's length, and the routes it can reach.

    Times and durations are in microseconds.
    """

    name: str
    seen_at: int
    lease: int
    suspected_at: int | None
    """When another relay first found the lease expired; a renewal clears it."""
    routes: Mapping[str, int]
    """By route: its `Load`, or 0 if it cannot reach it; a stored row may have a bool."""

    def expired(self, now: int) -> bool:
        """Whether the lease has expired, or the clock was set back to before the heartbeat."""
        return not self.seen_at <= now <= self.seen_at + self.lease

    def gone(self, now: int, renewal: int) -> bool:
        """Whether the lease was found expired at least one renewal ago, and is still expired."""
        seen = self.suspected_at
        return self.expired(now) and seen is not None and seen + renewal <= now

    def newly_expired(self, now: int) -> bool:
        """Whether the lease has expired and `suspected_at` has yet to record that."""
        seen = self.suspected_at
        return self.expired(now) and (seen is None or seen > now)

    def status(self, now: int, lanes: int) -> RelayStatus:
        """Return the relay's status, given the number of lanes it owns."""
        return RelayStatus(
            name=self.name,
            seen_at=nearest_moment(self.seen_at),
            alive=not self.expired(now),
            lanes=lanes,
            routes=tuple(self.routes),
            paused_routes=tuple(route for route, able in self.routes.items() if not able),
        )


def classify(
    heartbeats: Iterable[Heartbeat], now: int, renewal: int
) -> tuple[frozenset[str], frozenset[str]]:
    """Return the relays whose lanes are free, and those whose lease is newly found expired.

    One check is not enough: after a database stall all leases appear expired at once, and each
    healthy owner needs one renewal interval to send its heartbeat.
    """
    found = list(heartbeats)
    gone = frozenset(each.name for each in found if each.gone(now, renewal))
    return gone, frozenset(each.name for each in found if each.newly_expired(now)) - gone
