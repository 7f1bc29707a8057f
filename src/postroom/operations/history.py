"""Tell from a database's audit log which inbox ids were pruned, and what operators discarded."""

import json
import re
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from postroom._internal.clock import to_micros
from postroom._internal.reconciling import Reconcilable
from postroom.consumer import Consumer
from postroom.operations.selection import ALL
from postroom.operations.sources import Sources
from postroom.store import AuditRecord, Retaining, Store, consumer_of

_PAGE = 200
_OVERLAP = 10
"""Records may commit in another order than that of their numbers."""
_INBOX_CUTOFF = re.compile(r"(?:^|, )inbox(?: of (.+?))? before (\d{4}-[^ ,]+)")
_SENT_CUTOFF = re.compile(r"^sent before ([^ ,]+)")
_INBOX_PRECISION = timedelta(seconds=1)
_NEVER = datetime(1970, 1, 1, tzinfo=UTC)


class AuditHistory:
    """Follows one audit log."""

    def __init__(self, store: Store) -> None:
        self.discarded: dict[str | None, set[str]] = defaultdict(set)
        """The discarded ids, by consumer."""
        self.sent_cutoff = _NEVER
        """Messages that were sent before then may be pruned."""
        self._store = store
        self._last_number = 0
        self._inbox_cutoffs: dict[str, datetime] = {}
        """The latest cutoff of a prune, by consumer; the empty name stands for all consumers."""

    async def update(self) -> None:
        """Read the new records."""
        async for record in self._new_records():
            with suppress(ValueError, TypeError, KeyError):  # another program's record
                self._read(record)

    async def _new_records(self) -> AsyncIterator[AuditRecord]:
        if not isinstance(self._store, Reconcilable):
            for record in await self._store.audit(limit=ALL):
                yield record
            return
        after = self._last_number - _OVERLAP
        while page := await self._store.audit_after(after, limit=_PAGE):
            for _, record in page:
                yield record
            after = self._last_number = page[-1][0]

    def _read(self, record: AuditRecord) -> None:
        if record.action == "prune":
            for cutoff in _SENT_CUTOFF.findall(record.detail):
                self.sent_cutoff = max(self.sent_cutoff, datetime.fromisoformat(cutoff))
            for name, cutoff in _INBOX_CUTOFF.findall(record.detail):
                before = min(datetime.fromisoformat(cutoff), record.at + timedelta(days=1))
                self._inbox_cutoffs[name] = max(self._inbox_cutoffs.get(name, _NEVER), before)
        elif record.action == "discard":
            detail = dict(json.loads(record.detail))
            self.discarded[detail.get("consumer") or consumer_of(detail["route"])].update(
                detail["ids"]
            )

    async def inbox_cutoffs(self, sources: Sources) -> dict[str, datetime]:
        """Return the times, by the outbox's clock, before which prunes have deleted ids.

        They are by consumer; the empty name stands for all consumers.
        """
        await self.update()
        margin = await self._skew(sources) + _INBOX_PRECISION
        return {name: cutoff + margin for name, cutoff in self._inbox_cutoffs.items()}

    async def _skew(self, sources: Sources) -> timedelta:
        now = await self._store.now()
        return await sources.main.store.now() - now

    async def pruned_before(self, sources: Sources, consumer: Consumer) -> int:
        """Return the time, by the outbox's clock, before which a missing id proves nothing."""
        cutoffs = await self.inbox_cutoffs(sources)
        store, name = self._store, consumer.name
        recorded = await store.retention_of(name) if isinstance(store, Retaining) else None
        retention = recorded or consumer.retention or sources.postroom.settings.retention.inbox
        inboxes = await store.inboxes(window=retention)
        now = await store.now()
        # A job of the user's own may delete old ids without an audit record.
        oldest = next((inbox.first_at for inbox in inboxes if inbox.consumer == name), now)
        assumed = min(oldest, now - retention) + await self._skew(sources) + _INBOX_PRECISION
        return to_micros(max(assumed, cutoffs.get(name, _NEVER), cutoffs.get("", _NEVER)))
