"""Aliases of the status values, which are defined in `postroom.store`."""

from postroom.store import AuditRecord, InboxStatus, RelayStatus, Stats

__all__ = ["AuditRecord", "InboxStatus", "RelayStatus", "Stats"]
