"""What others have put into a real RabbitMQ: it arrives, and is kept as it came."""

import pytest

from postroom.brokers.rabbitmq import RabbitmqBroker, frames
from postroom.brokers.rabbitmq.frames import number_value, short, text_value
from postroom.message import FIELDS
from tests.brokers.rabbitmq.fixtures import (
    SOON,
    TOPIC,
    bound_queue,
    broker,
    client,
    count,
    exchange,
    get,
    message,
    outcome,
    put,
    queue_type,
    receive,
)
from tests.support.rabbitmq import Sandbox
from tests.support.waiting import until

__all__ = ["broker", "client", "exchange", "queue_type"]


def text_headers(received):
    return {name: text for name, text in received.headers.items() if name != FIELDS}


_FOREIGN: dict[str, tuple[dict[int, bytes], frames.Table, bytes]] = {
    "nothing but a body": ({}, {}, b"hello"),
    "no body": ({}, {}, b""),
    "an empty id": ({frames.MESSAGE_ID: short("")}, {}, b"{}"),
    "bytes that are no text": (
        {frames.MESSAGE_ID: b"\x03\xff\xfe\x00", frames.TYPE: b"\x01\x80"},
        {b"\xff": b"S" + (1).to_bytes(4) + b"\xff"},
        bytes(range(256)),
    ),
    "a key that is a number": ({}, {b"postroom-key": number_value(7)}, b"{}"),
    "a version that is a text": ({}, {b"postroom-version": text_value("three")}, b"{}"),
    "a moment no datetime has": ({}, {b"postroom-deliver-at": number_value(2**62)}, b"{}"),
    "attempts below zero": ({}, {b"postroom-attempts": number_value(-5)}, b"{}"),
    "an envelope of another library": (
        {frames.CONTENT_TYPE: short("application/vnd.masstransit+json")},
        {b"MT-Activity-Id": text_value("1")},
        b'{"messageType": ["urn:message:Shop:OrderPlaced"], "message": {}}',
    ),
}


@pytest.mark.soak_except("a moment no datetime has", "an envelope of another library", "no body")
@pytest.mark.parametrize("case", _FOREIGN)
async def test_a_foreign_message_arrives_and_stops_nobody(
    broker: RabbitmqBroker, rabbit: Sandbox, exchange: str, case: str
) -> None:
    fields, headers, body = _FOREIGN[case]
    await put(rabbit.url, exchange, TOPIC, body, fields=fields, headers=headers)
    assert await outcome(broker, message("next")) == [None]

    async with broker.subscribe([TOPIC], group="billing", prefetch=10) as box:
        foreign = await receive(box)
        assert foreign.message.payload == body
        assert foreign.message.topic == TOPIC
        assert foreign.attempt == 1
        await foreign.reject("not ours")
        assert (await receive(box)).message.id == "next"

    [letter] = await broker.dead_letters("billing")
    assert letter.message == foreign.message
    assert letter.reason == "not ours"


async def test_a_message_without_an_id_has_the_empty_id_and_its_topic_for_a_type(
    broker: RabbitmqBroker, rabbit: Sandbox, exchange: str
) -> None:
    await put(rabbit.url, exchange, TOPIC, b"{}")

    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        found = (await receive(box)).message

    assert (found.id, found.type, found.content_type) == ("", TOPIC, "application/octet-stream")


async def test_header_values_that_are_no_text_become_text(
    broker: RabbitmqBroker, rabbit: Sandbox, exchange: str
) -> None:
    headers = {
        b"text": text_value("as it is"),
        b"number": b"I" + (-7).to_bytes(4, signed=True),
        b"yes": b"t\x01",
        b"nothing": b"V",
        b"moment": b"T" + (1_700_000_000).to_bytes(8),
        b"list": b"A"
        + (10).to_bytes(4)
        + b"S"
        + (3).to_bytes(4)
        + b"abt\x01"[:2]
        + b"c"
        + b"t\x01",
        b"table": b"F" + frames.pack_table({b"a": number_value(1)}),
        b"decimal": b"D\x02" + (12345).to_bytes(4),
    }
    await put(rabbit.url, exchange, TOPIC, b"{}", headers=headers)

    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        found = text_headers((await receive(box)).message)

    assert found == {
        "text": "as it is",
        "number": "-7",
        "yes": "true",
        "moment": "2023-11-14T22:13:20Z",
        "list": '["abc", true]',
        "table": '{"a": 1}',
        "decimal": "123.45",
    }


async def test_a_retry_and_a_dead_letter_keep_what_others_put_in(
    broker: RabbitmqBroker, rabbit: Sandbox, exchange: str
) -> None:
    """Fields that mean nothing to us, and the kinds of header values, survive each move."""
    correlation, expiration = frames.CORRELATION_ID, frames.EXPIRATION
    fields = {correlation: short("req-1"), expiration: short("3600000")}
    await put(rabbit.url, exchange, TOPIC, b"{}", fields=fields, headers={b"n": number_value(1)})

    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        await (await receive(box)).retry(SOON, "not yet")
        again = await receive(box)
        assert again.attempt == 2
        assert text_headers(again.message) == {"correlation-id": "req-1", "n": "1"}
        await again.reject("never")

    content = await get(rabbit.url, f"{exchange}.billing.dead")
    assert content is not None
    _, properties = frames.read_header(content.header)
    assert properties.text(correlation) == "req-1"
    assert properties.text(expiration) is None
    assert properties.number(b"n") == 1


async def test_names_that_mean_something_to_rabbitmq_are_carried_all_the_same(
    broker: RabbitmqBroker,
) -> None:
    """CC as text would make it close the channel; x-death it would write itself."""
    headers = dict.fromkeys(("CC", "BCC", "x-death", "X-Delay", "postroom-key", "x-own"), "mine")
    headers["postroom-header-CC"] = "mine too"
    sent = message("a", headers=headers)

    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        assert await outcome(broker, sent) == [None]
        first = await receive(box)
        assert first.message == sent
        await first.retry(SOON, "not yet")
        assert (await receive(box)).message == sent


async def through_every_copy(broker):
    """Retry, dead-letter, list and replay a message; check that it stays equal, and return it."""
    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        await (first := await receive(box)).retry(SOON, "not yet")
        await (retried := await receive(box)).reject("never")
    [letter] = await broker.dead_letters("billing")
    assert await broker.replay_dead("billing") == 1
    assert first.message == retried.message == letter.message
    return first.message


async def test_a_void_header_is_absent(broker, rabbit, exchange):
    names = (b"request-id", b"postroom-key", b"postroom-topic", b"cloudEvents:id")
    await put(rabbit.url, exchange, TOPIC, b"{}", headers=dict.fromkeys(names, b"V"))

    found = await through_every_copy(broker)

    assert (text_headers(found), found.key, found.topic) == ({}, None, TOPIC)


async def test_copies_of_a_structured_cloudevent_keep_the_envelope(broker, rabbit, exchange):
    body = b'{"specversion": "1.0", "id": "1", "source": "/shop", "type": "t", "data": {"n": 1}}'
    fields = {frames.CONTENT_TYPE: short("application/cloudevents+json")}
    await put(rabbit.url, exchange, TOPIC, body, fields=fields)

    found = await through_every_copy(broker)

    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        await (await receive(box)).reject("again")
    assert found.id == "/shop 1"
    assert (await get(rabbit.url, f"{exchange}.billing.dead")).body == body


async def test_the_content_encoding_is_a_header_on_every_copy(broker, rabbit, exchange):
    await put(rabbit.url, exchange, TOPIC, b"{}", fields={1 << 14: short("gzip")})

    found = await through_every_copy(broker)

    assert text_headers(found) == {"content-encoding": "gzip"}
    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        assert (await receive(box)).message == found


async def test_copies_are_not_routed_by_the_senders_cc_header(broker, rabbit, exchange):
    theirs = await bound_queue(rabbit.url, exchange)
    keys = b"A" + len(text_value(theirs)).to_bytes(4) + text_value(theirs)
    await put(rabbit.url, exchange, TOPIC, b"{}", headers={b"CC": keys, b"BCC": keys})

    await through_every_copy(broker)

    assert await count(rabbit.url, theirs) == 0


async def test_the_senders_delay_queue_does_not_become_the_topic(broker, rabbit, exchange):
    """Also after RabbitMQ itself has dead-lettered the message."""
    arguments = {
        "x-message-ttl": 0,
        "x-dead-letter-exchange": exchange,
        "x-dead-letter-routing-key": TOPIC,
    }
    delay = await bound_queue(rabbit.url, exchange, arguments=arguments)
    await put(rabbit.url, "", delay, b"{}")

    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        delivery = await receive(box)
        box.acks.reject(delivery.tag)
        [letter] = await until(lambda: broker.dead_letters("billing"))

    assert delivery.message.topic == letter.message.topic == TOPIC


async def test_a_deeply_nested_header_does_not_end_the_connection(broker, rabbit, exchange):
    value = b"V"
    for _ in range(2000):
        value = b"A" + len(value).to_bytes(4) + value
    await put(rabbit.url, exchange, TOPIC, b"{}", headers={b"deep": value})

    found = await through_every_copy(broker)

    assert found.headers["deep"].strip("[]") == '"..."'
