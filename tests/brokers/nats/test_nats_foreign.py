"""What others have put into a real JetStream: it arrives, and is kept as it came."""

import pytest

from postroom.brokers.nats import NatsBroker
from tests.brokers.nats.fixtures import broker, client, message, outcome, receive, topic
from tests.brokers.replaying import replay_billing
from tests.support.nats import Sandbox

__all__ = ["broker", "client", "topic"]


_FOREIGN: dict[str, tuple[bytes, bytes]] = {
    "nothing but a body": (b"", b"hello"),
    "no body": (b"", b""),
    "a header block without a line": (b"NATS/1.0", b"{}"),
    "a header block without its end": (b"NATS/1.0\r\npostroom-id: a", b"{}"),
    "an empty id": (b"NATS/1.0\r\nNats-Msg-Id: \r\n\r\n", b"{}"),
    "what looks like a status": (b"NATS/1.0 404 No Messages\r\n\r\n", b"{}"),
    "a status that is no text": (b"NATS/1.0 \xff\xfe\xfd\r\n\r\n", b"{}"),
    "bytes that are no text": (
        b"NATS/1.0\r\npostroom-id: \xff\xfe\r\n\xff\xff: \x80\r\npostroom-type: %ff%00\r\n\r\n",
        bytes(range(256)),
    ),
    "lines that are no headers": (b"NATS/1.0\r\nhello\r\n: x\r\n  : y\r\na:b:c\r\n\r\n", b"{}"),
    "a version that is no number": (b"NATS/1.0\r\npostroom-version: three\r\n\r\n", b"{}"),
    "a moment no datetime has": (
        b"NATS/1.0\r\npostroom-deliver-at: 4611686018427387904\r\n\r\n",
        b"{}",
    ),
    "a number without end": (b"NATS/1.0\r\npostroom-version: " + b"9" * 6000 + b"\r\n\r\n", b"{}"),
    "an envelope of another library": (
        b"NATS/1.0\r\nMT-Activity-Id: 1\r\n\r\n",
        b'{"messageType": ["urn:message:Shop:OrderPlaced"], "message": {}}',
    ),
}


@pytest.mark.parametrize("case", _FOREIGN)
async def test_a_foreign_message_arrives_and_stops_nobody(
    broker: NatsBroker, jetstream: Sandbox, topic: str, case: str
) -> None:
    headers, body = _FOREIGN[case]
    if headers:
        await jetstream.put_raw(headers, body)
    else:
        await jetstream.put(body)
    assert await outcome(broker, message("next", topic=topic)) == [None]

    async with broker.subscribe([topic], group="billing", prefetch=10) as box:
        foreign = await receive(box)
        assert foreign.message.payload == body
        assert foreign.message.topic == topic
        assert foreign.attempt == 1
        await foreign.reject("not ours")
        assert (await receive(box)).message.id == "next"

    [letter] = await broker.dead_letters("billing")
    assert letter.message == foreign.message
    assert letter.reason == "not ours"


async def test_a_message_without_an_id_has_the_empty_id_and_its_topic_for_a_type(
    broker: NatsBroker, jetstream: Sandbox, topic: str
) -> None:
    await jetstream.put(b"{}")

    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        found = (await receive(box)).message

    assert (found.id, found.type, found.content_type) == ("", topic, "application/octet-stream")


async def test_a_foreign_id_is_taken_as_it_is(
    broker: NatsBroker, jetstream: Sandbox, topic: str
) -> None:
    """Only ours are written with %XX, and say so."""
    await jetstream.put(b"{}", headers={"Nats-Msg-Id": "a%20b"})
    await outcome(broker, message("a b ", topic=topic), message("a%20b ", topic=topic))

    async with broker.subscribe([topic], group="billing", prefetch=5) as box:
        ids = [(await receive(box)).message.id for _ in range(3)]

    assert ids == ["a%20b", "a b ", "a%20b "]


async def test_a_dead_letter_keeps_the_bytes_that_others_put_in(
    broker: NatsBroker, jetstream: Sandbox, topic: str
) -> None:
    await jetstream.put_raw(
        b"NATS/1.0\r\nNats-Msg-Id: a\r\nX-Own: \xff\xfe\r\nX-Own: b\r\nNats-Own: x\r\n\r\n", b"x"
    )

    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        await (await receive(box)).reject("never")

    api = await broker._consuming().api()
    stored = await api.message(f"{jetstream.stream}-dead", {"seq": 1})
    assert stored is not None
    assert b"\r\nX-Own: \xff\xfe\r\nX-Own: b\r\n" in stored.headers
    assert b"\r\npostroom-id: a\r\n" in stored.headers
    assert b"\r\npostroom-reason: never\r\n" in stored.headers
    assert f"\r\npostroom-topic: {topic}\r\n".encode() in stored.headers
    assert b"Nats-Own" not in stored.headers


async def test_a_foreign_message_that_leaves_no_room_for_a_reason_is_told_of(
    broker: NatsBroker, jetstream: Sandbox, topic: str
) -> None:
    async with jetstream.client() as other:
        limit = other.max_payload
    await jetstream.put(b"x" * limit)

    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        await (await receive(box)).reject("never")

    [letter] = await broker.dead_letters("billing")
    assert letter.message.payload == b""
    assert letter.reason == f"never (its payload of {limit} bytes is in the stream at sequence 1)"
    assert await broker.replay_dead("billing") == 0


@pytest.mark.parametrize("chunk", [1, 1000])
async def test_a_letter_too_large_to_replay_is_named_and_hides_no_other(
    broker, jetstream, topic, caplog, chunk
):
    async with jetstream.client() as other:
        limit = other.max_payload
    await jetstream.put(b"x" * (limit - 40), headers={"Nats-Msg-Id": "large"})
    await outcome(broker, message("small", topic=topic))
    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        for _ in range(2):
            await (await receive(box)).reject("never")

    assert await replay_billing(broker, limit=chunk) == 1

    assert [one.message.id for one in await broker.dead_letters("billing")] == ["large"]
    assert "'large' of billing was not replayed: dead letter 1 " in caplog.text
    assert "max_payload" in caplog.text
