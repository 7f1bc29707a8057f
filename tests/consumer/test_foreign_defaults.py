"""What another producer's message gets from a consumer without a source or field rules."""

import json

from postroom import Message, Query, State, events, ids
from postroom.desk.desk import Desk

TYPE = "shop.order-placed"


def order(number, message_id, **headers):
    payload = json.dumps({"customer": "ann", "number": number}).encode()
    return Message(id=message_id, type=TYPE, topic=TYPE, payload=payload, headers=headers)


async def test_a_message_without_a_key_gets_that_of_its_class(simple):
    simple.invoke = lambda event, _: 1 / (event.number - 1)
    await simple.publish(order(1, "a"), order(2, "b"))

    await simple.consume(simple.consumer(mode="direct", on_dead="park"), until=simple.done(2))

    assert simple.effects() == []
    rows = await simple.store.find(Query(key="ann"), limit=9)
    assert [row.message.id for row in rows] == ["a", "b"]


async def test_two_dead_copies_take_effect_once_after_ids_is_set(simple):
    await simple.publish(*[order(1, "", request="r")] * 2)
    await simple.consume(simple.consumer(mode="direct"), until=simple.done(2))

    assert await Desk(simple.store).replay(Query(states=[State.DEAD])) == 2
    await simple.consume(
        simple.consumer(mode="direct", ids=ids.header("request")),
        until=lambda: simple.count(events.Committed) and not simple.stored(),
    )

    assert simple.effects() == [("ann", 1)]
