"""The embedded broker as a shop's broker, inspected with SQL."""

from collections.abc import Collection, Mapping, Sequence
from datetime import timedelta
from pathlib import Path

from postroom.brokers.sqlite import EmbeddedBroker
from postroom.lab.async_helpers import connected
from postroom.lab.brokers.base import LEASE, DeadLetter
from postroom.lab.databases.sqlite import SqliteDatabase
from postroom.lab.shop import TOPIC

_ARRIVALS = """
CREATE TABLE IF NOT EXISTS lab_arrival (id TEXT NOT NULL, at TEXT DEFAULT CURRENT_TIMESTAMP);
CREATE TRIGGER IF NOT EXISTS lab_arrival AFTER INSERT ON message WHEN new.only_grp IS NULL
BEGIN INSERT INTO lab_arrival (id) VALUES (new.id); END;
"""


class EmbeddedShop:
    """The `ShopBroker` for the embedded broker."""

    topic = TOPIC
    reports_unacked = True
    lease = LEASE

    def __init__(self, path: Path) -> None:
        """Use this file, whose folder must exist."""
        self._path = path
        self._database = SqliteDatabase(path)

    def client(self, *, max_message_bytes: int = 262_144) -> EmbeddedBroker:
        """Return the driver."""
        return EmbeddedBroker(
            self._path,
            lease=timedelta(seconds=2),
            max_message_bytes=max_message_bytes,
            busy_timeout=timedelta(seconds=1),
        )

    async def create(self, groups: Sequence[str]) -> None:
        """Create the file, the groups, and a trigger that records arrivals."""
        async with connected(self.client()) as broker:
            # Only a write creates the file, and `groups` may be empty.
            await broker.drop_group("nobody")
            for group in groups:
                async with broker.subscribe([TOPIC], group=group, prefetch=1):
                    pass
        self._database.create(_ARRIVALS)

    def arrivals(self) -> Sequence[str]:
        """Return the ids that the trigger recorded."""
        rows = self._database.read("SELECT id FROM lab_arrival ORDER BY rowid")
        return [id_ for (id_,) in rows]

    def left(self) -> tuple[int, str]:
        """Count the deliveries, and how often they were tried."""
        ((count, tried),) = self._database.read(
            "SELECT count(*), coalesce(sum(handed_out + attempts), 0) FROM delivery"
        )
        return count, str(tried)

    def waiting(self) -> Mapping[str, Collection[str]]:
        """Return the ids of the remaining deliveries, by group."""
        groups: dict[str, set[str]] = {}
        for group, id_ in self._database.read(
            "SELECT grp, id FROM delivery JOIN message USING (position)"
        ):
            groups.setdefault(group, set()).add(id_)
        return groups

    def dead_letters(self) -> Sequence[DeadLetter]:
        """Return the dead letters."""
        return [
            DeadLetter(
                group=group, message_id=id_, key=key, reason=reason, died_at=died_at / 1_000_000
            )
            for group, id_, key, reason, died_at in self._database.read(
                "SELECT grp, id, key, reason, died_at FROM dead_letter"
            )
        ]

    def remove(self) -> None:
        """Do nothing: the file is removed with its folder."""

    def close(self) -> None:
        """Do nothing: nothing is kept open."""
