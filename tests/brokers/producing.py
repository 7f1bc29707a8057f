"""Helpers for the tests that publish to existing consumers."""

from dataclasses import dataclass, replace
from datetime import timedelta
from decimal import Decimal

from postroom import Postroom, Route, message
from postroom.broker import Destination
from postroom.codecs.encoding import normalized
from postroom.errors import NotAttempted, RefusedForNow
from postroom.message import FIELDS, Message, State
from postroom.store import Query
from postroom.testing.conformance.broker_stage import receive
from tests.support.waiting import until

TIMEOUT = timedelta(seconds=60)
UNSUPPORTED = [
    ({"key": b"\xff"}, "binary key"),
    ({"key": "k", "payload": None}, "tombstone"),
    ({"headers": {"nested": {"a": 1}}}, "nested"),
    ({"properties": {"priority": 1}}, "priority"),
]
"""Arguments of `stored` that Redis, NATS, SQS and Service Bus refuse, and a word of the reason."""


@message("order.paid", key="order")
@dataclass
class Paid:
    order: str = "o-1"
    cents: int = 1250
    rate: Decimal = Decimal("0.10")
    gift: bool = True


PAID = b'{"order":"o-1","cents":1250,"rate":"0.10","gift":true}'


def stored(properties=None, **fields):
    """Return a message as `put` stores it."""
    defaults = {"type": "order.paid", "topic": "orders", "payload": b'{"n":1}'}
    return normalized(Message(**defaults | fields), properties)


def text_headers(received):
    """Return the headers without the one that stores the broker fields."""
    return {name: text for name, text in received.headers.items() if name != FIELDS}


async def put_and_relay(folder, broker, route: Route, event, **options):
    """Put the event, run a relay until it is sent, and leave the broker open."""
    app = Postroom.from_url(f"sqlite:///{folder}/shop.db", broker=broker, routes=[route])

    async def is_sent():
        [row] = await app.store.find(Query(), limit=10)
        assert row.error is None
        return row.state is State.SENT

    async with app:
        await app.store.migrate()
        with app.begin() as connection:
            app.put(connection, event, **options)
        async with app.running_relay():
            await until(is_sent)
    await broker.open()


async def send(broker, *messages, **fields):
    """Publish to the destination with these fields; return the results."""
    destination = Destination(**fields)
    broker.add_destination(destination)
    return list(await broker.publish_to(destination, messages, timeout=TIMEOUT, pipelined=False))


async def assert_only_its_key_waits(broker, field, existing, missing, topic="orders"):
    """Publish to an existing and a missing stream or queue in one call."""
    names_and_keys = (missing, "a"), (missing, "a"), (existing, "a"), (existing, "b")
    messages = [stored(type=name, key=key, topic=topic) for name, key in names_and_keys]

    refusal, *successors, other = await send(broker, *messages, **{field: "{type}"})
    topics = dict.fromkeys([existing, missing], topic)
    parts = await broker.inspect_route(Destination(**{field: "{type}"}), topics)

    assert isinstance(refusal, RefusedForNow)
    assert missing in refusal.reason
    assert (refusal.count_attempt, refusal.no_subscribers) == (False, False)
    assert [type(result) for result in successors] == [NotAttempted] * 2
    assert other is None
    assert {part.name: part.state for part in parts} == {existing: "found", missing: "missing"}
    assert all(part.foreign for part in parts)


async def fields_after_replay(broker, topic):
    """Return the next message's fields; its retry, dead letter and replay must have the same."""
    async with broker.subscribe([topic], group="billing", prefetch=1) as deliveries:
        first = await receive(deliveries)
        await first.retry(timedelta(0), "not yet")
        retried = await receive(deliveries)
        await retried.reject("no stock")
        [letter] = await broker.dead_letters("billing")
        await broker.replay_dead("billing")
        replayed = await receive(deliveries)
        await replayed.ack()
    fields = first.message.broker_fields
    assert fields.is_received
    assert [copy.message.broker_fields for copy in (retried, letter, replayed)] == [fields] * 3
    return replace(fields, is_received=False)


async def read_as_consumer(broker, source):
    """Return the messages of a source."""
    broker.set_source("billing", source, broker_retries=False)
    return [sample.message for sample in await broker.sample([], group="billing", limit=10)]
