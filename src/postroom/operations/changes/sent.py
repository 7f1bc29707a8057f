"""Plan to publish sent messages again, or to let a consumer reprocess handled ones."""

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, replace

from postroom.errors import (
    InvalidOperation,
    MessageNotFound,
)
from postroom.message import State
from postroom.operations.changes.forecast import Replayed
from postroom.operations.changes.guard import require_bounds, resend_risk
from postroom.operations.changes.model import ReplayProgress
from postroom.operations.notices import Notice
from postroom.operations.selection import Selection, query_of, scan_rows, stored_ids, with_spellings
from postroom.operations.sources import Sources
from postroom.store import Query, consumer_of

KEEP_HANDLED = (
    "a consumer keeps the messages that it has stored and handled only with `keep_handled=True`, "
    "and stores all messages only with `mode='store-first'`"
)


@dataclass(slots=True)
class SentPlan:
    """A `Plan` of queries, so that no history is loaded."""

    sources: Sources
    consumer: str | None
    """The consumer that is to repeat its effects; None to publish."""
    queries: Sequence[Query]
    count: int
    progress: ReplayProgress | None = None

    async def refresh(self) -> None:
        """Do nothing: the queries select anew."""

    async def risk(self) -> str | None:
        """Check the age of messages that are published again."""
        if self.consumer is not None:
            return None
        return await resend_risk(self.sources, self.queries)

    async def run(self, actor: str, *, dry_run: bool = False) -> int:
        """Run each query once, because a replayed row can match again."""
        desk, done = self.sources.desk(self.sources.inbox(self.consumer), actor), 0
        for query in self.queries:
            if done < self.count:
                done += await desk.replay(query, limit=self.count - done, dry_run=dry_run)
        return done

    async def replayed(self) -> AsyncIterator[Replayed]:
        """Yield the messages that are published again."""
        for query in self.queries if self.consumer is None else ():
            async for entry in scan_rows(self.sources.main.store, query):
                yield Replayed(entry.route, entry.message)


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
        return SentPlan(sources, consumer, (), 0)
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
    plan = SentPlan(sources, consumer, queries, limit)
    plan.count = await plan.run("", dry_run=True)
    if reprocess and not plan.count:
        sources.warnings.append(Notice(code="not_kept", message=KEEP_HANDLED, level="note"))
    return plan
