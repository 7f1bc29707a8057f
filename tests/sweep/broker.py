"""A broker in memory whose calls go through the injector."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial

from sqlalchemy.util import OrderedSet

from postroom.brokers.memory import MemoryBroker
from postroom.brokers.memory.group import Group, State
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    DeliveryLost,
    NotAttempted,
    OutcomeUnknown,
    RefusedForNow,
)
from tests.sweep.faults import process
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

    async def ping(self):
        await self._call("broker.ping", super().ping, _ERRORS, lasting_effect=False)

    async def publish(self, messages, *, timeout):
        work = partial(super().publish, messages, timeout=timeout)
        try:
            return await self._call("broker.publish", work, _PUBLISH_ERRORS, subject=messages[0].id)
        except RefusedForNow as error:
            return [error, *(NotAttempted("an earlier one was refused") for _ in messages[1:])]
        except BrokerError as error:
            return [error] * len(messages)

    async def replay_dead(self, *args, **options):
        work = partial(super().replay_dead, *args, **options)
        return await self._call("broker.replay", work, _ERRORS)

    @asynccontextmanager
    async def subscribe(self, topics, **options):
        async with AsyncExitStack() as active, super().subscribe(topics, **options) as subscription:
            subscription.process = process.get()
            yield self._deliveries(subscription, active)

    async def _deliveries(self, subscription, active):
        if self._active:
            await active.enter_async_context(self._active[subscription.group.name])
        async for delivery in subscription:
            # A failure here loses a delivery that the broker has sent.
            await self._call(
                "broker.receive",
                partial(asyncio.sleep, 0),
                _ERRORS,
                subject=delivery.message.id,
                lasting_effect=False,
            )
            yield _Delivery(delivery, self._call)


class _Delivery:
    def __init__(self, delivery, call):
        self._delivery = delivery
        self._call = call
        for name in ("message", "attempt", "redelivered", "native_id"):
            setattr(self, name, getattr(delivery, name))
        for name in ("ack", "retry", "release", "reject"):
            setattr(self, name, partial(self._reply, name))

    async def _reply(self, name, *args):
        work = partial(getattr(self._delivery, name), *args)
        errors = _ERRORS | (_REFUSED if name == "reject" else _LOST)
        try:
            await self._call(f"broker.{name}", work, errors, subject=self.message.id)
        except DeliveryLost:
            await asyncio.sleep(0.5)
            with suppress(DeliveryLost):
                await self._delivery.release()
            raise
