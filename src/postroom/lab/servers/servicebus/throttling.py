"""Credit limits per second, and the counters that tests read."""

import time
from collections import Counter, defaultdict
from dataclasses import dataclass

from postroom.lab.servers.servicebus.errors import Condition, Refused


@dataclass(slots=True)
class _Limit:
    per_second: int
    started: float
    strict: bool
    used: int = 0

    def has_credit(self, cost: int) -> bool:
        periods = int(time.monotonic() - self.started)
        self.started += periods
        self.used = max(0, self.used - periods * self.per_second)
        return self.used + (max(cost, 1) if self.strict else 1) <= self.per_second


class Meter:
    """Throttles and counts operations by entity path."""

    def __init__(self) -> None:
        """Start without limits."""
        self.counters: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._limits: dict[str, _Limit] = {}

    def limit(self, prefix: str, per_second: int | None, *, strict: bool = False) -> None:
        """Set or lift the limit that the entities with this prefix share."""
        if per_second is None:
            self._limits.pop(prefix, None)
        else:
            self._limits[prefix] = _Limit(per_second, time.monotonic(), strict)

    def blocked(self, path: str) -> bool:
        """Return whether the entity's limit is zero."""
        return any(limit.per_second == 0 for limit in self._limits_of(path))

    def take(self, path: str, cost: int) -> bool:
        """Use credits if any are left. Unless strict, a batch may use those of later seconds."""
        limits = self._limits_of(path)
        if not all(limit.has_credit(cost) for limit in limits):
            return False
        for limit in limits:
            limit.used += cost
        return True

    def charge(self, path: str, cost: int = 0) -> None:
        """Use credits, or raise Refused with server-busy."""
        if not self.take(path, cost):
            raise self.busy(path)

    def busy(self, path: str) -> Refused:
        """Count a throttled request and return its error."""
        self.counters[path]["throttled"] += 1
        return Refused(
            Condition.BUSY,
            "The request was terminated because the entity is being throttled. "
            "Error code: 50009. Please wait 2 seconds and try again.",
        )

    def _limits_of(self, path: str) -> list[_Limit]:
        return [limit for prefix, limit in self._limits.items() if path.startswith(prefix)]
