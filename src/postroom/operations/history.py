"""Tell from a database's audit log which inbox ids were pruned, and what operators discarded."""

import json
import re
from collections import defaultdict
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from postroom._internal.clock import to_micros
from postroom._internal.reconciling import Reconcilable
from postroom.consumer import Consumer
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
        self._inbox_cutoffs: dict[str, datetime] = defaultdict(lambda: _NEVER)
        """The latest cutoff of a prune, by consumer; the empty name stands for all consumers."""

    async def update(self) -> None:
        """Read the new records."""
        after = self._last_number - _OVERLAP
        while isinstance(self._store, Reconcilable) and (
            page := await self._store.audit_after(after, limit=_PAGE)
        ):
            for _, record in page:
                with suppress(ValueError, TypeError, KeyError):  # another program's record
                    self._read(record)
            after = self._last_number = page[-1][0]

    def _read(self, record: AuditRecord) -> None:
        if record.action == "prune":
            for cutoff in _SENT_CUTOFF.findall(record.detail):
                self.sent_cutoff = max(self.sent_cutoff, datetime.fromisoformat(cutoff))
            for name, cutoff in _INBOX_CUTOFF.findall(record.detail):
                before = min(datetime.fromisoformat(cutoff), record.at + timedelta(days=1))
                self._inbox_cutoffs[name] = max(self._inbox_cutoffs[name], before)
        elif record.action == "discard":
            detail = dict(json.loads(record.detail))
            self.discarded[detail.get("consumer") or consumer_of(detail["route"])].update(
                detail["ids"]
            )

    def inbox_cutoff(self, consumer: str) -> datetime:
        """Return the time before which a prune may have deleted this consumer's ids."""
        return max(self._inbox_cutoffs[consumer], self._inbox_cutoffs[""]) + _INBOX_PRECISION

    async def pruned_before(self, sources: Sources, consumer: Consumer) -> int:
        """Return the time, by the outbox's clock, before which a missing id proves nothing."""
        await self.update()
        store, name = self._store, consumer.name
        recorded = await store.retention_of(name) if isinstance(store, Retaining) else None
        retention = recorded or consumer.retention or sources.postroom.settings.retention.inbox
        inboxes = await store.inboxes(window=retention)
        now = await store.now()
        skew = await sources.main.store.now() - now
        # A job of the user's own may delete old ids without an audit record.
        oldest = next((inbox.first_at for inbox in inboxes if inbox.consumer == name), now)
        cutoff = max(self.inbox_cutoff(name), min(oldest, now - retention) + _INBOX_PRECISION)
        return to_micros(cutoff + skew)
