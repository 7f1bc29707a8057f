"""Send consumer heartbeats, and detect and remove dead consumers."""

from collections.abc import Sequence
from dataclasses import dataclass
from sqlite3 import Connection

from postroom.brokers.sqlite.deliveries import Consumer, record_heartbeat, remove


@dataclass(frozen=True, slots=True)
class _Observation:
    seen_at: int
    first: float


class Heartbeats:
    """Renews this process's consumers and removes dead ones, which requeues their deliveries.

    A consumer is dead if its lease has expired by the wall clock *and* it sent no heartbeat between
    two of our renewals. Because the wall clock can be set back, it is also dead if we observed no
    heartbeat for a whole lease of monotonic time. If our own renewal was late (the file was locked,
    the machine slept), we discard our observations, because the other consumers may have been
    delayed too.
    """

    def __init__(self, *, late: float) -> None:
        """Treat renewals that are more than `late` seconds apart as late."""
        self._late = late
        self._last = 0.0
        self._observations: dict[str, _Observation] = {}

    def heartbeat(
        self, connection: Connection, ours: Sequence[Consumer], *, now: int, elapsed: float
    ) -> None:
        """Renew our consumers and remove dead ones. `elapsed` is monotonic time in seconds."""
        if elapsed - self._last > self._late:
            self._observations = {}
        self._last = elapsed
        for consumer in ours:
            record_heartbeat(connection, consumer, now)
        rows = connection.execute("SELECT name, seen_at, lease FROM consumer").fetchall()
        before, self._observations = self._observations, {}
        own = {consumer.name for consumer in ours}
        dead: list[str] = []
        for name, seen_at, lease in rows:
            if name in own:
                continue
            observation = before.get(name)
            if observation is None or observation.seen_at != seen_at:
                observation = _Observation(seen_at, elapsed)
            elif seen_at + lease < now or elapsed - observation.first > lease / 1_000_000:
                dead.append(name)
            self._observations[name] = observation
        remove(connection, dead)
