"""Account for each sent message at one consumer."""

from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Collection, Sequence
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Literal

from postroom import ids
from postroom._internal.clock import to_micros
from postroom.app.wiring import resources_of
from postroom.broker import Broker, HasDeadLetters
from postroom.checks.takeovers import Takeover, unfinished_takeovers
from postroom.consumer import Consumer
from postroom.desk.losses import Ledger
from postroom.errors import ListingUnavailable
from postroom.message import Entry, Message, State
from postroom.operations.dead.sources import BrokerSource
from postroom.operations.groups import has_handler, published_topic, receives
from postroom.operations.history import AuditHistory
from postroom.operations.notices import Notice, counted
from postroom.operations.old_topics import left_topics
from postroom.operations.passive import can_browse
from postroom.operations.positions import OriginalOrder, Ranked, unknown_order
from postroom.operations.reconcile.candidates import Candidates
from postroom.operations.reconcile.in_flight import InFlight, watch_backlog
from postroom.operations.reconcile.model import ConsumerBalance
from postroom.operations.selection import scan_rows
from postroom.operations.sources import Sources
from postroom.store import Query, inbox_route
from postroom.store.consumers import FOREVER, INBOX_PRECISION, consumer_record, covers
from postroom.store.reconciling import SentRow

_CONNECTOR_LAG = timedelta(minutes=5)
"""A row of an external route is sent from its put, so it counts as in flight for this long."""
_RETRY_LAG = timedelta(minutes=5)
_EXPECTED, _NOT_SUBSCRIBED = "expected", "not_subscribed"
_IDS_DELETED = (
    "it had handled older messages, whose inbox rows were deleted without a prune, so a repair "
    "could repeat effects; restore those rows from a backup"
)
_DOWN = "its database cannot be used"


class Account:
    """Counts the messages with a known outcome, and keeps the others as candidates."""

    def __init__(
        self,
        sources: Sources,
        consumer: Consumer,
        histories: Sequence[AuditHistory],
        now: datetime,
        *,
        backfill: bool | None = True,
    ) -> None:
        """`histories` are those of the consumer's database and of the outbox.

        `backfill` also expects the messages from before its subscriptions; None stands for True if
        the consumer has never run.
        """
        self._backfill = backfill
        self.name = consumer.name
        self.candidates = Candidates(consumer.name)
        self.unidentified = 0
        """How many messages are certain to be missing, although it is unknown which."""
        self._sources = sources
        self._consumer = consumer
        self._home = sources.inbox(consumer.name)
        self._histories = histories
        self._now = now
        self._counts: Counter[str] = Counter()
        self._unknown: Counter[str] = Counter()
        self._takeovers: Sequence[Takeover] | None = None
        self._left_topics: Collection[tuple[str, str]] | None = None
        self._by_former: Counter[str] = Counter()
        """By a former consumer of its types: the messages that it has handled."""
        self._kind_of = lru_cache(maxsize=4096)(self._classify)

    def _classify(self, route_name: str, topic: str, kind: str) -> str:
        """Return whether such a message should be in the inbox, or why that cannot tell."""
        postroom, consumer = self._sources.postroom, self._consumer
        route = postroom.routes.named(route_name)
        message = Message(type=kind, topic=published_topic(postroom, route, topic), payload=b"")
        was_left = (kind, message.topic) in (self._left_topics or ())
        if not (was_left or has_handler(postroom, consumer, route_name, topic, kind)):
            if consumer.type_from is not None and receives(postroom, consumer, route, message):
                return "it sets `type_from`, so their handler is unknown"
            return _NOT_SUBSCRIBED
        if consumer.ids not in (ids.own, ids.native):
            return "it sets `ids`, so its inbox may know them by other ids"
        return _EXPECTED if consumer.handlers.uses_inbox(message) else "its handler has inbox=False"

    def can_check(self, row: SentRow) -> bool:
        """Return whether the inbox records such a message."""
        return self._kind_of(row.route, row.topic, row.type) == _EXPECTED

    async def add(self, rows: Sequence[SentRow]) -> None:
        """Look up a page of sent rows."""
        if self._left_topics is None and not self._home.down:
            with self._sources.tolerating(self._home):
                record = await consumer_record(self._home.store, self.name)
                self._left_topics = left_topics(self._consumer, record)
        kinds: dict[str, list[SentRow]] = defaultdict(list)
        for row in rows:
            kinds[self._kind_of(row.route, row.topic, row.type)].append(row)
        self._counts[_NOT_SUBSCRIBED] += len(kinds.pop(_NOT_SUBSCRIBED, ()))
        expected = kinds.pop(_EXPECTED, [])
        self._unknown.update({reason: len(others) for reason, others in kinds.items()})
        if expected and not self._home.down:
            with self._sources.tolerating(self._home):
                absent = await self._home.store.unmarked(self.name, [row.id for row in expected])
                handled = await self._handled_by_former([r for r in expected if r.id in absent])
                self._sort(expected, set(absent) - handled)
                return
        self._unknown[_DOWN] += len(expected)

    async def _leave_out_unsubscribed(self) -> None:
        """Remove the candidates that were sent while the consumer had no handler for them."""
        if not self.candidates or self._backfill:
            return
        store = self._home.store
        record = await consumer_record(store, self.name)
        if not record.subscriptions or (self._backfill is None and not record.handled_types()):
            return
        ahead = await store.now() - await self._sources.main.store.now()
        ahead = ahead if abs(ahead) > INBOX_PRECISION else timedelta(0)  # less is the queries' time
        count = 0
        for page in self.candidates.pages():
            count += self.candidates.remove(
                one.id for one in page if not record.subscribed_to(one.type, one.sent_at + ahead)
            )
        self._counts[_NOT_SUBSCRIBED] += count
        if count:
            self._warn(
                "before_subscription",
                f"{counted(count, 'message')} left out, because its database has no record that "
                "it had their handler when they were sent",
            )

    async def _handled_by_former(self, rows: Sequence[SentRow]) -> set[str]:
        """Return the ids that took effect before their handler passed to this consumer."""
        sources, handled = self._sources, set[str]()
        if rows and self._takeovers is None:
            stores = [home.store for home in sources.databases if not home.down]
            self._takeovers = await unfinished_takeovers(
                stores, sources.consumers, sources.application
            )
        for takeover in self._takeovers or ():
            store = sources.inbox(takeover.old).store
            if takeover.new != self.name:
                continue
            for period in takeover.types:
                ids = [row.id for row in rows if covers([period.type], row.type)]
                times = await store.consumer_tables().handled_times(takeover.old, ids)
                until = (period.until or FOREVER) + INBOX_PRECISION
                own = {row_id for row_id, at in times.items() if at <= until}
                self._by_former[takeover.old] += len(own)
                handled |= own
        return handled

    def _sort(self, rows: Sequence[SentRow], absent: Collection[str]) -> None:
        arrived = [row for row in rows if row.id not in absent]
        # A discarded stored message leaves an inbox row too.
        discards = self._histories[0].discarded[self.name]
        handled = [row for row in arrived if row.id not in discards] if discards else arrived
        external = {route.name for route in self._sources.postroom.routes.external}
        recent = to_micros(self._now - _CONNECTOR_LAG)
        unrecorded = [
            row
            for row in (rows if absent else ())
            if row.id in absent and not (row.route in external and row.sent_at > recent)
        ]
        self._counts.update(
            handled=len(handled),
            discarded=len(arrived) - len(handled),
            in_flight=len(rows) - len(arrived) - len(unrecorded),
        )
        self.candidates.add(unrecorded)

    async def close(self, *, include_in_flight: bool) -> ConsumerBalance:
        """Explain as many candidates as possible; those that remain are missing."""
        if self.candidates and not self._home.down:
            order = await self._rank_candidates()
            with self._sources.tolerating(self._home):
                await self._find_overtaken(order)
                await self._explain(include_in_flight=include_in_flight)
                await self._check_repair_order(order)
        if self._home.down:
            self._give_up(_DOWN)
        for reason, count in (+self._unknown).items():
            self._warn("unknown", f"{counted(count, 'message')} cannot be checked: {reason}")
        for former, count in (+self._by_former).items():
            self._warn(
                "not_moved",
                f"{former} has handled {counted(count, 'message')} of its types, which a repair "
                f"skips; run `postroom move {former} {self.name}` or, to handle them anew, "
                f"`postroom retire {former} --force`, or resume {self.name} when it waits",
            )
        return ConsumerBalance(
            consumer=self.name,
            missing=len(self.candidates) + self.unidentified,
            unknown=self._unknown.total(),
            **self._counts,
        )

    async def _rank_candidates(self) -> OriginalOrder:
        order = OriginalOrder(self._histories[1])
        for rows in self.candidates.rows():
            await order.add(rows)
        await order.add_rest_of_keys()
        await order.sort()
        self.candidates.set_order(order.selected())
        return order

    def _arrivals(self, order: OriginalOrder) -> AsyncIterator[tuple[Ranked, bool]]:
        """Look up the other messages of the candidates' keys."""
        discards = self._histories[0].discarded[self.name]

        def expects(row: Ranked) -> bool:
            kind = self._kind_of(row.route, row.topic, row.type)
            return kind == _EXPECTED and row.id not in discards and row.id not in self.candidates

        return order.arrivals(self._home.store, self.name, expects)

    async def _find_overtaken(self, order: OriginalOrder) -> None:
        async for row, has_arrived in self._arrivals(order):
            if has_arrived:
                self.candidates.note_arrived(row)

    async def warn_of_new_arrivals(self, repaired: Candidates) -> None:
        """Warn if a later message of a repaired key has arrived since the comparison."""
        self.candidates = repaired
        for history in self._histories:
            await history.update()
        later = None
        async for row, has_arrived in self._arrivals(await self._rank_candidates()):
            if has_arrived and repaired.would_overtake(row):
                later = later or row.id
        if later is not None:
            self._warn(
                "out_of_order",
                f"message {later} arrived after the comparison, and may have overtaken repaired "
                "messages of its key; pause the consumer during a repair to prevent that",
            )

    async def _check_repair_order(self, order: OriginalOrder) -> None:
        """Prepare the warnings about unknown positions, and about replays that are under way."""
        if not (candidates := self.candidates):
            return
        warnings = unknown_order(filter(candidates.has_key, order.doubtful_keys()))
        overtaken = None
        async for row, has_arrived in self._arrivals(order):
            was_replayed = row.position != row.seq
            if was_replayed and not has_arrived and candidates.has_key(row.key, after=row.rank):
                overtaken = overtaken or row.id
        if overtaken is not None:
            text = (
                f"consumer {self.name} has yet to receive the replayed message {overtaken}, so "
                "the repair of later messages of its key would overtake it"
            )
            warnings.append(Notice(code="out_of_order", message=text))
        if candidates.has_any_key():
            warnings.append(self._overtakes_sensitive())
        candidates.order_warnings = warnings

    def _overtakes_sensitive(self) -> Notice:
        """A sent sensitive message has no row, so a repair cannot put it in its key's order."""
        text = (
            "repaired messages overtake any sensitive messages of their keys that are still in the "
            f"queue of consumer {self.name}, and follow any later ones that it has handled"
        )
        # Other messages are sensitive only if their sender has set the header.
        is_likely = bool(self._consumer.handlers.sensitive_types())
        level: Literal["warning", "note"] = "warning" if is_likely else "note"
        return Notice(code="overtakes_sensitive", message=text, level=level)

    async def _explain(self, *, include_in_flight: bool) -> None:
        broker, backlog = (
            resources_of(self._sources.postroom).broker_for(self._consumer),
            InFlight(0),
        )
        problem = None
        await self._recheck()
        ledger = Ledger(self._sources.main.store, self._home.store, self.name)
        async for lost in ledger.lost():
            self.candidates.note_lost(lost)
        if self.candidates and broker is not None:
            problem = "its broker is unreachable"
            with self._sources.tolerating(self._consumer.broker or ""):
                try:
                    backlog = await self._ask_broker(broker, include_in_flight=include_in_flight)
                    problem = None
                except ListingUnavailable as error:
                    problem = f"they may be in its broker: {error.reason}"
        candidates, counts = self.candidates, self._counts
        for history in self._histories:
            await history.update()
            counts["discarded"] += candidates.remove(history.discarded[self.name])
        # After the lookups, so that it covers a prune that ran beside them.
        pruned_before = await self._histories[0].pruned_before(self._sources, self._consumer)
        self._unknown["their ids may be pruned"] += candidates.remove_due_before(pruned_before)
        if candidates and (deleted_before := await ledger.ids_deleted_before(pruned_before)):
            self._unknown[_IDS_DELETED] += candidates.remove_all_due_before(deleted_before)
        counts["expired"] += candidates.remove_expired(to_micros(self._now))
        await self._leave_out_unsubscribed()
        if problem is not None:
            self._give_up(problem)
        elif not include_in_flight and (backlog.size or backlog.is_open_ended):
            self._leave_to_broker(backlog)

    def _leave_to_broker(self, backlog: InFlight) -> None:
        """Keep only the candidates that cannot be in the backlog; no broker lists the others."""
        undecided = self.candidates.remove_sent_since(backlog.sent_since)
        if not backlog.is_open_ended:
            self.unidentified = max(undecided - backlog.size, 0)
        self._counts["in_flight"] += undecided - self.unidentified
        if self.unidentified:
            self._warn(
                "backlog",
                f"its backlog is too small for the {undecided} messages that it lacks, so at least "
                f"{self.unidentified} are missing; which ones shows when it has caught up",
            )
        elif undecided:
            self._warn("backlog", "its backlog may hide missing messages until it has caught up")

    async def _ask_broker(self, broker: Broker, *, include_in_flight: bool) -> InFlight:
        consumer, candidates = self._consumer, self.candidates
        backlog = await watch_backlog(broker, consumer, self._home.store, candidates, self._recheck)
        can_read = not self._sources.passive or can_browse(broker)
        keeper = broker if isinstance(broker, HasDeadLetters) and can_read else None
        if candidates and backlog.has_dead and keeper is not None:
            source = BrokerSource(keeper, consumer.broker or "", consumer.group, self.name)
            letters = await source.letters()
            self._counts["dead"] += candidates.remove(letter.message.id for letter in letters)
        if consumer.mode == "broker":
            await self._use_failures(
                unread_dead=backlog.has_dead and keeper is None, include_in_flight=include_in_flight
            )
        await self._recheck()
        return backlog

    async def _use_failures(self, *, unread_dead: bool, include_in_flight: bool) -> None:
        """Find the retries that a broker cannot count, and the dead letters that it cannot list."""
        route = inbox_route(self.name)
        retried_since = self._now - self._consumer.retry.backoff.maximum - _RETRY_LAG
        retrying = 0
        for page in self.candidates.pages():
            for message in page:
                failures = [
                    row for row in await self._home.store.failures(message.id) if row.route == route
                ]
                for last in failures[-1:]:
                    if last.outcome == "dead" and unread_dead:
                        self._counts["dead"] += self.candidates.remove([message.id])
                    elif (
                        last.outcome == "retry"
                        and last.at > retried_since
                        and not include_in_flight
                    ):
                        retrying += self.candidates.remove([message.id])
        if retrying:
            self._counts["in_flight"] += retrying
            text = (
                f"{counted(retrying, 'message')} failed recently, and may be lost or await a retry"
            )
            self._warn("backlog", f"{text}; check again later")

    async def _recheck(self) -> None:
        """Read the stored rows first: a message leaves them only after it has its inbox row."""
        candidates, counts = self.candidates, self._counts
        for page in candidates.pages():
            wanted = [message.id for message in page]
            rows = scan_rows(self._home.store, Query(route=inbox_route(self.name), ids=wanted))
            stored = [row async for row in rows]
            absent = await self._home.store.unmarked(self.name, wanted)
            states = await self._states_of([row for row in stored if row.message.id in absent])
            parked = {row.message.id for row in stored if row.blocks}  # repairs wait behind these
            for message_id in wanted:
                state = states.get(message_id) if message_id in absent else State.SENT
                if state is not None:
                    outcome = {State.SENT: "handled", State.DEAD: "dead"}.get(state, "stored")
                    arrived = outcome != "dead" or message_id in parked
                    counts[outcome] += candidates.remove([message_id], arrived=arrived)

    async def _states_of(self, unmarked: Sequence[Entry]) -> dict[str, State]:
        """Leave out the settled rows whose inbox row was lost, rather than pruned."""
        states = {row.message.id: row.state for row in unmarked}
        if State.SENT in states.values():
            pruned_before = await self._histories[0].pruned_before(self._sources, self._consumer)
            for row in unmarked:
                is_recent = row.created_at and to_micros(row.created_at) >= pruned_before
                if row.state is State.SENT and is_recent:
                    del states[row.message.id]
        return states

    def _give_up(self, reason: str) -> None:
        self._unknown[reason] += self.candidates.remove_sent_since(0)

    def _warn(self, code: str, text: str) -> None:
        self._sources.warn(code, f"consumer {self.name}: {text}")
