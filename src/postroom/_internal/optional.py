"""Call a store's optional methods, with the fallback or the refusal for a store that lacks them.

These take the user's own store, so a proxy or a subclass is used as it is. Code that takes another
path without a protocol, or must tell "unknown" from "none", tests for it with `isinstance`.
"""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta

from postroom._internal.positions import Positioned
from postroom._internal.pruning import VersionAges
from postroom.abilities.archiving import Archivable
from postroom.abilities.reconciling import Reconcilable
from postroom.abilities.tasks import RunsTasks, ScheduleRecord
from postroom.abilities.workers import RecordsWorkers, Worker
from postroom.errors import InvalidOperation, SchemaMismatch, StoreError
from postroom.lane import Pause
from postroom.store import (
    AuditWriter,
    Failure,
    FailureLog,
    InboxLookup,
    Pausable,
    QuickStats,
    Retaining,
    Stats,
    Store,
    Upgradable,
)

# Fallbacks


async def quick_stats(store: Store) -> Stats:
    """Return the store's stats, without counting sent and inbox rows if it can avoid that."""
    return await (store.quick_stats() if isinstance(store, QuickStats) else store.stats())


async def pending_migrations(store: Store) -> Sequence[str]:
    """Return the optional migrations that were not applied."""
    return await store.pending_migrations() if isinstance(store, Upgradable) else ()


async def pauses(store: object) -> dict[str, Pause]:
    """Return the operators' pauses, sorted by route."""
    found = await store.pauses() if isinstance(store, Pausable) else ()
    return {pause.route: pause for pause in sorted(found, key=lambda pause: pause.route)}


async def is_known_handled(store: Store, message_id: str) -> bool:
    """Return whether the store can tell that some consumer has handled the message."""
    return isinstance(store, InboxLookup) and bool(await store.handled(message_id))


async def failures(store: object, message_id: str) -> Sequence[Failure]:
    """Return the message's recorded failures."""
    return await store.failures(message_id) if isinstance(store, FailureLog) else ()


async def retention_of(store: Store, consumer: str) -> timedelta | None:
    """Return the consumer's recorded inbox retention."""
    return await store.retention_of(consumer) if isinstance(store, Retaining) else None


async def consumers_with_state(store: Store, *, before: datetime) -> Collection[str]:
    """Return the consumers that are known to have key versions or start counts from before then."""
    return await store.consumers_with_state(before=before) if isinstance(store, VersionAges) else ()


async def last_version_change(store: Store, consumer: str, *, before: datetime) -> datetime | None:
    """Return the time of the consumer's newest key version from before then, if known."""
    if not isinstance(store, VersionAges):
        return None
    return await store.last_version_change(consumer, before=before)


async def first_seqs(store: Store, seqs: Sequence[int]) -> Mapping[int, int] | None:
    """Return the first seq of those rows that a replay has moved; None if that is unknown."""
    return await store.first_seqs(seqs) if isinstance(store, Positioned) else None


async def schedules(store: Store) -> Sequence[ScheduleRecord]:
    """Return the records of periodic tasks; raises SchemaMismatch without their table."""
    return await store.schedules() if isinstance(store, RunsTasks) else ()


async def workers(store: Store) -> Sequence[Worker]:
    """Return the recorded workers; none without their table or its grant."""
    try:
        return await store.workers() if isinstance(store, RecordsWorkers) else ()
    except SchemaMismatch:
        return ()


# Refusals


def audit_writer(store: Store) -> AuditWriter:
    """Return the store, or raise StoreError."""
    if not isinstance(store, AuditWriter):
        raise StoreError(f"the {store.name} store cannot add to its audit log")
    return store


def archivable(store: Store) -> Archivable:
    """Return the store, or raise InvalidOperation."""
    if not isinstance(store, Archivable):
        raise InvalidOperation(f"the {store.name} store driver does not support archives")
    return store


def reconcilable(store: Store) -> Reconcilable:
    """Return the store, or raise InvalidOperation."""
    if not isinstance(store, Reconcilable):
        raise InvalidOperation(f"the {store.name} store driver does not support reconcile")
    return store
