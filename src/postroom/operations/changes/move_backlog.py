"""The steps of a move in the broker: bind, unbind, and store both groups' messages."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial
from typing import cast

from postroom.broker import (
    ALL_TOPICS,
    DeadLetter,
    Delivery,
    DeliveryFacts,
    HasBacklog,
    HasDeadLetters,
    HasTopology,
    Sample,
    with_defaults,
)
from postroom.consumer.concurrency import with_lanes
from postroom.consumer.failures import letter_reason
from postroom.consumer.receiving.delivery import stored_row
from postroom.consumer.receiving.identifier import Identifier
from postroom.consumer.receiving.identity import identity_error, message_to_store
from postroom.consumer.versions import ParkGaps
from postroom.errors import CodecUnavailable, InvalidOperation
from postroom.message import Message
from postroom.operations.changes.consumer_change import Progress
from postroom.operations.changes.drain import Drain, idle_queues
from postroom.operations.changes.move_plan import MovePlan, Side
from postroom.operations.groups import queue_size
from postroom.store import Kept
from postroom.store.consumers import FOREVER, NEVER, covers
from postroom.store.gap_log import RECORDED, write_gap
from postroom.store.outcome import Dead

_DEAD_LETTERS_PER_TRANSACTION = 200
_LAST_DRAINS = 3
_CLOCK_MARGIN = timedelta(seconds=5)
"""Between the clocks of the broker and the database."""


@dataclass(frozen=True, slots=True)
class BacklogMove:
    """Each message is stored before the broker is told."""

    plan: MovePlan
    progress: Progress

    async def bind_new(self) -> None:
        """Let the new consumer's group receive its topics from now on."""
        consumer, broker = self.plan.new.consumer, self.plan.new.broker
        if isinstance(broker, HasTopology):
            await broker.apply_topology({consumer.group: consumer.topics})
        if broker and (not isinstance(broker, HasTopology) or consumer.source.start != "earliest"):
            async with broker.subscribe(consumer.topics, group=consumer.group, prefetch=1):
                pass  # this fixes the group's position
        # The counts must include all that was published before the bindings applied.
        await self._wait("apply the bindings and count", 2 * self.plan.count_lag)

    async def _wait(self, step: str, duration: timedelta) -> None:
        seconds = round(duration.total_seconds())
        for second in range(seconds):
            self.progress(f"waiting for the broker to {step}", second + 1, seconds)
            await asyncio.sleep(1)

    async def empty_old(self) -> None:
        """Unbind the old group, and store what has reached it since its backlog was stored."""
        plan, old = self.plan, self.plan.old
        await self.unbind_old()
        await self._wait("count", plan.count_lag)
        for _ in range(_LAST_DRAINS):
            await self.store_old(is_last=True)
            if not plan.empties_group or old.broker is None:
                return
            await self.unbind_old()  # with `declare`, a subscription binds a `Source` again
            if not any(map(queue_size, await idle_queues(old.broker, old.consumer.group))):
                return

    async def unbind_old(self) -> None:
        """Remove the topics that the old consumer no longer needs from its group."""
        plan, old = self.plan, self.plan.old
        topics = [] if plan.retires else plan.unused_topics
        if plan.empties_group:
            topics = [*plan.topics, *old.consumer.topics, *_binding_keys(old)]
        if not topics or not await old.queues():
            return
        try:
            await cast("HasBacklog", old.broker).drop_group(old.consumer.group, topics)
        except InvalidOperation as error:  # another team's queue
            text = f"{old.name} may still receive {', '.join(topics)}: {error}"
            plan.sources.warn("still_subscribed", text)

    async def store_dead_letters(self) -> None:
        """Turn both groups' dead letters into dead rows of their inboxes."""
        for side in (self.plan.old, self.plan.new):
            await self._store_dead_letters(side)

    async def _store_dead_letters(self, side: Side) -> None:
        """Read them whatever the count says, which omits those that a killed move still holds."""
        broker, group = side.broker, side.consumer.group
        if isinstance(broker, HasDeadLetters) and await side.queues():
            while letters := await broker.dead_letters(group, limit=_DEAD_LETTERS_PER_TRANSACTION):
                rows = [self._dead_row(side, letter) for letter in letters]
                await self._store(side, rows)
                await broker.discard_dead(group, [letter.position for letter in letters])

    async def _store(self, side: Side, rows: Sequence[Kept]) -> None:
        """Store the rows; keyless ones share a lane if this consumer or the new one orders them."""
        for consumer in (side.consumer, self.plan.new.consumer):
            rows = with_lanes(consumer, rows)
        await side.tables.store_messages(side.name, rows)

    def _dead_row(self, side: Side, letter: DeadLetter) -> Kept:
        sample = Sample(message=letter.message)
        identified = Identifier(self.plan.new.consumer).of_sample(sample)
        if self.plan.moving_type(identified.message) is None:
            identified = Identifier(side.consumer).of_sample(sample)
        outcome = Dead(letter.reason, blocks=False, wait_reason=letter_reason(letter.reason))
        return Kept(side.name, message_to_store(identified), outcome, letter.attempts)

    async def store_old(self, *, is_last: bool) -> None:
        """Store the old group's backlog in the old inbox, whose ids drop the duplicates."""
        plan, old = self.plan, self.plan.old
        as_new = Identifier(plan.new.consumer)
        # Without its code, what the old consumer ignores is unknown.
        as_old = Identifier(old.consumer if old.is_declared else replace(old.consumer, errors={}))
        history_end = plan.earlier_move_at or NEVER

        async def store(deliveries: Sequence[Delivery]) -> None:
            rows = []
            for delivery in deliveries:
                identified = await as_new.of_delivery(delivery)
                if plan.moving_type(identified.message) is None:
                    identified = await as_old.of_delivery(delivery)
                    # In a log, the consumer of an earlier move reads the same messages itself.
                    is_gone = (
                        identified.message.type in plan.gone
                        and DeliveryFacts(delivery).published_at
                    )
                    if plan.retires and (is_gone or self._is_unwanted(identified.message)):
                        continue
                elif (DeliveryFacts(delivery).published_at or FOREVER) < history_end:
                    continue  # the earlier move covered it, and the broker has only retained it
                rows += _rows(old, identified)
            await self._store(old, rows)

        topics = await self._old_topics(is_last=is_last)
        if topics is not None:
            await self._drain(old, topics, store)
            await self._store_dead_letters(old)  # a driver dead-letters what has expired

    async def _old_topics(self, *, is_last: bool) -> list[str] | None:
        """Return the topics to subscribe to; None if the group has no queue for them."""
        plan, old = self.plan, self.plan.old
        listed = {queue.topic for queue in await old.queues()}
        if listed == {ALL_TOPICS}:
            # One queue has all topics. Subscribing may bind them, and so undo the unbinding.
            if plan.empties_group:
                return []
            may_be_unbound = is_last or old.unbinding_keeps_messages
            unbound = plan.unused_topics if may_be_unbound and not plan.retires else ()
            own = old.consumer.topics if old.is_declared else ()
            return [topic for topic in dict.fromkeys([*own, *plan.topics]) if topic not in unbound]
        # Where a key has one order in all topics, the other topics' messages hold it back.
        needs_all = plan.retires or (old.broker and old.broker.features.ordered_across_topics)
        return sorted(listed - {ALL_TOPICS} if needs_all else listed & {*plan.topics}) or None

    async def store_new(self) -> None:
        """Store the new group's backlog, without what the old consumer has handled."""
        plan, old, new = self.plan, self.plan.old, self.plan.new
        identifier = Identifier(new.consumer)
        history_ends = await self._history_ends()

        async def store(deliveries: Sequence[Delivery]) -> None:
            rows, old_ids = [], []
            for delivery in deliveries:
                identified = await identifier.of_delivery(delivery)
                message = identified.message
                kind = plan.moving_type(message)
                if kind is not None or new.consumer.handlers.find(message) is None:
                    history_end = history_ends[kind] if kind else min(history_ends.values())
                    is_history = (DeliveryFacts(delivery).published_at or FOREVER) < history_end
                    if is_history or self._new_ignores(message):
                        continue
                    old_ids.append(message.id)
                rows += _rows(new, identified)
            times = await old.tables.handled_times(old.name, old_ids)
            handled = {message_id for message_id, at in times.items() if at <= plan.ids_until}
            rows = [row for row in rows if row.message.id not in handled]
            await self._store(new, rows)

        await self._drain(new, new.consumer.topics, store)

    def _is_unwanted(self, message: Message) -> bool:
        """Return whether a shared topic has brought the old group a type that it never handled."""
        old, new = self.plan.old, self.plan.new
        is_new_ones = new.consumer.handlers.find(message) and message.topic in new.consumer.topics
        never_had = old.periods and not covers(old.periods, message.type)
        return bool(is_new_ones and never_had) or self._new_ignores(message)

    def _new_ignores(self, message: Message) -> bool:
        """`ParkGaps` needs the versions of ignored messages too."""
        new = self.plan.new
        is_skipped = new.ignores_unknown and not isinstance(new.consumer.versions, ParkGaps)
        return is_skipped and new.consumer.handlers.find(message) is None

    async def _history_ends(self) -> dict[str, datetime]:
        """Return, by type, the time before which a message without an inbox row was handled too.

        Its id was pruned, or its handler has `inbox=False`. Whatever the old consumer had not
        finished by then is stored by now.
        """
        plan, old = self.plan, self.plan.old
        inboxes = await old.database.store.inboxes(window=timedelta(days=1))
        oldest = [inbox.first_at + _CLOCK_MARGIN for inbox in inboxes if inbox.consumer == old.name]
        ends = {}
        for name in plan.types:
            stats = (each for own in old.workers for each in own.handlers if each.type == name)
            until = old.periods[name].until if name in old.periods else None
            last = max((each.last_success_at or NEVER for each in stats), default=until)
            limits = [last] if last else []
            if plan.new.consumer.handlers.uses_inbox(plan.at_new(Message(type=name, payload=b""))):
                limits += oldest
            ends[name] = min(limits, default=NEVER)
        return ends

    async def _drain(
        self,
        side: Side,
        topics: Sequence[str],
        store: Callable[[Sequence[Delivery]], Awaitable[None]],
    ) -> None:
        broker, group = side.broker, side.consumer.group
        if broker is None:
            return
        audit = side.database.store
        with_defaults(broker).report_gaps(
            group, partial(write_gap, audit, RECORDED, actor=side.name)
        )
        progress = partial(self.progress, f"storing the backlog of {side.name}")
        until = await side.database.store.now()
        await Drain(
            broker=broker, group=group, topics=topics, until=until, store=store, progress=progress
        ).run()


def _binding_keys(side: Side) -> list[str]:
    """Return the routing keys that a `Source` names for its exchanges; "" is for those without."""
    exchanges = side.consumer.source.exchanges
    if not isinstance(exchanges, Mapping):
        return []
    return ["", *(key for keys in exchanges.values() for key in keys)]


def _rows(side: Side, delivery: Delivery) -> list[Kept]:
    """Return the delivery's row, as `store-first` writes it; none if its rules ignore it."""
    error = identity_error(delivery)
    if error is not None and error.action in ("pause", "retry"):
        raise CodecUnavailable(f"a message of {side.name} cannot be identified now: {error.reason}")
    return [] if error and error.action == "ignore" else [stored_row(side.consumer, delivery)]
