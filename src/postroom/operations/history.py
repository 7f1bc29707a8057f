"""Tell from a database's records what was pruned, discarded and replayed."""

import json
from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

from postroom._internal.clock import to_micros
from postroom.consumer import Consumer
from postroom.operations.sources import Database, Sources
from postroom.store import POSITIONS_KEPT, AuditRecord, Store, consumer_of
from postroom.store.audit_reader import AuditReader
from postroom.store.consumers import INBOX_PRECISION
from postroom.store.reconciling import SentRow

_NEVER = datetime(1970, 1, 1, tzinfo=UTC)


class Replays:
    """The filters of past replays, which tell the rows that may have got a new seq."""

    def __init__(self) -> None:
        self._ids: dict[str | None, set[str]] = defaultdict(set)
        """By route; None stands for any."""
        self._times: dict[tuple[str | None, str | None], list[int]] = defaultdict(list)
        """When the replays without ids ran, by route and key."""

    def add(self, filters: Mapping[str, Any], at: datetime) -> None:
        """Note a replay."""
        if "ids" in filters:
            self._ids[filters.get("route")].update(filters["ids"])
        else:
            insort(self._times[filters.get("route"), filters.get("key")], to_micros(at))

    def may_have_moved(self, row: SentRow) -> bool:
        """Return whether one named the row, or matched it between its put and its last publish."""
        for route in (row.route, None):
            if row.id in self._ids.get(route, ()):
                return True
            for key in (row.key, None):
                times = self._times.get((route, key), [])
                if times and bisect_left(times, row.due_at) < bisect_left(times, row.sent_at + 1):
                    return True
        return False


class AuditHistory:
    """Follows one audit log."""

    def __init__(self, store: Store) -> None:
        self.discarded: dict[str | None, set[str]] = defaultdict(set)
        """The discarded ids, by consumer."""
        self.sent_cutoff = _NEVER
        """Messages that were sent before then may be pruned."""
        self.replays = Replays()
        self.replays_without_positions = Replays()
        """Those whose audit record lacks `POSITIONS_KEPT`, as after a replay from an archive."""
        self.store = store
        self._audit = AuditReader(store)

    async def update(self) -> None:
        """Read the new records."""
        self.sent_cutoff = (await self.store.pruned()).sent_before or _NEVER
        async for record in self._audit.new_records():
            with suppress(ValueError, TypeError, KeyError):  # another program's record
                self._read(record)

    def _read(self, record: AuditRecord) -> None:
        if record.action in {"replay", "reprocess"}:
            filters = json.loads(record.detail) if record.detail.startswith("{") else {}
            if "broker" not in filters:
                self.replays.add(filters, record.at)
                if not filters.get(POSITIONS_KEPT):
                    self.replays_without_positions.add(filters, record.at)
        elif record.action == "discard":
            detail = dict(json.loads(record.detail))
            self.discarded[detail.get("consumer") or consumer_of(detail["route"])].update(
                detail["ids"]
            )

    async def inbox_cutoffs(self, sources: Sources) -> dict[str, datetime]:
        """Return the times, by the outbox's clock, before which prunes have deleted ids.

        They are by consumer; the empty name stands for all consumers.
        """
        cutoffs = (await self.store.pruned()).inbox_before
        margin = await self._skew(sources) + INBOX_PRECISION
        return {name: cutoff + margin for name, cutoff in cutoffs.items()}

    async def _skew(self, sources: Sources) -> timedelta:
        now = await self.store.now()
        return await sources.main.store.now() - now

    async def pruned_before(self, sources: Sources, consumer: Consumer) -> int:
        """Return the time, by the outbox's clock, before which a missing id proves nothing."""
        cutoffs = await self.inbox_cutoffs(sources)
        store, name = self.store, consumer.name
        recorded = await self.store.retention_of(name)
        retention = recorded or consumer.retention or sources.postroom.settings.retention.inbox
        inboxes = await store.inboxes(window=retention)
        now = await store.now()
        # A job of the user's own may delete old ids without an audit record.
        oldest = next((inbox.first_at for inbox in inboxes if inbox.consumer == name), now)
        assumed = min(oldest, now - retention) + await self._skew(sources) + INBOX_PRECISION
        return to_micros(max(assumed, cutoffs.get(name, _NEVER), cutoffs.get("", _NEVER)))


class PruneCutoff(NamedTuple):
    """A prune has deleted the ids from before a time, which is by the outbox's clock."""

    before: datetime
    consumer: str
    """Empty for all consumers of the database."""
    database: Database

    def covers(self, consumer: str, home: Database) -> bool:
        """Return whether it applies to this consumer's inbox."""
        return self.database is home and self.consumer in {"", consumer}


async def prune_cutoffs(sources: Sources) -> list[PruneCutoff]:
    """Return the recorded cutoffs of all databases that are up, the latest first."""

    async def recorded(store: Store) -> list[tuple[str, datetime]]:
        return list((await AuditHistory(store).inbox_cutoffs(sources)).items())

    records = await sources.optional("the cutoffs of prunes", recorded)
    cutoffs = [PruneCutoff(before, name, database) for database, (name, before) in records]
    return sorted(cutoffs, key=lambda cutoff: (cutoff.before, cutoff.consumer), reverse=True)
