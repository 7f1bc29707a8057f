"""Change the rows of one store, and tell the observers.

Internal: it has no guards against duplicates, so programs use `Operations`.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial

from postroom._internal.clock import nearest_moment, to_micros
from postroom.desk.losses import LastCopies, last_copies, sent_pages
from postroom.desk.running_rows import refusal, running_rows
from postroom.events import DeskActed, Observer
from postroom.events.observers import Observers
from postroom.message import State
from postroom.store import IDLE_INTERVALS, Query, Store, consumer_of
from postroom.store.cancellations import clear_cancelled, maybe_cancelled


class Desk:
    """Replays, discards, releases and prunes rows that are not in flight.

    Every change takes a limit and is recorded in the audit log under `actor`. With `dry_run=True`,
    it only counts exactly what the same call would change. `replay` and
    `discard` raise InvalidOperation if they match a message that is listed as running.
    """

    def __init__(
        self, store: Store, *, actor: str = "", observers: Iterable[Observer] = ()
    ) -> None:
        """Operate on `store`, and record changes under the name `actor`."""
        self._store = store
        self._actor = actor
        self._observers = Observers(observers)
        self.inboxes: Mapping[str, Store] = {}
        """The databases of consumers that have their own; see `last_copies`."""
        self.kept = LastCopies()
        """The old messages that the last prune has kept."""

    async def replay(self, query: Query, *, limit: int = 1000, dry_run: bool = False) -> int:
        """Send matching dead rows again (sent or waiting ones if the query names that state)."""
        await self._refuse_running(query, {State.WAITING}.intersection(query.states))
        count = await self._store.replay(query, limit=limit, actor=self._actor, dry_run=dry_run)
        return self._done("replay", count, dry_run=dry_run)

    async def discard(self, query: Query, *, limit: int = 1000, dry_run: bool = False) -> int:
        """Delete matching rows that are dead, waiting, held or scheduled.

        Ready rows are deleted too if the query names that state and a consumer's inbox route. A
        discarded stored message is marked in its consumer's inbox, so that no duplicate takes
        effect.
        """
        states = set(query.states or [State.WAITING])
        if consumer_of(query.route or "") is None:
            states.discard(State.READY)
        await self._refuse_running(query, states)
        cancelled = {} if dry_run else await maybe_cancelled(self._store, query, limit)
        count = await self._store.discard(query, limit=limit, actor=self._actor, dry_run=dry_run)
        if query.states or count < limit:  # or rows in other states may have used up the limit
            for consumer, ids in cancelled.items():  # their inbox rows now keep them from running
                await clear_cancelled(self._store, consumer, ids)
        return self._done("discard", count, dry_run=dry_run)

    async def _refuse_running(self, query: Query, states: set[State]) -> None:
        if rows := await running_rows(self._store, replace(query, states=states)):
            raise refusal(row.message.id for row in rows)

    async def release(self, query: Query, *, limit: int = 1000, dry_run: bool = False) -> int:
        """Unblock keys with a matching dead head, which stays dead; return how many heads."""
        count = await self._store.release(query, limit=limit, actor=self._actor, dry_run=dry_run)
        return self._done("release", count, dry_run=dry_run)

    async def prune(
        self,
        *,
        sent_before: datetime | None = None,
        inbox_before: datetime | Mapping[str, datetime] | None = None,
        limit: int = 1000,
        dry_run: bool = False,
    ) -> tuple[int, int]:
        """Delete sent rows and inbox rows older than these cutoffs; return how many of each.

        Inbox rows are what detects duplicates, so `inbox_before` must be older than any message
        that can still be redelivered. It may map consumer names to separate cutoffs. `limit` bounds
        each transaction, not the total. The last copy of a message that a consumer lacks stays.
        """
        store = self._store if sent_before is None or dry_run else await self._store_to_prune()
        self.kept = LastCopies()
        if sent_before is not None:
            self.kept = await last_copies(store, sent_before, self.inboxes)
        first_kept = self.kept.first_sent_at
        sent, inbox = await store.prune(
            sent_before=sent_before if first_kept is None else nearest_moment(first_kept),
            inbox_before=inbox_before,
            limit=limit,
            actor=self._actor,
            dry_run=dry_run,
        )
        if sent_before is not None and first_kept is not None:
            async for page, _ in sent_pages(store, first_kept, to_micros(sent_before)):
                seqs = [row.seq for row in page if row.seq not in self.kept.seqs]
                prune = partial(store.prune_rows, before=sent_before, actor=self._actor)
                sent += len(seqs) if dry_run else await prune(seqs, archived=False)
        self._done("prune", sent + inbox, dry_run=dry_run)
        return sent, inbox

    async def _store_to_prune(self) -> Store:
        """Return the store; `VerifyingDesk` first verifies the rows of external routes."""
        return self._store

    async def prune_old(
        self, *, sent: timedelta | None, inbox: timedelta, limit: int = 1000, dry_run: bool = False
    ) -> tuple[int, int]:
        """Delete sent messages and inbox rows that are older than this; return how many of each.

        Inbox retention pauses while a consumer is idle. A message that is redelivered after a long
        outage is therefore still detected as a duplicate, even if pruning runs first. A consumer
        that has recorded a longer retention than `inbox` keeps its rows for that long. Handlers
        with `inbox=False` count as active when they change key versions. `VerifyingDesk`
        prunes their versions by calendar time if no message waits for the consumer.
        """
        old = await self._inbox_cutoffs(inbox)
        longer = await longer_retentions(self._store, filter(old.get, old), than=inbox)
        for window in set(longer.values()):
            cutoffs = await self._inbox_cutoffs(window)
            old |= {name: cutoffs.get(name) for name in longer if longer[name] == window}
        old |= await self._version_cutoffs(old, inbox)
        return await self.prune(
            sent_before=None if sent is None else await self._store.now() - sent,
            inbox_before={consumer: before for consumer, before in old.items() if before},
            limit=limit,
            dry_run=dry_run,
        )

    async def _inbox_cutoffs(self, window: timedelta) -> dict[str, datetime | None]:
        return {row.consumer: row.old_before for row in await self._store.inboxes(window=window)}

    async def _version_cutoffs(
        self, inbox_cutoffs: Mapping[str, datetime | None], retention: timedelta
    ) -> dict[str, datetime | None]:
        """Return cutoffs for handlers with `inbox=False`, whose work no inbox row shows."""
        store = self._store
        now = await store.now()
        consumers = await self._store.consumers_with_state(before=now - retention)
        longer = await longer_retentions(store, consumers, than=retention)
        cutoffs: dict[str, datetime | None] = {}
        for name in consumers:
            window = longer.get(name, retention)
            if inbox_cutoffs.get(name) is not None:
                continue
            newest = await self._store.last_version_change(name, before=now)
            has_ids = name in inbox_cutoffs
            if not has_ids and (newest is None or await self._is_drained(name, now - window)):
                cutoffs[name] = now - window
            elif newest is not None:
                cutoffs[name] = await _start_of_activity(self._store, name, newest, window)
        return cutoffs

    async def _is_drained(self, consumer: str, before: datetime) -> bool:
        """Return whether no older message waits for it; only `VerifyingDesk` can tell."""
        del consumer, before
        return False

    async def record(self, action: str, *, detail: str, count: int) -> None:
        """Audit a change that was made outside the store, such as to a broker's dead letters."""
        if not count:
            return
        self._observers.emit(DeskActed(action=action, count=count))
        await self._store.record(action, actor=self._actor, detail=detail, count=count)

    def _done(self, action: str, count: int, *, dry_run: bool) -> int:
        if count and not dry_run:
            self._observers.emit(DeskActed(action=action, count=count))
        return count


async def _start_of_activity(
    store: Store, consumer: str, newest: datetime, window: timedelta
) -> datetime | None:
    """Return the time since which the key versions show `window` of active time, if they do."""
    moment = newest
    for _ in range(IDLE_INTERVALS):
        before = moment - window / IDLE_INTERVALS
        earlier = await store.last_version_change(consumer, before=before)
        if earlier is None:
            return None
        moment = earlier
    return moment


async def longer_retentions(
    store: Store, consumers: Iterable[str], *, than: timedelta
) -> dict[str, timedelta]:
    """Return the recorded inbox retentions of these consumers that exceed `than`."""
    recorded = {consumer: await store.retention_of(consumer) for consumer in consumers}
    return {consumer: period for consumer, period in recorded.items() if period and period > than}
