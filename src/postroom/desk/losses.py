"""Tell which sent messages a consumer has no record of, so that no prune deletes their last copy.

A `LossCheck` divides the sent rows by time. Those in its period have reached the consumer, are not
meant for it, or are recorded as lost. Later ones may still be on their way.
"""

from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta

from postroom._internal.clock import nearest_moment, span_micros, to_micros
from postroom.message import State
from postroom.store import Query, Store, consumer_of, inbox_route
from postroom.store.consumers import INBOX_PRECISION, consumer_record
from postroom.store.reconciling import LossCheck, SentRow

_PAGE = 2000
_ALL = 2**31 - 1
_AT_REST = (State.SCHEDULED, State.DEAD)
"""The states that `ordered_rows`, which reads no payloads, leaves out."""


async def sent_pages(
    outbox: Store, since: int, until: int
) -> AsyncIterator[tuple[list[SentRow], int]]:
    """Yield the rows that were sent in this time, each page with the time at which it ends."""
    while since < until:
        page, since = list(await outbox.sent_during(since, until, limit=_PAGE)), until
        if len(page) == _PAGE:
            # The rows of one settle share their time, and must share their page.
            last = page[-1].sent_at
            page = [row for row in page if row.sent_at < last]
            page += await outbox.sent_during(last, since := last + 1, limit=_ALL)
        yield page, since


@dataclass(frozen=True, slots=True)
class Ledger:
    """One consumer's records, beside an outbox that sends to it."""

    outbox: Store
    inbox: Store
    consumer: str

    async def unaccounted(self, rows: Sequence[SentRow], *, lost: bool = False) -> list[SentRow]:
        """Return those that the consumer has neither handled nor stored, and could still handle.

        Unless they are known to be `lost`, it leaves out those whose ids a prune may have deleted.
        """
        absent = await self._unmarked([row.id for row in rows])
        if not absent:
            return []
        query = Query(route=inbox_route(self.consumer), ids=sorted(absent))
        absent -= {row.id for row in await self.inbox.ordered_rows(query, limit=_ALL)}
        others = await self.inbox.find(replace(query, states=_AT_REST), limit=_ALL)
        absent -= {row.message.id for row in others}
        # Again, because a stored message is deleted only after it has its inbox row.
        absent = await self._unmarked(list(absent))
        now, cutoffs = await self.outbox.now(), (await self.inbox.pruned()).inbox_before
        cutoff = max(
            (to_micros(cutoffs[name]) for name in {"", self.consumer} & cutoffs.keys()), default=0
        )
        return [
            row
            for row in rows
            if row.id in absent and (lost or row.due_at >= cutoff)
            if row.expires_at is None or row.expires_at > to_micros(now)
        ]

    async def owed(self, rows: Sequence[SentRow]) -> list[SentRow]:
        """Return the `unaccounted` ones that were sent while the consumer had their handler."""
        if not (absent := await self.unaccounted(rows)):
            return []
        record = await consumer_record(self.inbox, self.consumer)

        def expects(row: SentRow) -> bool:
            subscriptions = record.subscriptions_to(row.type, nearest_moment(row.sent_at))
            return any(subscription.uses_inbox for subscription in subscriptions)

        return list(filter(expects, absent))

    async def _unmarked(self, ids: Sequence[str]) -> set[str]:
        return await self.inbox.unmarked(self.consumer, ids) if ids else set()

    async def lost(self) -> AsyncIterator[Sequence[SentRow]]:
        """Yield the rows that are recorded as lost, in pages."""
        after = 0
        while page := await self.outbox.lost_rows(self.consumer, after_seq=after, limit=_PAGE):
            yield page
            after = page[-1].seq

    async def forget_arrived(self, *, complete: bool) -> None:
        """End the losses that were repaired or have arrived late; a quick try reads one page."""
        async for page in self.lost():
            arrived = {row.seq for row in page}
            arrived -= {row.seq for row in await self.unaccounted(page, lost=True)}
            if arrived:
                await self.outbox.forget_losses(self.consumer, sorted(arrived))
            elif not complete:
                return

    async def check(self) -> LossCheck | None:
        """Return how far the consumer was checked."""
        checks = await self.outbox.loss_checks()
        return next((check for check in checks if check.consumer == self.consumer), None)

    async def ids_deleted_before(self, pruned_before: int) -> int | None:
        """Return the time of the oldest inbox row, if older ones were deleted without a prune.

        A restore of a database that holds the outbox too would have set the check back as well.
        """
        check = await self.check()
        if not (check and check.checked_since and check.checked_until and check.shares_database):
            return None
        inboxes = await self.inbox.inboxes(window=timedelta(days=1))
        times = [inbox.first_at for inbox in inboxes if inbox.consumer == self.consumer]
        oldest = to_micros(min(times, default=await self.inbox.now()))
        lost = {row.seq async for page in self.lost() for row in page}
        # A row from before the check may never have arrived.
        since, until = max(pruned_before, check.checked_since), min(oldest, check.checked_until)
        async for page, _ in sent_pages(self.outbox, since, until):
            arrived = [row for row in page if row.seq not in lost and not consumer_of(row.route)]
            if await self.owed(arrived):
                return oldest + span_micros(INBOX_PRECISION)
        return None

    async def end(self) -> None:
        """Stop checking a retired consumer, and let prunes delete what it has lost."""
        if await self.check() is not None:
            await self._restart(lambda _: None, ())
        async for page in self.lost():
            await self.outbox.forget_losses(self.consumer, [row.seq for row in page])

    async def take_over(self, old: Ledger, moves: Callable[[SentRow], bool]) -> None:
        """Take the losses of the moving types, and check the rows that `old` has not reached."""
        check = await old.check()
        if check is None or (since := check.checked_until) is None:
            return

        def earliest(own: int | None) -> int:
            return min(own or since, since)

        await self._restart(earliest, ())
        if old.consumer != self.consumer:
            async for page in old.lost():
                seqs = [row.seq for row in page if moves(row)]
                await self._restart(earliest, seqs)
                await self.outbox.forget_losses(old.consumer, seqs)

    async def _restart(self, at: Callable[[int | None], int | None], lost: Sequence[int]) -> None:
        """Change `checked_until`; the new `checked_at` stops a round that has read the old one."""
        is_saved = False
        while not is_saved:
            old = await self.check()
            until = at(old.checked_until if old else None)
            new = LossCheck(
                consumer=self.consumer,
                shares_database=self.inbox.location == self.outbox.location,
                checked_since=until and min(until, (old and old.checked_since) or until),
                checked_until=until,
                checked_at=old.checked_at + 1 if old else 0,
            )
            previous = old.checked_at if old else None
            is_saved = await self.outbox.save_loss_check(new, previous=previous, lost=lost)


@dataclass(slots=True)
class LastCopies:
    """The old sent rows that a prune must keep."""

    seqs: set[int] = field(default_factory=set)
    first_sent_at: int | None = None
    counts: Counter[str] = field(default_factory=Counter)
    """By the consumer that still lacks them."""

    def add(self, consumer: str, rows: Sequence[SentRow]) -> None:
        """Keep these rows."""
        for row in rows:
            self.seqs.add(row.seq)
            self.counts[consumer] += 1
            self.first_sent_at = min(row.sent_at, self.first_sent_at or row.sent_at)


async def last_copies(outbox: Store, before: datetime, inboxes: Mapping[str, Store]) -> LastCopies:
    """Return the rows sent before then that are lost, or may yet be; changes nothing.

    `inboxes` has the known databases of consumers that do not share the outbox's.
    """
    copies, until = LastCopies(), to_micros(before)
    for check in await outbox.loss_checks():
        name = check.consumer
        inbox = outbox if check.shares_database else inboxes.get(name)
        ledger = Ledger(outbox, inbox or outbox, name)
        async for lost in ledger.lost():
            copies.add(name, [row for row in lost if row.sent_at < until])
        if check.checked_until is None:
            continue
        async for page, _ in sent_pages(outbox, check.checked_until, until):
            rows = [row for row in page if consumer_of(row.route) is None]
            copies.add(name, rows if inbox is None else await ledger.owed(rows))
    return copies
