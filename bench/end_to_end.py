"""Latency from commit to effect when idle and at half load, and the peak throughput."""

import random
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

from bench import fixtures, timestamps
from bench.processes import TIMEOUT
from bench.report import Result, quantile
from bench.scale import Scale

EFFECTS = "effects"
"""The file in which a consumer notes when each effect was committed."""

_WINDOW = 1_000
"""Messages under way at most while the highest rate is looked for."""
_GAP = (0.02, 0.05)
"""Seconds between two messages of an idle shop."""
_WARM_UP = 0.5
"""Seconds of work before the first is measured."""


class LoadGenerator:
    """Commits orders, and looks up when their effects were committed elsewhere."""

    def __init__(self, directory: Path, commit: Callable[[fixtures.OrderPlaced], object]) -> None:
        """Let `commit` commit an order with its message; a consumer notes the effects there."""
        self._effects = directory / EFFECTS
        self._commit = commit
        self.committed: dict[int, float] = {}
        """When each order was committed, by its number."""
        self.alone = range(0)
        """The numbers of the orders that an idle shop took."""

    def results(self, title: str, scale: Scale) -> Iterator[Result]:
        """Measure an idle shop, then a saturated one, then one at half of that rate."""
        self.saturated(_WARM_UP)
        idle = self.idle(scale.idle_messages)
        peak = self.saturated(scale.peak_seconds)
        half = self.paced(peak / 2, scale.half_seconds)
        name = f"{title}commit to effect"
        for what, millis, part, goal in (
            ("idle, p50", idle, 0.5, 10.0),
            ("idle, p99", idle, 0.99, 50.0),
            ("half load, p50", half, 0.5, None),
            ("half load, p99", half, 0.99, 250.0),
        ):
            value = quantile(millis, part)
            yield Result(name=f"{name}, {what}{scale.suffix}", value=value, unit="ms", goal=goal)
        name = f"{title}highest sustained rate{scale.suffix}"
        yield Result(name=name, value=peak, unit="messages/s")

    def order(self) -> None:
        """Commit an order and its message."""
        order = fixtures.order(len(self.committed) + 1)
        self._commit(order)
        self.committed[order.number] = timestamps.now()

    def settled(self) -> None:
        """Wait until everything has taken effect."""
        until = timestamps.now() + TIMEOUT
        while self._under_way() > 0:
            if timestamps.now() > until:
                raise RuntimeError(f"{self._under_way()} messages did not take effect")
            time.sleep(0.005)

    def idle(self, count: int) -> list[float]:
        """Return milliseconds from commit to effect, one message at a time."""
        before = len(self.committed)
        chance = random.Random(1)  # noqa: S311 - so that no poll falls into step with it
        for _ in range(count):
            self.order()
            time.sleep(chance.uniform(*_GAP))
        self.alone = range(before + 1, before + count + 1)
        return self._millis(before)

    def saturated(self, seconds: float) -> float:
        """Return how many effects a second came while there was always more to do."""
        self._keep_busy(min(seconds / 4, 2.0))
        before, began = timestamps.count(self._effects), timestamps.now()
        self._keep_busy(seconds)
        rate = (timestamps.count(self._effects) - before) / (timestamps.now() - began)
        self.settled()
        return rate

    def paced(self, rate: float, seconds: float) -> list[float]:
        """Return milliseconds from commit to effect, at that many orders a second."""
        before, began = len(self.committed), timestamps.now()
        while (elapsed := timestamps.now() - began) < seconds:
            if len(self.committed) - before < elapsed * rate:
                self.order()
            else:
                time.sleep(0.2 / rate)
        return self._millis(before)

    def _keep_busy(self, seconds: float) -> None:
        until = timestamps.now() + seconds
        while timestamps.now() < until:
            if self._under_way() < _WINDOW:
                self.order()
            else:
                time.sleep(0.002)

    def _under_way(self) -> int:
        return len(self.committed) - timestamps.count(self._effects)

    def _millis(self, before: int) -> list[float]:
        self.settled()
        effects: Mapping[int, float] = timestamps.read(self._effects)
        return [
            (effects[number] - moment) * 1000
            for number, moment in self.committed.items()
            if number > before
        ]
