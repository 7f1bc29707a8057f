"""What a consumer without a source makes of copied headers, and the time of a record."""

import gzip
from contextlib import asynccontextmanager
from dataclasses import dataclass
from urllib.parse import parse_qs

import pytest

from postroom import Codec, Message, Postroom, Source, events, ids, message
from postroom.brokers.kafka import KafkaBroker
from postroom.brokers.kafka.mapping import record_of
from tests.brokers.kafka.fixtures import everything, make_topic, put
from tests.support.waiting import until


class Kitchen:
    """Handles `order.placed` from one topic, and all records of a neighbour's topic."""

    def __init__(self, log, folder):
        self.log = log
        self.ordered = make_topic(log.servers, f"{log.prefix}ordered")
        self.baked = make_topic(log.servers, f"{log.prefix}baked")
        self.seen = []
        self.handled = []
        broker = KafkaBroker(log.url, group_prefix=log.prefix)
        url = f"sqlite:///{folder}/kitchen.db"
        self.app = Postroom.from_url(url, broker=broker, observers=[self.seen.append])

    def send(self, topic, message_id, value, original=b"ordered"):
        """Send a record with the headers of an order whose body is `original`."""
        order = Message(id=message_id, type="order.placed", topic=self.ordered, payload=original)
        put(self.log.servers, topic, value, key=b"k", headers=record_of(order).headers)

    def events_of(self, kind):
        return [event for event in self.seen if isinstance(event, kind)]

    def take(self, received):
        self.handled.append(received)

    @asynccontextmanager
    async def running(self, records, into=None, **options):
        consumer = self.app.consumer("kitchen", **options)
        consumer.on("order.placed", topic=self.ordered, into=into)(self.take)
        consumer.on(self.baked)(self.take)
        async with self.app:
            await self.app.store.migrate()
            async with self.app.running_consumer(consumer):
                await until(lambda: len(self.events_of(events.Acknowledged)) == records)
                yield


@pytest.fixture
def kitchen(log, tmp_path):
    return Kitchen(log, tmp_path)


async def test_a_neighbours_record_is_dead_and_a_proxys_is_handled_once(kitchen):
    kitchen.send(kitchen.baked, "o-1", b"baked")
    kitchen.send(kitchen.ordered, "o-1", b"ordered")
    kitchen.send(kitchen.ordered, "o-1", b"enriched")
    kitchen.send(kitchen.ordered, "o-2", b"encrypted once")
    kitchen.send(kitchen.ordered, "o-2", b"encrypted again")

    async with kitchen.running(5, on_dead="continue"):
        await until(lambda: len(kitchen.handled) == 2)

    dead = kitchen.events_of(events.DeadLettered)
    assert [(received.id, received.payload) for received in kitchen.handled] == [
        ("o-1", b"ordered"),
        ("o-2", b"encrypted once"),
    ]
    assert sorted(event.message.payload for event in dead) == [b"baked", b"enriched"]
    assert all("has copied Postroom's headers" in event.error for event in dead)
    problems = [event.problem for event in kitchen.events_of(events.Warned)]
    assert any("may be skipped as a duplicate" in problem for problem in problems)


ORDER = '{"name":"Zoë/1","total":10.0,"items":[{"a":1,"b":0.5},2]}'
SAME_ORDER = [
    '{\n  "name": "Zoë/1", "total": 10.0, "items": [{"a": 1, "b": 0.5}, 2]\n}\n'.encode(),
    b'{"items":[{"b":5e-1,"a":1},2],"name":"Zo\\u00eb\\/1","total":10}',
    ORDER.encode("utf-8-sig"),
    ORDER.encode("utf-16"),
    gzip.compress(ORDER.encode(), mtime=0),
]
OTHER_ORDERS = [
    ORDER.replace(old, new).encode()
    for old, new in [
        ("2]", '2],"baked":true'),
        ("10.0", '"10.0"'),
        (":1,", ":true,"),
        ('{"a":1,"b":0.5},2', '2,{"a":1,"b":0.5}'),
        ("/", " /"),
        ("}", ""),
    ]
]


@message("order.placed", codec=Codec(decode=lambda received: parse_qs(received.payload.decode())))
@dataclass
class Form:
    name: list[str]
    total: list[str]


@pytest.mark.parametrize(
    ("into", "original", "same", "others"),
    [
        pytest.param(None, ORDER.encode(), SAME_ORDER, OTHER_ORDERS, id="json"),
        pytest.param(
            Form,
            b"name=a&total=1",
            [b"total=1&name=%61"],
            [b"name=a&total=2", b"\xff"],
            id="codec",
            marks=pytest.mark.soak,
        ),
    ],
)
async def test_a_record_that_is_only_serialized_again_is_a_duplicate(
    kitchen, into, original, same, others
):
    values = [original, *same, *others]
    for value in values:
        kitchen.send(kitchen.ordered, "o-1", value, original)

    async with kitchen.running(len(values), into=into):
        dead = [event.message.payload for event in kitchen.events_of(events.DeadLettered)]

    assert len(kitchen.handled) == 1
    assert len(kitchen.events_of(events.Duplicate)) == len(same)
    assert dead == others


@pytest.mark.soak
async def test_a_neighbours_record_with_a_position_reaches_its_topics_handler(kitchen):
    kitchen.send(kitchen.baked, "o-1", b"baked")
    kitchen.send(kitchen.ordered, "o-1", b"ordered")

    async with kitchen.running(2, ids=ids.native):
        types = {received.payload: received.type for received in kitchen.handled}

    assert types == {b"baked": kitchen.baked, b"ordered": "order.placed"}


@pytest.mark.soak
async def test_an_id_rule_still_sees_the_copied_id(kitchen):
    kitchen.send(kitchen.baked, "o-1", b"baked")

    async with kitchen.running(1, ids=lambda delivery: f"baked:{delivery.message.id}"):
        assert [received.id for received in kitchen.handled] == ["baked:o-1"]


@pytest.mark.parametrize("mode", ["direct", pytest.param("store-first", marks=pytest.mark.soak)])
async def test_a_handler_reads_the_time_of_its_record(kitchen, log, mode):
    kitchen.send(kitchen.ordered, "o-1", b"ordered")
    put(log.servers, kitchen.baked, b"baked", key=b"\xff")
    source = Source(topics=[kitchen.baked]) if mode == "store-first" else Source()

    async with kitchen.running(2, ids=ids.native, mode=mode, source=source):
        await until(lambda: len(kitchen.handled) == 2)

    for received in kitchen.handled:
        [record] = everything(log.servers, received.topic)
        assert received.broker_fields.properties["timestamp"] == record.timestamp()[1]
        assert ("postroom-fields" in received.headers) == (received.topic == kitchen.baked)
    assert {received.broker_fields.key for received in kitchen.handled} == {None, b"\xff"}
