"""Plan to store each missing message in the inbox of the consumer that lacks it.

No broker is involved, so no other consumer sees it. If the broker delivers it after all, the inbox
drops that copy.

If that late copy arrives while the repaired message waits for a retry, the handler may run before
the retry delay is over. The message still takes effect once. The repair is recorded in the audit
log of the consumer's database.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, replace

from postroom._internal.clock import to_micros
from postroom.consumer import Consumer
from postroom.consumer.concurrency import with_lanes
from postroom.consumer.derived import deliveries_pass_stored
from postroom.desk.losses import Ledger
from postroom.message import Entry, Message
from postroom.message.chain import OUTBOX
from postroom.message.cloudevents import event_of
from postroom.operations.changes.change import Plan
from postroom.operations.changes.execute import announce
from postroom.operations.groups import published_topic
from postroom.operations.history import AuditHistory
from postroom.operations.notices import Notice, counted
from postroom.operations.reconcile.account import Account
from postroom.operations.reconcile.candidates import Candidates, MissingMessage
from postroom.operations.reconcile.model import Reconciliation
from postroom.operations.selection import known_consumers, scan_rows
from postroom.operations.sources import Sources
from postroom.store import Kept, Query, Store, consumer_of, inbox_route

_BATCH = 100
"""Messages per transaction; their payloads are in memory."""
_FOLLOW_UPS = Notice(
    code="follow_ups",
    message="if a consumer's database was restored, its handlers put their messages a second time, "
    "with new ids, because it has derive_ids=False; see docs/guides/restore.md",
    level="note",
)


@dataclass
class RepairPlan(Plan):
    """The `Plan` of a repair.

    It needs no refresh, because an inbox refuses what has arrived meanwhile. It has no risk,
    because messages whose ids may be pruned are never repaired.
    """

    missing: Mapping[str, Candidates]

    async def run(self, actor: str) -> int:
        """Store the messages in their original order; a database that fails is left out."""
        done = 0
        for consumer in self.sources.consumers:
            if consumer.name in self.missing:
                with self.sources.tolerating(self.sources.inbox(consumer.name)):
                    async for count in self._repair(consumer, actor):
                        done += count
        announce(self.sources, "repair", done)
        if done < self.count and not self.sources.incomplete:
            skipped = counted(self.count - done, "message")
            text = (
                f"skipped {skipped}: arrived, expired or pruned since the comparison, or unreadable"
            )
            self.sources.warn("skipped", text)
        return done

    async def _repair(self, consumer: Consumer, actor: str) -> AsyncIterator[int]:
        missing, store = self.missing[consumer.name], self.sources.inbox(consumer.name).store
        outbox = self.sources.main.store
        histories = [AuditHistory(store), AuditHistory(outbox)]
        now = await outbox.now()
        # The report may be old.
        missing.remove_due_before(await histories[0].pruned_before(self.sources, consumer))
        missing.remove_expired(to_micros(now))
        for page in missing.pages(_BATCH):
            rows = [
                Kept(
                    consumer.name, message, attempts=await _past_attempts(store, consumer, message)
                )
                for message in await self._messages(page)
            ]
            yield await store.redeliver(consumer.name, with_lanes(consumer, rows), actor=actor)
        await Ledger(outbox, store, consumer.name).forget_arrived(complete=True)
        await Account(self.sources, consumer, histories, now).warn_of_new_arrivals(missing)

    async def _messages(self, page: Sequence[MissingMessage]) -> list[Message]:
        ids = [message.id for message in page]
        rows = {
            row.message.id: row
            async for row in scan_rows(self.sources.main.store, Query(ids=ids))
            if consumer_of(row.route) is None and not row.unreadable
        }
        return [self._as_published(rows[message_id]) for message_id in ids if message_id in rows]

    def _as_published(self, row: Entry) -> Message:
        postroom, message = self.sources.postroom, row.message
        route = postroom.routes.named(row.route)
        labels = {} if postroom.name is None else {OUTBOX: postroom.name}
        topic = published_topic(postroom, route, message.topic)
        message = replace(message, topic=topic, headers={**message.headers, **labels})
        return event_of(message, route.cloudevents) if route and route.cloudevents else message


async def _past_attempts(store: Store, consumer: Consumer, message: Message) -> int:
    """Return the attempts that failed before the loss; in the mode `broker`, no row counts them."""
    if consumer.mode != "broker":
        return 0
    route, failures = inbox_route(consumer.name), await store.failures(message.id)
    return next((each.attempt or 0 for each in reversed(failures) if each.route == route), 0)


async def plan_repair(report: Reconciliation, _limit: int) -> RepairPlan:
    """Count the messages, and warn of those that would take effect out of order."""
    missing, compared = report._candidates, report._sources  # noqa: SLF001
    sources = await Sources(compared.postroom, compared.consumers).open()
    sources.warnings[:] = [notice for notice in sources.warnings if notice.code != "shared_inbox"]
    stats = await sources.each(lambda database: database.store.quick_stats())
    for name, candidates in missing.items():
        if (home := sources.inbox(name)) in stats and name not in known_consumers(stats[home]):
            text = (
                f"consumer {name} has no records in {home.title}; check its name and store, "
                "because the messages wait until a consumer of that name runs there"
            )
            sources.warn("never_seen", text)
        sources.warnings += candidates.order_warnings
    for consumer in sources.consumers:
        if consumer.name in missing and deliveries_pass_stored(consumer):
            text = (
                f"consumer {consumer.name} has mode='broker', so queued messages can overtake "
                "repaired ones; to keep the order, run it with on_failover='pause' or another mode"
            )
            sources.warn("unordered_mode", text)
        if consumer.name in missing and (late := missing[consumer.name].count_overtaken()):
            effect = (
                "those with a version are skipped as stale"
                if consumer.versions
                else "they take effect out of order"
            )
            text = (
                f"consumer {consumer.name} already has later messages of the same key for "
                f"{counted(late, 'missing message')}, so {effect}"
            )
            sources.warn("out_of_order", text)
    if any(
        consumer.name in missing and consumer.derive_ids is False for consumer in sources.consumers
    ):
        sources.warnings.append(_FOLLOW_UPS)
    return RepairPlan(sources, sum(map(len, missing.values())), missing)
