"""Plan to publish sent messages again, or to let a consumer reprocess handled ones."""

from collections.abc import AsyncIterator, Collection, Sequence
from dataclasses import dataclass, field, replace

from postroom._internal.clock import to_micros
from postroom.errors import InvalidOperation, MessageNotFound
from postroom.message import State
from postroom.operations.changes.change import Plan
from postroom.operations.changes.execute import announce
from postroom.operations.changes.forecast import Replayed
from postroom.operations.changes.guard import require_bounds, resend_risk
from postroom.operations.changes.overtaking import overtaking_warnings
from postroom.operations.history import AuditHistory
from postroom.operations.positions import OriginalOrder, ordered_pages, unknown_order
from postroom.operations.selection import (
    ALL,
    Selection,
    query_of,
    scan_rows,
    stored_ids,
    with_spellings,
)
from postroom.operations.sources import Sources, warn_of_sensitive
from postroom.operations.task_types import with_task_type
from postroom.store import Query, consumer_of
from postroom.store.reconciling import SentRow

KEEP_HANDLED = (
    "a consumer keeps the messages that it has stored and handled only with `keep_handled=True`, "
    "and stores all messages only with `mode='store-first'`"
)


@dataclass
class SentPlan(Plan):
    """A `Plan` of queries and seqs, so that no payloads are loaded."""

    consumer: str | None
    """The consumer that is to repeat its effects; None to publish."""
    queries: Sequence[Query]
    seqs: list[list[int]] = field(default_factory=list)
    """The rows of each query, in their original order."""

    async def refresh(self) -> None:
        """Select at most `count` rows, put them in order, and warn where that is not enough."""
        if not self.queries:
            return
        sources, home = self.sources, self.sources.inbox(self.consumer)
        history = AuditHistory(home.store)
        await history.update()
        order, left = OriginalOrder(history), self.count
        now, expired = to_micros(await home.store.now()), 0
        # They would become dead letters.
        skips_expired = self.consumer is not None
        # The limit follows the current seqs, so that repeating the command takes the next rows.
        for query in self.queries:
            async for page in ordered_pages(home.store, query, ALL if skips_expired else left):
                rows = [row for row in page if not (skips_expired and _has_expired(row, now))]
                expired += len(page) - len(rows)
                await order.add(rows[:left])
                left -= min(len(rows), left)
                if not left:
                    break
        if expired:
            sources.warn("expired", "expired messages are left out: they cannot run again")
        if self.consumer is None:
            await order.add_rest_of_keys()
        await order.sort()
        self.seqs = [
            [row.seq for row in order.selected() if row.seq and row.route == query.route]
            for query in self.queries
        ]
        sources.warnings += unknown_order(order.doubtful_keys())
        if self.consumer is None:
            sources.warnings += await overtaking_warnings(sources, order)
            self._warn_of_destinations({row.route for row in order.selected()})

    def _warn_of_destinations(self, routes: Collection[str]) -> None:
        for route in self.sources.postroom.routes:
            if route.destination and route.name in routes:
                self.sources.warn(
                    "duplicate_risk",
                    f"route {route.name} publishes to other services; one without an inbox "
                    "repeats the messages that it has already handled",
                )

    async def risk(self) -> str | None:
        """Check the age of messages that are published again."""
        if self.consumer is not None:
            return None
        return await resend_risk(self.sources, self.queries)

    async def run(self, actor: str) -> int:
        """Run each query once, because a replayed row can match again."""
        home, done = self.sources.inbox(self.consumer), 0
        for query, seqs in zip(self.queries, self.seqs, strict=True):
            if count := await home.store.replay_rows(query, seqs, actor=actor):
                announce(self.sources, "replay", count)
                done += count
        return done

    async def replayed(self) -> AsyncIterator[Replayed]:
        """Yield the messages that are published again."""
        for query in self.queries if self.consumer is None else ():
            async for entry in scan_rows(self.sources.main.store, query):
                yield Replayed(entry.route, entry.message)


def _has_expired(row: SentRow, now: int) -> bool:
    return row.expires_at is not None and row.expires_at <= now


async def plan_sent(
    sources: Sources, limit: int, *, selection: Selection, reprocess: bool
) -> SentPlan:
    """Look up the consumer and the ids, and count the messages."""
    consumer = selection.consumer
    if reprocess and consumer is None:
        raise InvalidOperation("reprocess() needs a selection with a consumer")
    if not reprocess and consumer is not None:
        raise InvalidOperation(
            "a sent message goes to all its consumers, so the selection cannot name one",
            fix="omit consumer, or call reprocess() to repeat that consumer's effects",
        )
    require_bounds(selection)
    await sources.require_consumer(consumer)
    if sources.inbox(consumer).down:
        return SentPlan(sources, 0, consumer, ())
    if reprocess:
        selection = await with_task_type(sources, selection, State.SENT)
    store, sent = sources.inbox(consumer).store, query_of(with_spellings(selection), State.SENT)
    queries = [sent]
    if not reprocess:
        # Handled inbox rows are in the same state, so name each outbox route.
        routes = [selection.route] if selection.route else (await store.stats()).counts
        queries = [replace(sent, route=route) for route in routes if consumer_of(route) is None]
    if selection.ids:
        stored = {row.message.id for query in queries async for row in scan_rows(store, query)}
        ids, missing = stored_ids(selection, stored)
        if missing:
            problem = f"not among the sent or handled messages: {', '.join(missing)}"
            raise MessageNotFound(problem, ids=missing)
        queries = [replace(query, ids=sorted(ids)) for query in queries]
    else:
        affected = (each for each in sources.consumers if consumer in {None, each.name})
        warn_of_sensitive(sources, affected, verb="replayed")
    plan = SentPlan(sources, limit, consumer, queries)
    await plan.refresh()
    plan.count = sum(map(len, plan.seqs))
    if reprocess and not plan.count:
        sources.note("not_kept", KEEP_HANDLED)
    return plan
