"""Decide what becomes of the deliveries that a paused consumer has not acknowledged.

Invariant: a pause alone does not use up a delivery limit that is higher than the number of workers.
A lower limit can be used up, because workers that unsubscribe together can each cost a message one
delivery. Restarts, lost connections and the broker's own timeout also return a message, and can
use up any limit.

A paused consumer keeps its deliveries. If the pause lasts, it unsubscribes so that a peer can try,
but only while each message has half of its deliveries left. Under an unknown limit, it returns a
message in its first delivery, and in its second only for a peer.

A redelivered message that must wait again moves to the inbox, where no limit applies. The consumer
cannot move it in `broker` mode, without its database, or in an operator's pause. In those cases it
only warns when the limit may be near.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from postroom._internal.tasks import wait_at_most
from postroom.broker import Delivery, SubscriptionFacts
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.failures import warning
from postroom.consumer.receiving.ack import Acknowledger
from postroom.consumer.receiving.delivery import stored_event, stored_row
from postroom.consumer.receiving.former_ids import known_by_former_id
from postroom.consumer.receiving.identity import (
    delivery_count,
    facts_of,
    is_revoked,
)
from postroom.consumer.receiving.ordering import KeyScheduler
from postroom.consumer.receiving.running_rows import RunningRows
from postroom.store.workers import Worker, fingerprint

_REFILL = 0.1
"""Seconds for the broker to refill the window after deliveries were stored."""
_MAX_DOUBLINGS = 10
_USUAL_LIMIT = 21
"""Under a higher limit, the time until a pause unsubscribes doubles less often."""
_SECOND_DELIVERY = 2
_FIX = "end the pause, or have the queue's owner raise or remove its delivery limit"


def may_return(delivery: Delivery) -> bool:
    """Return whether it has used less than half of its deliveries; if unknown, only the first."""
    count = delivery_count(delivery) or 0
    limit = facts_of(delivery).delivery_limit
    return count <= 1 if limit is None else count * 2 < limit


def _is_far_from_limit(delivery: Delivery) -> bool:
    """Return whether a peer that gets it before it notices the pause may return it too."""
    count = delivery_count(delivery)
    if count and facts_of(delivery).assumes_limit:
        return False  # short pauses would soon use up a lower limit
    return not count or (count + 1) * 2 < (facts_of(delivery).delivery_limit or 0)


def _may_go_to_peer(delivery: Delivery) -> bool:
    """Return whether it has a delivery left, given that the limit is higher than two workers."""
    is_second = delivery_count(delivery) == _SECOND_DELIVERY
    return may_return(delivery) or (is_second and facts_of(delivery).delivery_limit is None)


def _doublings(delivery: Delivery) -> int:
    returns = (delivery_count(delivery) or 1) - 1
    return returns * _USUAL_LIMIT // max(facts_of(delivery).delivery_limit or 0, _USUAL_LIMIT)


def _has_untried_peer(peers: Sequence[Worker], held: Sequence[Delivery]) -> bool:
    """Return whether a peer runs, and none has had to pause for one of these messages."""
    waiting = {fingerprint(delivery.message.id) for delivery in held}
    tried = {attempt.fingerprint for peer in peers for attempt in peer.finished}
    return waiting.isdisjoint(tried) and any(peer.state == "running" for peer in peers)


def _is_at_risk(delivery: Delivery) -> bool:
    """Return whether it has used over half of its deliveries; if unknown, more than the first."""
    count = delivery_count(delivery) or 0
    limit = facts_of(delivery).delivery_limit
    return count > 1 if limit is None else count * 2 > limit


def _should_store(delivery: Delivery) -> bool:
    """Also true far from the limit, because a driver may not know of a lower one."""
    return (delivery_count(delivery) or 0) > 1 or _is_at_risk(delivery)


class HeldDeliveries:
    """Returns held deliveries to the broker or stores them, for all of a run's subscriptions."""

    def __init__(self, parts: SharedParts, acks: Acknowledger) -> None:
        self._parts = parts
        self._options = parts.options
        self._database = parts.database
        self._acks = acks
        self._now = asyncio.get_running_loop().time
        self._patience = parts.options.lease.total_seconds() / 3
        """Seconds until a pause unsubscribes; they double with each delivery that is counted."""
        self._failing_since = self._now()
        self._unseen_until = 0.0
        """Until when counted deliveries may be on their way to a new subscription."""
        self._waiting_ids: set[str] = set()
        """The messages that it held at the last failure."""
        self._stores = 0
        """How many pauses have stored deliveries since the last progress."""
        self._has_warned = False
        self.takeover_seconds = 0.0
        """How long to stay unsubscribed after the last handover, for a standby to notice it."""

    def note_subscribed(self, deliveries: object) -> bool:
        """Return whether unsubscribing at once could cost messages a delivery."""
        is_counted = SubscriptionFacts(deliveries).is_counted
        self._unseen_until = self._now() + self._patience if is_counted else 0
        return is_counted

    def note_failure(self, held: Sequence[Delivery]) -> None:
        """An outage lasts for as long as any message waits, also if others succeed meanwhile."""
        ids = {delivery.message.id for delivery in held}
        if self._waiting_ids.isdisjoint(ids):
            self._failing_since = self._now()
            self._has_warned = False
        self._waiting_ids = ids
        if self._acks.subscription.progressed:
            self._stores = 0

    async def should_return(self, held: Sequence[Delivery], paused_at: float) -> bool:
        """Return whether the pause that began at this time should end the subscription now.

        - If the broker counts no deliveries, an operator's pause unsubscribes at once, and an
          outage after a third of the lease, which is 5 seconds by default. That is so on Kafka,
          Redis, the embedded broker, classic queues, Service Bus sessions, and SQS or NATS without
          a limit.
        - If the messages have used less than half of a known limit, an outage unsubscribes after
          that time in their first delivery, after twice that time in their second, and so on. An
          operator's pause unsubscribes at once, but waits as long if the next delivery would reach
          half, or if the limit is only assumed.
        - If a message has used half of its limit or more, the worker never unsubscribes.
        - Under an unknown limit, any delivery from the third may be the last. A first delivery is
          returned after a third of the lease. An outage also returns a second delivery, after twice
          that time, if another worker runs and none has tried the message.

        Where deliveries are counted, an outage unsubscribes only if another worker is alive, or if
        the database cannot tell. Without `management`, RabbitMQ's driver assumes the default limit
        for Postroom's own quorum queues.
        """
        is_counted = any(map(delivery_count, held))
        is_operator = self._database.pause.current is not None
        if is_operator and all(map(_is_far_from_limit, held)):
            return is_counted or self._now() >= self._unseen_until
        waited = self._now() - (paused_at if is_operator else self._failing_since)
        # Or two paused workers would soon use up the deliveries, or store the whole queue.
        doublings = max(map(_doublings, held), default=0)
        if is_counted and not is_operator:
            doublings += self._stores
        if waited < self._patience * 2 ** min(doublings, _MAX_DOUBLINGS):
            return False
        if is_operator or not is_counted:
            return all(map(may_return, held))
        if not all(map(_may_go_to_peer, held)):
            return False
        peers = await self._live_peers()
        if not (all(map(may_return, held)) or _has_untried_peer(peers or (), held)):
            return False
        if peers:
            deliveries = self._parts.running.deliveries
            self.takeover_seconds = SubscriptionFacts(deliveries).takeover_seconds
        return peers is None or bool(peers)

    async def until_return(self, held: Callable[[], Sequence[Delivery]], paused_at: float) -> None:
        """Wait until `should_return`."""
        pause = self._database.pause
        while True:
            changed = pause.resumed if pause.current else pause.paused
            await wait_at_most(changed.wait(), self._parts.running.tick)
            if await self.should_return(held(), paused_at):
                return

    async def _live_peers(self) -> Sequence[Worker] | None:
        """Return the consumer's other live workers; None if they cannot be read."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self._patience):
                if workers := await self._parts.peers.read():
                    name = self._parts.name
                    return [worker for worker in workers if worker.is_alive and worker.name != name]
        return None

    async def protect(self, worker: object, held: Callable[[], Sequence[Delivery]]) -> None:
        """Store the deliveries that a limit may remove; warn if that is near and not possible."""
        may_store = self._options.mode == "direct" and not self._database.pause.current
        if may_store and isinstance(worker, KeyScheduler):
            stores = self._stores
            while await worker.offload_paused(self._store_if_needed):
                self._stores = stores + 1
                await asyncio.sleep(_REFILL)
            self._waiting_ids |= {delivery.message.id for delivery in held()}
        at_risk = [delivery for delivery in held() if _is_at_risk(delivery)]
        if at_risk and not self._has_warned:
            self._has_warned = True
            first = at_risk[0]
            problem = (
                f"{len(at_risk)} waiting messages may be near a delivery limit, such as "
                f"{first.message.id} in delivery {delivery_count(first)}; a restart or the "
                "broker's timeout counts another, and at the limit the broker removes them"
            )
            self._acks.observers.emit(warning(self._options.name, problem, _FIX))

    async def _store_if_needed(self, deliveries: Sequence[Delivery]) -> bool:
        """Store all of them, so that none overtakes an earlier one of its key."""
        subscription = self._acks.subscription
        progressed = subscription.progressed
        is_stored = False
        if any(map(_should_store, deliveries)):
            with suppress(TimeoutError):  # the outage may be the database's
                async with asyncio.timeout(self._patience):
                    is_stored = await self.store(deliveries)
        subscription.progressed = progressed  # the outage goes on
        return is_stored

    async def store(
        self,
        waiting: Sequence[Delivery],
        running: Sequence[Delivery] = (),
        task: asyncio.Task[Any] | None = None,
    ) -> bool:
        """Store and acknowledge deliveries, behind those that `task` runs; False if that failed."""
        if any(map(is_revoked, waiting)):
            return False
        options = self._options
        rows = [stored_row(options, delivery) for delivery in waiting]
        earlier = [stored_row(options, delivery) for delivery in running]
        if task is not None:
            if len(running) == 1 and self._is_in_handler(running[0]):
                earlier = [RunningRows(self._parts).waiting_for(task, earlier[0])]
            for delivery in running:
                self._parts.active.note_stored(delivery.message.id, task)
        try:
            if await known_by_former_id(options, self._database, [*running, *waiting]):
                return False  # stored under the sender's id, it would take effect again
            await self._database.store_deliveries(rows, after=earlier)
        except Exception:
            return False  # they keep waiting; the inbox worker reports an outage
        for delivery in waiting:
            self._acks.observers.emit(stored_event(options.name, delivery))
        await self._acks.ack_all(waiting)
        return True

    def _is_in_handler(self, delivery: Delivery) -> bool:
        attempt = self._parts.running.stalled_by_id().get(delivery.message.id)
        return attempt is not None and attempt.scope is not None
