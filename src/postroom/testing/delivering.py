"""Deliver events to a consumer, to test its handlers."""

from collections.abc import Container, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from zlib import crc32

from postroom.app import Postroom
from postroom.brokers.memory import MemoryBroker
from postroom.codecs.encoding import encode
from postroom.connections.captures import captures
from postroom.consumer import Consumer, Result
from postroom.message import Entry
from postroom.testing.clock import ManualClock


class ImmediateConsumer(Consumer):
    """Handles every delivery, because no put has stored a copy in its inbox."""

    def _check_routes(self) -> None:
        pass

    def _routes_with_copies(self) -> None:
        return None


async def deliver(consumer: Consumer, *events: object) -> list[Result]:
    """Have the consumer handle each event, in this order; return the results.

    Events are encoded as if they came from a broker, and each is handled in a transaction from the
    consumer's `begin`. An event may also be a `Message`; passing it twice makes a duplicate.

        assert await deliver(billing, OrderPlaced("42", 990)) == [Result.DONE]
    """
    consumer = _on_test_engine(consumer)
    messages = [encode(event) for event in events]
    addressed = [replace(one, topic=one.topic or one.type) for one in messages]
    results = []
    try:
        for message in addressed:
            # The consumer must see an expired message, which the broker would never deliver.
            published_at = datetime.min.replace(tzinfo=UTC)
            # The time is part of the broker's position, which only equal messages may share.
            published_at += timedelta(microseconds=crc32(repr(message).encode() + message.payload))
            broker = MemoryBroker(clock=ManualClock(published_at))
            async with broker.subscribe([message.topic], group="test", prefetch=1) as deliveries:
                await broker.publish([message], timeout=timedelta(seconds=1))
                results.append(await consumer.step(await anext(deliveries)))
    finally:
        consumer.close()
    return results


def _on_test_engine(consumer: Consumer) -> Consumer:
    """Return a copy with the harness's store, if its `engine` is another kind of database."""
    app = getattr(consumer.begin, "__self__", None)
    if not isinstance(app, Postroom) or id(consumer.store) not in captures:
        return consumer
    is_same_kind = type(app.store) is type(consumer.store)
    return consumer if is_same_kind else replace(consumer, store=app.store)


def runnable(entries: Sequence[Entry], now: datetime, failed: Container[str]) -> list[Entry]:
    """Sort the rows by due time, without the failed ids and the rows that wait for their keys."""
    blocked = {
        (entry.route, entry.message.key)
        for entry in entries
        if entry.message.id in failed and entry.message.key is not None
    }
    return [
        entry
        for entry in sorted(entries, key=lambda entry: max(entry.due_at or now, now))
        if entry.message.id not in failed and (entry.route, entry.message.key) not in blocked
    ]
