"""A class's default version is stale only if it is below the key's last version."""

import json
from dataclasses import dataclass, field

import attrs
import msgspec
import pydantic
import pytest

from postroom import Consumer, IgnoreStale, Message, ParkGaps, events, message
from postroom.connections import sqlite3_transactions
from postroom.testing.delivering import deliver

declared = message("stock", key="sku", version="revision")


@declared
@dataclass
class Plain:
    sku: str
    count: int
    revision: int = 1


@declared
@dataclass
class WithFactory:
    sku: str
    count: int
    revision: int = field(default_factory=lambda: 1)


@declared
class Renamed(msgspec.Struct, rename={"revision": "rev"}):
    sku: str
    count: int
    revision: int = 1


@declared
@attrs.define
class Attrs:
    sku: str
    count: int
    revision: int = 1


@declared
class Model(pydantic.BaseModel):
    sku: str
    count: int
    revision: int = pydantic.Field(1, alias="rev")


@declared
@pydantic.dataclasses.dataclass
class PydanticDataclass:
    sku: str
    count: int
    revision: int = 1


@declared
@dataclass
class Computed:
    sku: str
    count: int
    revision: int = 1

    def __post_init__(self):
        self.revision = 7


def stock(count, *, version=None, **fields):
    payload = json.dumps({"sku": "a", "count": count, **fields}).encode()
    return Message(id=str(count), type="stock", topic="stock", payload=payload, version=version)


def consumer_of(billing, cls, **options):
    begin = sqlite3_transactions(billing.path)
    options = {"versions": IgnoreStale(), "observers": [billing.events.append]} | options
    consumer = Consumer("billing", begin=begin, store=billing.store, **options)

    @consumer.on(cls)
    def record(event, context):
        row = "billing", event.sku, event.count
        context.connection.execute("insert into effect values (?, ?, ?)", row)

    return consumer


def counts(billing):
    return [count for _, count in billing.effects()]


@pytest.mark.parametrize("cls", [Plain, WithFactory, Renamed, Attrs, Model, PydanticDataclass])
async def test_only_an_omitted_version_may_equal_the_last(simple, cls):
    given = {"revision": 1, "rev": 1}
    sent = stock(1), stock(2), stock(3, **given), stock(4, version=1), stock(5)

    await deliver(consumer_of(simple, cls), *sent)

    assert counts(simple) == [1, 2, 5]
    [warning] = [event for event in simple.events if isinstance(event, events.Warned)]
    assert "without its field 'revision'" in warning.problem


@pytest.mark.parametrize(
    "options",
    [
        {"mode": "store-first"},
        {"mode": "broker"},
        {"batch": 10},
        {"versions": ParkGaps()},
        {"versions": ParkGaps(), "mode": "store-first", "batch": 10},
    ],
    ids=["store-first", "broker", "batch", "gaps", "stored-gaps"],
)
async def test_a_default_below_the_last_version_is_stale(simple, options):
    await simple.publish(stock(1), stock(2), stock(3, revision=2), stock(4))

    await simple.consume(
        consumer_of(simple, Plain, **options),
        until=lambda: simple.count(events.Committed) + simple.count(events.Duplicate) == 4,
    )

    assert counts(simple) == [1, 2, 3]


async def test_a_version_that_the_class_computes_is_no_default(simple):
    await deliver(consumer_of(simple, Computed), stock(1), stock(2))

    assert counts(simple) == [1]
