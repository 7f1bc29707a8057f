"""A message that no handler knows: what becomes of it is the consumer's to say."""

from collections.abc import Mapping
from dataclasses import replace

import pytest

from postroom import State, events
from postroom.consumer.result import Action
from postroom.errors import UnknownType
from postroom.store import Query
from tests.consumer.conftest import Billing, OrderPlaced, _message


@pytest.mark.parametrize(
    ("errors", "left"),
    [
        ({}, [(State.WAITING, 0)]),
        ({UnknownType: "retry"}, [(State.WAITING, 0)]),
        ({UnknownType: "dead"}, [(State.DEAD, 1)]),
        ({UnknownType: "ignore"}, []),
    ],
)
async def test_an_unknown_type_waits_unless_said_otherwise(
    simple: Billing, errors: Mapping[type[BaseException], Action], left: list[tuple[State, int]]
) -> None:
    unknown = replace(_message(OrderPlaced("ann", 1)), type="shop.order-moved")
    await simple.publish(unknown, OrderPlaced("bob", 2))

    await simple.consume(simple.consumer(mode="direct", errors=errors), until=simple.done(2))

    rows = await simple.store.find(Query(route="inbox:billing"), limit=10)
    assert [(row.state, row.attempts) for row in rows] == left
    assert simple.effects() == [("bob", 2)]
    assert simple.count(events.Acknowledged) == 2
