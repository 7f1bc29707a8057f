"""By which id a consumer knows a message, whoever sent it."""

import asyncio
import json
import sqlite3
from contextlib import closing
from dataclasses import replace
from datetime import timedelta

import pytest

from postroom import Query, State, events, ids
from postroom.broker import Delivery, Sample
from postroom.connections import run
from postroom.consumer.receiving.identifier import Identifier
from postroom.desk.desk import Desk
from postroom.errors import BrokerUnavailable, SettingsError, Undecodable
from postroom.message import Message
from postroom.operations.misspellings import similar_id_field
from tests.consumer.conftest import Billing, OrderPlaced, _message

SOON = timedelta(milliseconds=1)


def order(number: int, *, name: str = "", **headers: str) -> Message:
    """Return an order as another program would send it: mostly without an id."""
    return replace(_message(OrderPlaced("ann", number)), id=name, headers=headers)


async def test_a_message_without_an_id_is_a_dead_letter_and_the_next_goes_on(
    simple: Billing,
) -> None:
    await simple.publish(order(1), OrderPlaced("ann", 2))

    await simple.consume(simple.consumer(), until=simple.done(1))

    assert simple.effects() == [("ann", 2)]
    [dead] = [event for event in simple.events if isinstance(event, events.DeadLettered)]
    assert dead.error.startswith("it has no id")
    assert "`ids` on the consumer" in dead.error


async def test_what_is_stored_first_needs_an_id_too(simple: Billing) -> None:
    await simple.publish(order(1), OrderPlaced("ann", 2))

    await simple.consume(
        simple.consumer(mode="store-first", on_dead="continue"),
        until=lambda: simple.count(events.Committed) == simple.count(events.DeadLettered) == 1,
    )

    assert simple.effects() == [("ann", 2)]
    [(error,)] = simple.query("select error from postroom_outbox where state = 'dead'")
    assert error.startswith("it has no id")


async def test_a_tombstone_can_be_passed_over_and_what_has_no_id_cannot(simple: Billing) -> None:
    tombstone = replace(order(1, name="t"), payload=b"")
    await simple.publish(tombstone, order(2), OrderPlaced("ann", 3))

    await simple.consume(
        simple.consumer(mode="direct", errors={Undecodable: "ignore"}, on_dead="continue"),
        until=simple.done(3),
    )

    assert simple.effects() == [("ann", 3)]
    [dead] = await simple.store.find(Query(route="inbox:billing"), limit=10)
    assert dead.error is not None
    assert dead.error.startswith("it has no id")


async def test_a_person_may_have_it_handled_after_all(simple: Billing) -> None:
    """Under the name by which it was kept."""
    dead = Query(states=[State.DEAD])
    await simple.publish(order(1))
    await simple.consume(
        simple.consumer(mode="direct"), until=lambda: simple.count(events.DeadLettered) == 1
    )

    assert await Desk(simple.store).replay(dead) == 1
    await simple.consume(
        simple.consumer(mode="direct"), until=lambda: simple.count(events.Committed) == 1
    )

    assert simple.effects() == [("ann", 1)]


async def test_a_header_names_a_message_and_its_copies(simple: Billing) -> None:
    """In whatever case it is written; one without it is known by its own id."""
    await simple.publish(
        order(1, name="7", request="r-1"),
        order(2, name="7", Request="r-2"),
        order(3, name="8", REQUEST="r-1"),
        order(4, name="9"),
    )

    await simple.consume(simple.consumer(ids=ids.header("request")), until=simple.done(4))

    assert simple.effects() == [("ann", 1), ("ann", 2), ("ann", 4)]


async def test_a_native_id_drops_what_is_redelivered_but_no_copy_that_was_sent_anew(
    simple: Billing,
) -> None:
    consumer = simple.consumer(ids=ids.native)
    await simple.publish(order(1), order(1), *[order(2, name="own")] * 2)
    topics = consumer.topics
    async with simple.broker.subscribe(topics, group="billing", prefetch=9) as box:
        await consumer.step(LostAckDelivery(await anext(box)))

    await simple.consume(consumer, until=simple.done(4))

    assert simple.effects() == [("ann", 1), ("ann", 1), ("ann", 2)]


class WithoutPosition:
    """A delivery as RabbitMQ makes it."""

    native_id = None

    def __init__(self, delivery):
        self._delivery = delivery

    def __getattr__(self, name):
        return getattr(self._delivery, name)


@pytest.mark.parametrize("mode", ["direct", "broker"])
@pytest.mark.parametrize(
    ("rule", "copy"),
    [(ids.own, order(2, name="own")), (ids.header("request"), order(2, request="r-1"))],
    ids=["own", "header"],
)
async def test_an_optional_id_drops_its_duplicates_and_the_rest_is_handled(
    simple: Billing, mode, rule, copy
) -> None:
    consumer = simple.consumer(ids=ids.optional(rule), mode=mode)
    await simple.publish(order(1), copy, order(1), copy)

    async with simple.broker.subscribe(consumer.topics, group="billing", prefetch=9) as box:
        for _ in range(4):
            await consumer.step(WithoutPosition(await anext(box)))

    assert simple.effects() == [("ann", 1), ("ann", 2), ("ann", 1)]


async def test_without_its_optional_id_a_message_is_known_by_its_position(simple: Billing) -> None:
    consumer = simple.consumer(ids=ids.optional())
    await simple.publish(order(1), order(2))
    async with simple.broker.subscribe(consumer.topics, group="billing", prefetch=9) as box:
        await consumer.step(LostAckDelivery(await anext(box)))

    await simple.consume(consumer, until=lambda: ("ann", 2) in simple.effects())

    assert simple.effects() == [("ann", 1), ("ann", 2)]


async def test_without_its_optional_id_a_message_keeps_a_new_one_until_it_is_done(
    simple: Billing,
) -> None:
    identify = Identifier(simple.consumer(ids=ids.optional()))
    await simple.publish(order(1), order(1))
    async with simple.broker.subscribe(["shop.order-placed"], group="g", prefetch=2) as box:
        first = identify(WithoutPosition(await anext(box)))
        await first.retry(SOON, "not yet")
        again = identify(WithoutPosition(await anext(box)))
        await again.ack()
        copy = identify(WithoutPosition(await anext(box)))

    assert again.message.id == first.message.id != copy.message.id


def test_an_optional_id_is_found_where_the_default_rule_finds_it(simple: Billing) -> None:
    identify = Identifier(simple.consumer(ids=ids.optional()))
    sent = order(1, **{"NServiceBus.MessageId": "n-1"})

    assert identify.of_sample(Sample(message=sent)).message.id == "n-1"
    assert identify.of_dead_letter(sent).id == "n-1"
    assert identify.of_dead_letter(order(1)).id == ""


async def test_an_optional_rule_that_fails_gives_a_dead_letter(simple: Billing) -> None:
    await simple.publish(order(1))

    consumer = simple.consumer(ids=ids.optional(lambda _: 1 / 0))
    await simple.consume(consumer, until=lambda: simple.count(events.DeadLettered) == 1)

    assert simple.effects() == []


async def test_an_optional_rule_handles_an_earlier_dead_letter_without_an_id(
    simple: Billing,
) -> None:
    await simple.publish(order(1))
    strict = simple.consumer(mode="direct")
    await simple.consume(strict, until=lambda: simple.count(events.DeadLettered) == 1)

    assert await Desk(simple.store).replay(Query(states=[State.DEAD])) == 1
    consumer = simple.consumer(ids=ids.optional(), mode="direct")
    await simple.consume(consumer, until=lambda: simple.count(events.Committed) == 1)

    assert simple.effects() == [("ann", 1)]


def test_a_misspelling_in_an_optional_rule_is_found(simple: Billing) -> None:
    consumer = simple.consumer(ids=ids.optional(ids.header("requst")))

    assert similar_id_field(consumer, order(1, request="r-1")) == "request"


@pytest.mark.parametrize("rule", [ids.own, ids.header("request")], ids=["own", "header"])
def test_only_an_optional_rule_with_a_name_is_reported_for_finding_nothing(
    simple: Billing, rule
) -> None:
    identify = Identifier(simple.consumer(ids=ids.optional(rule)))

    identify.of_sample(Sample(message=order(1)))

    assert bool(identify.counts.unproven) == (rule is not ids.own)


def test_optional_needs_a_rule() -> None:
    with pytest.raises(SettingsError, match="takes a rule"):
        ids.optional("eventId")


async def test_a_function_finds_the_id_and_one_that_fails_stops_nobody(simple: Billing) -> None:
    def found(delivery: Delivery) -> str:
        name: str = json.loads(delivery.message.payload)["trouble"]
        return name or 1 / 0  # type: ignore[return-value]

    await simple.publish(OrderPlaced("a", 1, "x"), OrderPlaced("b", 2), OrderPlaced("c", 3, "x"))

    consumer = simple.consumer(ids=found, concurrency=1)
    await simple.consume(consumer, until=simple.done(2))

    assert simple.effects() == [("a", 1)]
    [dead] = [event for event in simple.events if isinstance(event, events.DeadLettered)]
    assert "ZeroDivisionError" in dead.error


async def test_without_deduplication_every_delivery_takes_effect(simple: Billing) -> None:
    await simple.publish(order(1), *[order(2, name="own")] * 2)

    await simple.consume(simple.consumer(ids=ids.every_delivery), until=simple.done(3))

    assert simple.effects() == [("ann", 1), ("ann", 2), ("ann", 2)]


async def test_without_deduplication_a_message_keeps_its_id_until_it_is_done(
    simple: Billing,
) -> None:
    """Otherwise its attempts could not be counted, and it would be retried for ever."""
    naming = Identifier(simple.consumer(ids=ids.every_delivery))
    await simple.publish(order(1), order(1))
    async with simple.broker.subscribe(["shop.order-placed"], group="g", prefetch=2) as box:
        first = naming(await anext(box))
        await first.release()
        second = naming(await anext(box))
        await second.retry(SOON, "not yet")
        third = naming(await anext(box))
        await third.ack()
        copy = naming(await anext(box))

    assert second.message.id == first.message.id == third.message.id
    assert copy.message.id != first.message.id


async def test_without_deduplication_a_message_that_kills_the_process_is_found_out(
    simple: Billing,
) -> None:
    """By its own name, and not by an id that the next process would not know."""
    consumer = simple.consumer(ids=ids.every_delivery)
    await simple.publish(order(1, name="killer"))
    with closing(sqlite3.connect(simple.path)) as connection, connection:
        for _ in range(3):
            run(connection, simple.store.start("billing", "killer", 1, most=3))
    async with simple.broker.subscribe(consumer.topics, group="billing", prefetch=1) as box:
        await anext(box)

    await simple.consume(consumer, until=lambda: simple.count(events.DeadLettered) == 1)

    assert simple.effects() == []


async def test_without_deduplication_what_is_often_redelivered_is_no_killer(
    simple: Billing,
) -> None:
    consumer = simple.consumer(ids=ids.every_delivery)
    await simple.publish(order(1))

    for _ in range(6):
        async with simple.broker.subscribe(consumer.topics, group="billing", prefetch=1) as box:
            async with asyncio.timeout(10):
                await consumer.step(LostAckDelivery(await anext(box)))

    assert simple.effects() == [("ann", 1)] * 6


async def test_a_message_without_a_type_is_what_was_registered_for_its_topic(
    simple: Billing,
) -> None:
    consumer = simple.consumer()
    taken: list[object] = []
    consumer.on("legacy.order", into=OrderPlaced, topic="orders")(
        lambda event, _context: taken.append(event)
    )
    untyped = replace(order(1, name="1"), type="orders", topic="orders")

    await simple.publish(untyped, replace(untyped, id="2", type="legacy.order"))
    await simple.consume(consumer, until=simple.done(2))

    assert taken == [OrderPlaced("ann", 1)] * 2


class LostAckDelivery:
    """A delivery whose acknowledgement is lost."""

    def __init__(self, delivery: Delivery) -> None:
        self.message = delivery.message
        self.attempt = delivery.attempt
        self.redelivered = delivery.redelivered
        self.native_id = delivery.native_id
        self.retry, self.release, self.reject = delivery.retry, delivery.release, delivery.reject

    async def ack(self) -> None:
        """Acknowledge to nobody."""
        raise BrokerUnavailable("gone")
