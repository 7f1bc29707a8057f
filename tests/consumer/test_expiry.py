"""A message from a broker expires while it waits at the consumer, as on a local route."""

import asyncio
import time
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from postroom import Query, RetryAfter, events
from tests.consumer.conftest import OrderPlaced, _message


def expiring(order, seconds):
    return replace(_message(order), expires_at=datetime.now(UTC) + timedelta(seconds=seconds))


def dead_reasons(billing):
    return [event.error for event in billing.events if isinstance(event, events.DeadLettered)]


async def consume_until_dead(billing, consumer):
    async with asyncio.timeout(20):
        await billing.consume(consumer, until=lambda: bool(dead_reasons(billing)))


@pytest.mark.parametrize("mode", ["direct", "store-first", "broker"])
async def test_a_message_that_expires_behind_a_slow_one_is_not_handled(simple, mode):
    # The broker would hold back the same key, and the inbox may start another one first.
    late = expiring(OrderPlaced("ada" if mode == "store-first" else "bob", 2), 1)
    simple.invoke = lambda *_: time.sleep(max(late.expires_at.timestamp() - time.time(), 0) + 0.05)
    await simple.publish(OrderPlaced("ada", 1), late)

    await consume_until_dead(simple, simple.consumer(mode=mode, concurrency=1, prefetch=2))

    assert simple.effects() == [("ada", 1)]


async def test_a_message_expires_between_its_retries(simple):
    def postpone(*_):
        raise RetryAfter(3600)

    simple.invoke = postpone
    (message,) = await simple.publish(expiring(OrderPlaced("ada", 1), 1))

    await consume_until_dead(simple, simple.consumer(mode="direct", poll="50ms"))

    (row,) = await simple.store.find(Query(), limit=2)
    assert (row.message.expires_at, row.error) == (message.expires_at, "expired while it waited")
