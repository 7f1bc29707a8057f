"""Grow a route's batches during a backlog, to spread the fixed cost of a round over more rows."""

from postroom.relay.intervals import Intervals
from postroom.relay.options import RelayOptions
from postroom.store import Store

_DEFAULT_BATCH = RelayOptions().batch
_DEFAULT_MAX_BATCH = 2_000
_MAX_ROUND = 0.5
"""Seconds that a grown batch may take: new messages of its lanes wait for it."""


class BatchSize:
    """Doubles after a full batch that was sent quickly, and halves after a slow or small one."""

    def __init__(self, store: Store, options: RelayOptions) -> None:
        """Start at `options.batch`."""
        self.current = options.batch
        self._options = options
        self._intervals = Intervals(store, options)
        self._postgresql = store.name == "postgresql"
        self._max_round = min(_MAX_ROUND, options.publish_timeout.total_seconds() / 10)

    def reset(self) -> None:
        """Return to the smallest size."""
        self.current = self._options.batch

    def record(self, *, sent: int, seconds: float) -> None:
        """Adapt to a round that took `seconds` to publish and settle this many messages."""
        if seconds > self._max_round or 4 * sent <= self.current:
            self.current = max(self.current // 2, self._options.batch)
        elif 2 * sent > self.current and 2 * seconds < self._max_round:
            self.current = min(self.current * 2, self._largest())

    def _largest(self) -> int:
        options = self._options
        if options.max_batch is not None:
            return options.max_batch
        # Elsewhere a long settle would delay others: SQLite's writers, or the process's other
        # outboxes. A `batch` that the user chose is a limit.
        grows = self._postgresql and not self._intervals.watched
        return _DEFAULT_MAX_BATCH if grows and options.batch == _DEFAULT_BATCH else options.batch
