"""A broker in memory whose calls go through the injector."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial

from sqlalchemy.util import OrderedSet

from postroom.brokers.memory import MemoryBroker
from postroom.brokers.memory.group import Group, State
from postroom.brokers.results import attempt_in_order
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    DeliveryLost,
    NotAttempted,
    OutcomeUnknown,
    RefusedForGood,
    RefusedForNow,
)
from tests.sweep.checker import DELIVERY_LIMIT
from tests.sweep.faults import process
from tests.sweep.foreign import as_binary, as_foreign
from tests.sweep.journal import Publish, Return
from tests.sweep.loop import ProcessLock

_ERRORS = {kind: partial(BrokerUnavailable, f"injected {kind}") for kind in ("outage", "timeout")}
_REFUSED = {"refusal": partial(RefusedForNow, "injected refusal")}
_PUBLISH_ERRORS = _ERRORS | _REFUSED | {"timeout": partial(OutcomeUnknown, "injected timeout")}
_LOST = {"refusal": partial(DeliveryLost, "injected refusal")}


class _Queue(Group):
    """Ignores keys, so later messages pass one that waits for a retry."""

    def add(self, pending):
        self._pending[pending.position] = pending
        self._make_ready(pending)

    def finish(self, pending):
        del self._pending[pending.position]


class FaultyBroker(MemoryBroker):
    """Without `holds_keys`, it works like a RabbitMQ queue with a single active consumer."""

    def __init__(self, clock, injector, groups, *, holds_keys):
        super().__init__(clock=clock)
        self._call = injector.call
        self._active = {} if holds_keys else {group: ProcessLock() for group in groups}
        self._subscriptions = OrderedSet()
        self._groups = {group: (Group if holds_keys else _Queue)(group) for group in groups}

    async def close(self):
        """Stay open for the other processes."""

    def disconnect(self, name):
        """End the subscriptions of a process, and requeue its deliveries."""
        for subscription in list(self._subscriptions):
            if subscription.process == name:
                subscription.is_faulted = True
                self._on_leave(subscription)
                subscription.fail(BrokerUnavailable("the connection was closed"))
                self._subscriptions.discard(subscription)
        for lock in self._active.values():
            lock.release(name)

    def purge(self, group):
        """Delete and return the group's messages, except those that a consumer holds."""
        queue = self._groups[group]
        lost = [pending for pending in queue._pending.values() if pending.state is not State.OUT]
        for pending in lost:
            queue.finish(pending)
        return [pending.message for pending in lost]

    def apply_retention(self, group):
        """Like `purge`, but the broker shows the gap."""
        return self._groups[group].lose(self._clock.now() + timedelta(seconds=1))

    async def ping(self):
        await self._call("broker.ping", super().ping, _ERRORS, lasting_effect=False)

    async def publish(self, messages, *, timeout):
        work = partial(self._accept, messages, timeout)
        try:
            return await self._call("broker.publish", work, _PUBLISH_ERRORS, subject=messages[0].id)
        except RefusedForNow as error:
            return [error, *(NotAttempted("an earlier one was refused") for _ in messages[1:])]
        except BrokerError as error:
            return [error] * len(messages)

    async def _accept(self, messages, timeout):
        return await super().publish(messages, timeout=timeout)

    async def replay_dead(self, *args, **options):
        work = partial(super().replay_dead, *args, **options)
        return await self._call("broker.replay", work, _ERRORS)

    @asynccontextmanager
    async def subscribe(self, topics, **options):
        async with AsyncExitStack() as active, super().subscribe(topics, **options) as subscription:
            subscription.process = process.get()
            subscription.is_faulted = False
            subscription.arriving = None
            try:
                yield self._iterator(subscription, self._deliveries(subscription, active))
            finally:
                self._on_leave(subscription)

    async def _deliveries(self, subscription, active):
        if self._active:
            await active.enter_async_context(self._active[subscription.group.name])

        async def call(*args, **options):
            try:
                return await self._call(*args, **options)
            except BrokerUnavailable:
                subscription.is_faulted = True
                raise

        async for delivery in subscription:
            self._on_receipt(subscription.group.name, delivery.message)
            subscription.arriving = delivery
            # A failure here loses a delivery that the broker has sent.
            await call(
                "broker.receive",
                partial(asyncio.sleep, 0),
                _ERRORS,
                subject=delivery.message.id,
                lasting_effect=False,
            )
            subscription.arriving = None
            group = subscription.group.name
            faulty = _Delivery(delivery, call, partial(self._on_ack, group))
            self._count(faulty, subscription._in_flight.get(delivery))
            faulty.message = self._as_received(group, delivery.message)
            yield faulty

    def _iterator(self, _subscription, deliveries):
        return deliveries

    def _count(self, delivery, pending):
        pass

    def _on_leave(self, subscription):
        pass

    def _as_received(self, _group, message):
        return message

    def _on_receipt(self, group, message):
        pass

    async def _on_ack(self, group, message):
        pass


class SimulatedBroker(FaultyBroker):
    """Also fails single messages, as their puts say, and enters each publish into the journal."""

    def __init__(self, world, groups):
        super().__init__(world.clock, world.injector, groups, holds_keys=world.plan.holds_keys)
        self._world = world
        self._returns = Counter()
        self._returned_at = {}
        """By pending message. As in the real drivers, a release or a retry does not count."""

    @property
    def features(self):
        return replace(super().features, refusal_stops_key=self._world.plan.refusal_stops_key)

    async def publish(self, messages, *, timeout):
        if process.get() is None:  # a duplicate from the broker itself
            return await MemoryBroker.publish(self, messages, timeout=timeout)
        records = list(map(self._record, messages))
        answers = await super().publish(messages, timeout=timeout)
        for message, record, answer in zip(messages, records, answers, strict=True):
            record.kept_lane = self._is_leased(message)
            record.answer = "confirmed" if answer is None else type(answer).__name__
        return answers

    def _iterator(self, subscription, deliveries):
        has_limit = self._world.plan.delivery_limit
        return _Resizable(subscription, deliveries) if has_limit else deliveries

    def _count(self, delivery, pending):
        if limit := self._world.plan.delivery_limit:
            delivery.delivery_count = self._returns[pending] + 1
            delivery.delivery_limit = limit

    def _on_leave(self, subscription):
        """Count the open deliveries, and dead-letter those at the limit."""
        if not (limit := self._world.plan.delivery_limit):
            return
        group = subscription.group
        consumer = group.name.partition("@")[0]
        is_running = self._world.processes.is_serving(subscription.process)
        for delivery, pending in list(subscription._in_flight.items()):
            if not group.has(pending):
                continue
            self._returns[pending] += 1
            count = self._returns[pending]
            tenant, put = self._put_of(pending.message)
            now = self._clock.elapsed()
            # A process cannot know of a message that has not arrived yet.
            is_just_returned = now - self._returned_at.get(pending, -1) < 0.01
            is_in_transit = is_just_returned or delivery is subscription.arriving
            self._returned_at[pending] = now
            if is_running and not (subscription.is_faulted or is_in_transit):
                tenant.journal.returns.append(Return(consumer, put.label, count, now))
            if count >= limit:
                del subscription._in_flight[delivery]
                tenant.journal.unordered.add((consumer, put.label))
                group.dead_letter(pending, DELIVERY_LIMIT, self._clock.now())

    def _on_receipt(self, group, message):
        tenant, put = self._put_of(message)
        journal = tenant.journal
        consumer = group.partition("@")[0]
        journal.receipts.append((consumer, process.get(), self._clock.elapsed()))
        if (consumer, put.label) in journal.repaired:
            journal.delivered_after_repair.add((consumer, put.label))

    async def _on_ack(self, group, message):
        tenant, _ = self._put_of(message)
        await tenant.note_acknowledged(group.partition("@")[0], message)

    def _as_received(self, group, message):
        is_foreign = group.partition("@")[0] in self._world.plan.foreign
        if is_foreign and self._world.plan.has_codec:
            return as_binary(as_foreign(message))
        return as_foreign(message) if is_foreign else message

    def _put_of(self, message):
        tenant = next(t for t in self._world.tenants.values() if message.id in t.journal.puts)
        return tenant, tenant.journal.puts[message.id]

    def _is_leased(self, message):
        tenant, put = self._put_of(message)
        return tenant.lanes.is_leased(tenant.lanes.lane_for(put.route, message))

    def _record(self, message):
        tenant, put = self._put_of(message)
        record = Publish(put.label, process.get(), self._clock.elapsed(), self._is_leased(message))
        tenant.journal.publishes.append(record)
        return record

    async def _accept(self, messages, _timeout):
        is_closed = False

        def attempt(message):
            nonlocal is_closed
            tenant, put = self._put_of(message)
            refusal = None if is_closed or put.label in tenant.accepted else put.refusal
            if refusal in {"refused-once", "unconfirmed-once"}:
                tenant.accepted.add(put.label)
            if refusal in {"refused", "refused-once"}:
                return RefusedForNow("the queue is full")
            if refusal == "too-large":
                return RefusedForGood("the message is too large")
            is_closed |= refusal == "closes-connection"
            if not is_closed:
                self._publish(message)
            return OutcomeUnknown("the confirm was lost") if refusal else None

        if self._world.plan.refusal_stops_key:
            answers = attempt_in_order(messages, attempt)
        else:
            answers = list(map(attempt, messages))
        self._wake()
        return (
            [OutcomeUnknown("the connection was closed")] * len(answers) if is_closed else answers
        )


class _Resizable:
    """Changes its prefetch in place, like the subscriptions of SQS and Service Bus."""

    is_counted = True

    def __init__(self, subscription, deliveries):
        self._subscription = subscription
        self._deliveries = deliveries

    def __aiter__(self):
        return self._deliveries

    async def resize(self, prefetch):
        self._subscription._prefetch = prefetch
        self._subscription.wake()
        return True


class _Delivery:
    def __init__(self, delivery, call, on_ack):
        self._on_ack = on_ack
        self._delivery = delivery
        self._call = call
        for name in ("message", "attempt", "redelivered", "native_id"):
            setattr(self, name, getattr(delivery, name))
        for name in ("ack", "retry", "release", "reject"):
            setattr(self, name, partial(self._reply, name))

    async def _reply(self, name, *args):
        if name == "ack":
            await self._on_ack(self._delivery.message)
        work = partial(getattr(self._delivery, name), *args)
        errors = _ERRORS | (_REFUSED if name == "reject" else _LOST)
        try:
            await self._call(f"broker.{name}", work, errors, subject=self._delivery.message.id)
        except DeliveryLost:
            await asyncio.sleep(0.5)
            with suppress(DeliveryLost):
                await self._delivery.release()
            raise
