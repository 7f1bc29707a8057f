"""Run the relay and consumers in one process: the relay starts last and stops last."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from postroom import events
from postroom._internal.tasks import task_group, unless_stopped, wait_at_most
from postroom.consumer import Consumer
from postroom.operations.members import AnyApp, AnyConsumer, outboxes_of
from postroom.outboxes.member import consumer_part

_SUBSCRIBE_TIMEOUT = 15.0
"""Seconds for which the relay waits for the consumers; one may be waiting for its database."""


async def run_consumers(
    host: AnyApp, consumers: Sequence[AnyConsumer], stop: asyncio.Event
) -> None:
    """Run the consumers until `stop` is set or one of them fails."""
    async with task_group() as group:
        for consumer in consumers:
            group.create_task(outboxes_of(host).run_consumer(consumer, stop))


async def run_together(host: AnyApp, consumers: Sequence[AnyConsumer], stop: asyncio.Event) -> None:
    """Run the consumers and the relay until `stop` is set or one of them fails.

    The relay starts last, because a subscription may create the queue that it publishes to. It
    stops last, to send what the last handlers have put.
    """
    subscribed, stop_relay = AllSubscribed(host, consumers), asyncio.Event()
    async with task_group() as group:
        consuming = group.create_task(run_consumers(host, consumers, stop))
        with host.observing(subscribed), host.health.part("startup", "waits for the consumers"):
            await wait_at_most(unless_stopped(subscribed.wait(), stop), _SUBSCRIBE_TIMEOUT)
            group.create_task(host.run_relay(stop_relay))
            await asyncio.sleep(0)  # the relay now reports its own health
        await stop.wait()
        await asyncio.wait((consuming,))
        stop_relay.set()


class AllSubscribed(asyncio.Event):
    """An observer that is set once every consumer has subscribed, or has failed to."""

    def __init__(self, host: AnyApp, consumers: Sequence[AnyConsumer]) -> None:
        super().__init__()
        self._pending = [
            (outbox, consumer_part(consumer.name))
            for consumer in consumers
            for outbox in _outbox_names(host, consumer)
        ]
        if not self._pending:
            self.set()

    def __call__(self, event: events.Event) -> None:
        """Note the first result of a consumer."""
        match event:
            case events.Subscribed(consumer=name) | events.ConsumerPaused(consumer=name):
                part = consumer_part(name)
            case events.OutboxFailed():
                part = event.part
            case _:
                return
        with suppress(ValueError):
            self._pending.remove((event.outbox, part))
        if not self._pending:
            self.set()

    def _ignores(self, kind: type[events.Event]) -> bool:
        """See `Observers.emit`."""
        return kind not in (events.Subscribed, events.ConsumerPaused, events.OutboxFailed)


def _outbox_names(host: AnyApp, consumer: AnyConsumer) -> list[str | None]:
    outboxes = outboxes_of(host)
    return [outboxes.name_of(consumer.store)] if isinstance(consumer, Consumer) else [*outboxes]
