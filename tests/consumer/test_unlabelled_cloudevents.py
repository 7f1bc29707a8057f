"""A CloudEvent in structured mode without its content type, as Dapr writes it to Redis."""

import json
from dataclasses import dataclass, replace
from math import inf

import pytest

from postroom import Codec, Message, Source, events, ids, message
from postroom.broker import Sample
from postroom.brokers.kafka import mapping as kafka
from postroom.brokers.nats import mapping as nats
from postroom.brokers.redis import mapping as redis
from postroom.codecs import decode, received
from postroom.codecs.envelope import ENVELOPE
from postroom.connections import run, sqlite3_transactions
from postroom.consumer.receiving.identifier import Identifier
from postroom.consumer.receiving.identity import UNIDENTIFIED, identity_error
from postroom.desk.desk import Desk
from postroom.errors import Undecodable, UnknownType
from postroom.message import new_id_text
from postroom.store import Kept
from postroom.store.outcome import Dead
from tests.support.foreign_messages import DEAD, MODES, bare_consumer, until

DATA = {"id": 7, "customer": "a"}
EVENT = {"specversion": "1.0", "id": "42", "source": "shop", "type": "placed", "data": DATA}


@message("placed", key="customer")
@dataclass
class Placed:
    id: int
    customer: str = ""


@dataclass
class Whole:
    id: str = ""
    data: Placed | None = None


def envelope(**members):
    return json.dumps({**EVENT, **members}).encode()


def arrived(message_id="", content_type="application/octet-stream", **members):
    fields = {"type": "orders", "topic": "orders", "content_type": content_type}
    return received(Message(id=message_id, payload=envelope(**members), **fields), typed=False)


def handled(billing, sent, name="placed", into=Placed, topic=None, **options):
    """Return the id, type and key of the message, and the event that its handler gets."""
    consumer = bare_consumer(billing, **options)
    consumer.on(name, into=into, topic=topic)(lambda _: None)
    identified = Identifier(consumer).of_sample(Sample(message=sent, native_id="orders/1"))
    assert identity_error(identified) is None
    found = identified.message
    return found.id, found.type, found.key, consumer.handlers.of(found)[1]


@pytest.mark.parametrize(
    "sent",
    [
        redis.message_of(
            "orders", [b"data", envelope()], Source(stream="orders", payload_field="data")
        ),
        kafka.message_of("orders", None, envelope(), []),
        nats.ParsedMessage(b"orders", b"NATS/1.0\r\nNats-Msg-Id: 1\r\n\r\n", envelope()).message,
        arrived("the id of SQS, Service Bus or RabbitMQ", "application/json"),
        arrived(datacontenttype="text/plain", data=json.dumps(DATA)),
        arrived(data={**DATA, "id": "7"}),
    ],
)
def test_it_is_read_like_a_labelled_one(simple, sent):
    assert handled(simple, sent) == ("shop 42", "placed", "a", Placed(7, "a"))


@pytest.mark.parametrize("content_type", ["", ENVELOPE])
def test_a_field_that_the_class_lacks_may_have_infinity(simple, content_type):
    data = {"limit": -inf, "id": 7, "customer": 'a "NaN" \\', "NaN": [inf]}

    assert handled(simple, arrived("", content_type, data=data))[-1] == Placed(7, data["customer"])


@pytest.mark.parametrize(
    ("name", "topic"), [("orders", None), ("placed", "orders"), ("com.dapr.event.sent", None)]
)
def test_the_default_type_of_dapr_reaches_the_handler_of_its_topic(simple, name, topic):
    sent = arrived(type="com.dapr.event.sent")

    assert handled(simple, sent, name, topic=topic)[::3] == ("shop 42", Placed(7, "a"))


@pytest.mark.parametrize(
    ("message_id", "name", "options", "found_id"),
    [
        ("own", "orders", {}, "own"),
        ("own", "placed", {"type_from": ids.body("type")}, "own"),
        ("", "orders", {"ids": ids.body("id")}, "42"),
        ("", "orders", {"ids": ids.position}, "orders/1"),
        ("", "#", {"ids": ids.native}, "orders/1"),
        ("", "placed", {"ids": ids.position, "type_from": ids.body("type")}, "orders/1"),
    ],
)
def test_a_consumer_that_reads_the_envelope_keeps_it(simple, message_id, name, options, found_id):
    sent = arrived(message_id)
    events_by_class = {dict: EVENT, bytes: envelope(), Whole: Whole("42", Placed(7, "a"))}

    for into, event in events_by_class.items():
        assert handled(simple, sent, name, into, **options)[::3] == (found_id, event)
    assert handled(simple, sent, name, None, **options)[-1].payload == envelope()


def test_with_such_rules_a_class_that_fits_only_the_data_gets_the_data(simple):
    rules = {"ids": ids.body("id"), "type_from": ids.body("type")}

    assert handled(simple, arrived(), **rules) == ("42", "placed", "a", Placed(7, "a"))


def test_a_class_of_the_envelope_never_gets_the_data():
    with pytest.raises(Undecodable, match=r"\$\.data"):
        decode(arrived(data={"id": "seven"}), Whole)


def test_the_attributes_of_an_event_without_data_are_not_converted():
    with pytest.raises(Undecodable):
        decode(arrived(data=None), Placed)


@pytest.mark.parametrize(
    "sent",
    [
        arrived(new_id_text(), "application/json"),
        replace(arrived("own"), type="webhook"),
        arrived("own", source=None),
        arrived("own", "application/xml"),
    ],
)
def test_a_put_envelope_and_what_is_no_event_stay_as_they_are(simple, sent):
    consumer = bare_consumer(simple)
    consumer.on(Placed)(lambda _: None)

    assert Identifier(consumer).of_sample(Sample(message=sent)).message == sent


@pytest.mark.parametrize("mode", MODES)
async def test_a_duplicate_takes_no_effect_and_a_retry_keeps_the_order(simple, mode):
    consumer = bare_consumer(simple, mode=mode)
    seen = []

    @consumer.on("placed", into=dict)
    def record(data):
        seen.append(data["id"])
        if len(seen) == 1:
            raise ConnectionError

    first, second = (arrived(id=str(n), partitionkey="a", data={"id": n}) for n in (1, 2))
    await simple.publish(first, first, second)

    await simple.consume(consumer, until=until(simple, events.Committed, 2))

    assert seen == [1, 1, 2]


async def test_a_dead_letter_that_lacked_its_id_is_replayed(simple):
    original = {"id": "", "type": "orders", "key": None, "version": None, "native_id": "orders/1"}
    headers = {UNIDENTIFIED: json.dumps({**original, "has_placeholder_id": True})}
    letter = replace(arrived("orders/1"), headers=headers)
    with sqlite3_transactions(simple.path)() as connection:
        run(connection, simple.store.keep([Kept("billing", letter, Dead("no id", blocks=False))]))
    consumer = bare_consumer(simple)
    seen = []
    consumer.on(Placed)(lambda order, context: seen.append((context.message.id, order)))
    await Desk(simple.store).replay(DEAD)

    await simple.consume(consumer, until=until(simple, events.Committed | events.DeadLettered, 1))

    assert seen == [("shop 42", Placed(7, "a"))]


def as_put(content_type="application/json"):
    fields = {"type": "placed", "topic": "orders", "headers": {"postroom-seq": "1"}}
    return Message(id=new_id_text(), payload=envelope(), content_type=content_type, **fields)


@pytest.mark.parametrize("content_type", ["application/json", ENVELOPE])
def test_an_envelope_that_was_put_stays_wrapped_with_a_warning(simple, content_type):
    problems = []
    consumer = bare_consumer(simple, source=Source(topics=["orders"]))
    consumer.on("placed", into=dict)(lambda _: None)
    identifier = Identifier(consumer, lambda problem, _fix: problems.append(problem))

    identified = identifier.of_sample(Sample(message=as_put(content_type)))

    assert identified.message.payload == envelope()
    assert "its handler gets the envelope" in problems[0]


@pytest.mark.parametrize("sent", [arrived(), as_put()], ids=["before the move", "after it"])
def test_rules_and_a_codec_read_an_envelope_from_either_producer(simple, sent):
    unwrap = Codec(decode=lambda received: json.loads(received.payload)["data"])

    @message("placed", key="customer", codec=unwrap)
    class Wrapped(Placed): ...

    rules = {"ids": ids.joined(ids.body("source"), ids.body("id")), "type_from": ids.body("type")}

    assert handled(simple, sent, into=Wrapped, **rules) == (
        "shop:42",
        "placed",
        "a",
        Wrapped(7, "a"),
    )


@pytest.mark.parametrize("content_type", ["application/json", "text/plain"])
@pytest.mark.parametrize("payload", [b'{"id": "7"}', b'{"id": 7.0}', envelope()])
def test_a_consumer_that_ignores_undecodable_json_converts_none(simple, payload, content_type):
    sent = Message(type="placed", topic="orders", payload=payload, content_type=content_type)

    assert handled(simple, sent)[-1].id == 7
    with pytest.raises(Undecodable):
        handled(simple, sent, errors={Undecodable: "ignore"})


def test_an_envelope_of_an_ignored_type_stays_wrapped(simple):
    errors = {UnknownType: "ignore"}
    consumer = bare_consumer(simple, errors=errors, source=Source(topics=["#"]))
    consumer.on(Placed)(lambda _: None)

    delivery = Identifier(consumer).of_sample(Sample(message=arrived("own")))

    assert identity_error(delivery).action == "ignore"
    assert handled(simple, arrived("own"), errors=errors)[1] == "placed"


def test_an_envelope_for_the_topics_handler_is_never_ignored(simple):
    consumer = bare_consumer(simple, errors={UnknownType: "ignore"})
    consumer.on("shop.placed", topic="orders")(lambda _: None)

    delivery = Identifier(consumer).of_sample(Sample(message=arrived()))

    assert "it has no id" in identity_error(delivery).reason
