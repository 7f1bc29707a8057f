"""Options of a relay."""

from dataclasses import dataclass, field
from datetime import timedelta

from postroom._internal.arguments import check_fields
from postroom._internal.clock import check_span
from postroom._internal.durations import convert_durations
from postroom.policies.retry import Backoff


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayOptions:
    """The intervals, timeouts and batch sizes of a relay."""

    lease: timedelta = timedelta(seconds=15)
    """Time without a renewal after which other relays may take this relay's lanes."""
    renewal: timedelta = timedelta(seconds=5)
    """Maximum time between lease renewals; an expired lease must be seen twice, this far apart."""
    share: timedelta = timedelta(seconds=1)
    """Interval for rebalancing lanes among relays, if shorter than `renewal`."""
    batch: int = 500
    """Messages read and published together."""
    max_batch: int | None = None
    """The size to which batches grow during a backlog. By default 2,000 for a single outbox on
    PostgreSQL with the default `batch`; otherwise they do not grow."""
    max_batch_bytes: int = 8 * 1024 * 1024
    """Maximum payload bytes per batch."""
    overlap: int = 2
    """Batches in flight per route; with 2, one is read while the other waits for the broker."""
    publish_timeout: timedelta = timedelta(seconds=5)
    """Timeout for one call to the broker."""
    poll: timedelta = timedelta(seconds=1)
    """Maximum time between two polls of the outbox; a wake-up triggers an earlier one."""
    sweep: timedelta = timedelta(seconds=1)
    """Interval of the sweep that frees held rows that nothing blocks."""
    idle_poll: timedelta = timedelta(seconds=20)
    """Maximum time between full sweeps of an idle route; on a shared pool, also between polls."""
    keep_sent: bool = True
    """Whether to keep sent rows until they are pruned, instead of deleting them immediately."""
    suspect_after: int = 2
    """Consecutive unknown outcomes after which a message is published alone."""
    probe: Backoff = field(
        default_factory=lambda: Backoff(
            initial=timedelta(milliseconds=200), factor=1.5, maximum=timedelta(seconds=10)
        )
    )
    """Backoff between probes of an unreachable broker or database."""

    def __post_init__(self) -> None:
        """Reject values with which a healthy relay would lose its lease or publish past it."""
        convert_durations(
            self, "lease", "renewal", "share", "publish_timeout", "poll", "sweep", "idle_poll"
        )
        check_fields(self)
        check_span("lease", self.lease, least=timedelta(milliseconds=100))
        for name in ("share", "poll", "sweep"):
            check_span(name, getattr(self, name))
        check_span("idle_poll", self.idle_poll, least=timedelta(milliseconds=1))
        if not timedelta(0) < self.renewal * 2 < self.lease:
            raise ValueError("renewal must be positive and less than half of the lease")
        if not timedelta(0) < self.publish_timeout <= self.lease - self.renewal:
            raise ValueError("publish_timeout must be positive and at most lease - renewal")
        if min(self.share, self.poll, self.sweep) <= timedelta(0):
            raise ValueError("share, poll and sweep must be positive")
        if min(self.batch, self.overlap, self.max_batch_bytes, self.suspect_after) < 1:
            raise ValueError("batch, overlap, max_batch_bytes and suspect_after must be at least 1")
        if self.max_batch is not None and self.max_batch < self.batch:
            raise ValueError(f"max_batch must be at least batch, which is {self.batch}")
