"""Read an audit log once, and then only the records that were added."""

from collections.abc import AsyncIterator

from postroom.store import AuditRecord, Store

_PAGE = 200
_OVERLAP = 10
"""Records may commit in another order than that of their numbers."""


class AuditReader:
    """Follows one audit log; it may yield a record more than once."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._last_number = 0

    async def new_records(self) -> AsyncIterator[AuditRecord]:
        """Yield the records since the last call."""
        store = self._store
        page = await store.audit_after(self._last_number - _OVERLAP, limit=_PAGE)
        if self._last_number and not page:
            # After a restore, new records reuse the numbers of lost ones.
            self._last_number = 0
            page = await store.audit_after(0, limit=_PAGE)
        while page:
            for _, record in page:
                yield record
            self._last_number = page[-1][0]
            if len(page) < _PAGE:
                return
            page = await store.audit_after(self._last_number, limit=_PAGE)
