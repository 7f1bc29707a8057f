"""`Abilities`: a store's optional protocols, with the fallback or refusal where it lacks one."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Protocol, runtime_checkable

from postroom.errors import InvalidOperation, SchemaMismatch, StoreError, StoreUnavailable
from postroom.message import State
from postroom.store import (
    AuditWriter,
    Failure,
    FailureLog,
    InboxLookup,
    Pausable,
    Query,
    QuickStats,
    Retaining,
    Searchable,
    Stats,
    Store,
    Upgradable,
    consumer_of,
)
from postroom.store.archiving import Archivable
from postroom.store.browsing import Browsable, RangeSearchable
from postroom.store.erasing import Erasable
from postroom.store.lane import Pause
from postroom.store.reconciling import Reconcilable
from postroom.store.store_extensions import Positioned, VersionAges
from postroom.store.tasks import RunsTasks, ScheduleRecord
from postroom.store.workers import RecordsWorkers, Worker, fingerprint


@runtime_checkable
class KeepsCancellations(RecordsWorkers, Protocol):
    """Internal: without it, a cancellation ends one attempt, and waiting messages have none."""

    async def cancellations(self, consumer: str) -> Mapping[str, str]:
        """Return the actors of the requests to `all_workers`, by the message's fingerprint."""
        ...

    async def clear_cancellations(self, consumer: str, fingerprints: Collection[str]) -> None:
        """Let these messages run again."""
        ...

    async def make_due(self, seq: int) -> None:
        """End the delay of a scheduled or waiting row."""
        ...

    async def unschedule(self, seq: int) -> None:
        """Turn a scheduled row into a waiting one with the same due time, which no put joins."""
        ...

    async def existing_seqs(self, seqs: Sequence[int]) -> Collection[int]:
        """Return those whose rows have not been deleted."""
        ...


class Abilities:
    """What a store can do beyond `Store`; make one where a store enters, and pass it on.

    Each attribute is the user's own store, or None if it lacks that protocol, so no call bypasses
    a proxy or a subclass. Use a method unless "unknown" must be told from "none".
    """

    def __init__(self, store: Store) -> None:
        self.store = store
        self.browsable = store if isinstance(store, Browsable) else None
        self.cancellations = store if isinstance(store, KeepsCancellations) else None
        self.erasable = store if isinstance(store, Erasable) else None
        self.failure_log = store if isinstance(store, FailureLog) else None
        self.inbox_lookup = store if isinstance(store, InboxLookup) else None
        self.pausable = store if isinstance(store, Pausable) else None
        self.positioned = store if isinstance(store, Positioned) else None
        self.range_searchable = store if isinstance(store, RangeSearchable) else None
        self.reconcilable = store if isinstance(store, Reconcilable) else None
        self.searchable = store if isinstance(store, Searchable) else None
        self.worker_records = store if isinstance(store, RecordsWorkers) else None
        self._ages = store if isinstance(store, VersionAges) else None

    # Fallbacks

    async def quick_stats(self) -> Stats:
        """Return the store's stats, without counting sent and inbox rows if it can avoid that."""
        store = self.store
        return await (store.quick_stats() if isinstance(store, QuickStats) else store.stats())

    async def pending_migrations(self) -> Sequence[str]:
        """Return the optional migrations that were not applied."""
        return await self.store.pending_migrations() if isinstance(self.store, Upgradable) else ()

    async def pauses(self) -> dict[str, Pause]:
        """Return the operators' pauses, sorted by route."""
        pauses = () if self.pausable is None else await self.pausable.pauses()
        return {pause.route: pause for pause in sorted(pauses, key=lambda pause: pause.route)}

    async def handled(self, message_id: str) -> Mapping[str, datetime]:
        """Return when each consumer is known to have handled the message."""
        return {} if self.inbox_lookup is None else await self.inbox_lookup.handled(message_id)

    async def failures(self, message_id: str) -> Sequence[Failure]:
        """Return the message's recorded failures."""
        return () if self.failure_log is None else await self.failure_log.failures(message_id)

    async def retention_of(self, consumer: str) -> timedelta | None:
        """Return the consumer's recorded inbox retention."""
        store = self.store
        return await store.retention_of(consumer) if isinstance(store, Retaining) else None

    async def consumers_with_state(self, *, before: datetime) -> Collection[str]:
        """Return the consumers known to have key versions or start counts from before then."""
        return () if self._ages is None else await self._ages.consumers_with_state(before=before)

    async def last_version_change(self, consumer: str, *, before: datetime) -> datetime | None:
        """Return the time of the consumer's newest key version from before then, if known."""
        ages = self._ages
        return None if ages is None else await ages.last_version_change(consumer, before=before)

    async def first_seqs(self, seqs: Sequence[int]) -> Mapping[int, int] | None:
        """Return the first seq of those rows that a replay has moved; None if that is unknown."""
        return None if self.positioned is None else await self.positioned.first_seqs(seqs)

    async def schedules(self) -> Sequence[ScheduleRecord]:
        """Return the records of periodic tasks; raises SchemaMismatch without their table."""
        return await self.store.schedules() if isinstance(self.store, RunsTasks) else ()

    async def workers(self) -> Sequence[Worker]:
        """Return the recorded workers; none without their table or its grant."""
        try:
            return () if self.worker_records is None else await self.worker_records.workers()
        except SchemaMismatch:
            return ()

    async def cancelled(self, consumer: str) -> Mapping[str, str]:
        """Return the consumer's cancellations; none without their table or its grant."""
        store = self.cancellations
        try:
            return {} if store is None else await store.cancellations(consumer)
        except StoreUnavailable:
            raise
        except StoreError:
            return {}

    async def clear_cancellations(self, consumer: str, message_ids: Collection[str]) -> None:
        """Let those of the messages that were cancelled run again."""
        cancelled = (await self.cancelled(consumer)).keys() & map(fingerprint, message_ids)
        if cancelled and self.cancellations is not None:
            await self.cancellations.clear_cancellations(consumer, cancelled)

    async def maybe_cancelled(self, query: Query, limit: int) -> dict[str, list[str]]:
        """Return the ids of the matching dead rows by consumer, unless none can be cancelled."""
        named = consumer_of(query.route or "")
        if query.route is not None and not (named and await self.cancelled(named)):
            return {}
        ids: dict[str, list[str]] = {}
        query = replace(query, states=query.states or [State.DEAD])
        for row in await self.store.find(query, limit=limit):
            if row.state is State.DEAD and (consumer := consumer_of(row.route)):
                ids.setdefault(consumer, []).append(row.message.id)
        return ids

    async def clear_before_replay(self, query: Query, limit: int) -> None:
        """Let the matching dead rows run; done later, a worker could make them dead again."""
        for consumer, ids in (await self.maybe_cancelled(query, limit)).items():
            await self.clear_cancellations(consumer, ids)

    # Refusals

    def require_audit_writer(self) -> AuditWriter:
        """Return the store, or raise StoreError."""
        if not isinstance(store := self.store, AuditWriter):
            raise StoreError(f"the {store.name} store cannot add to its audit log")
        return store

    def require_archivable(self) -> Archivable:
        """Return the store, or raise InvalidOperation."""
        if not isinstance(store := self.store, Archivable):
            raise InvalidOperation(f"the {store.name} store driver does not support archives")
        return store

    def require_reconcilable(self) -> Reconcilable:
        """Return the store, or raise InvalidOperation."""
        if self.reconcilable is None:
            raise InvalidOperation(f"the {self.store.name} store driver does not support reconcile")
        return self.reconcilable
