"""Publishing to streams that others own, and broker fields in both directions."""

import pytest
from nats.js.api import RePublish

from postroom import Route, Source
from postroom.broker import Destination
from postroom.brokers.nats import NatsBroker
from postroom.brokers.nats.mapping import ParsedMessage
from postroom.errors import RefusedForGood, RefusedForNow, SettingsError, TopologyMissing
from postroom.message import FIELDS
from postroom.policies.route import introduce_route
from tests.brokers.nats.fixtures import broker, client, outcome, theirs, topic
from tests.brokers.nats.own_server import own, running
from tests.brokers.producing import (
    PAID,
    UNSUPPORTED,
    Paid,
    assert_only_its_key_waits,
    fields_after_replay,
    put_and_relay,
    read_as_consumer,
    send,
    stored,
)
from tests.support.nats import Sandbox

__all__ = ["broker", "client", "own", "theirs", "topic"]


@pytest.fixture
async def writer(client):
    """A broker without Postroom's own streams."""
    broker = client(partitions=4)
    await broker.open()
    return broker


async def test_the_message_equals_that_of_the_plain_client(tmp_path, writer, theirs):
    route = Route(stream=theirs.stream, topic=theirs.topic)
    headers = {"Tenant": "50% eu", "status": "paid", "ce-subject": "a b"}

    await put_and_relay(tmp_path, writer, route, Paid(), id="1041", headers=headers)
    [received] = await read_as_consumer(writer, Source(stream=theirs.stream))
    await theirs.put(PAID, headers=headers)

    ours, plain = await theirs.stored(1), await theirs.stored(2)
    added = {name for name in ours.headers if name.startswith(("postroom-", "Nats-"))}
    assert (ours.subject, ours.data) == (plain.subject, plain.data)
    assert {name: ours.headers[name] for name in ours.headers.keys() - added} == plain.headers
    assert (received.id, received.type, received.key) == ("1041", "order.paid", "o-1")


async def test_a_stream_can_republish_to_another(writer, theirs):
    name = f"{theirs.stream}-front"
    republish = RePublish(src=name, dest=theirs.topic)
    async with theirs.client() as connection:
        jetstream = connection.jetstream()
        await jetstream.add_stream(name=name, subjects=[name], republish=republish)
        downstream = await jetstream.subscribe(theirs.topic)
        try:
            assert await send(writer, stored(id="7", topic=name), stream=name) == [None]
            assert (await downstream.next_msg(timeout=30)).headers["Nats-Msg-Id"] == "7"
        finally:
            await jetstream.delete_stream(name)


async def test_an_id_is_a_duplicate_only_on_the_same_subject(writer, theirs):
    headers = {"Nats-Msg-Id": "1041"}
    await theirs.put(PAID, headers=headers)
    resent = stored(id="1041", topic=theirs.topic, headers=headers)
    other = stored(id="1041", topic=f"{theirs.stream}.other")

    assert await send(writer, resent, other, other, stream=theirs.stream) == [None] * 3
    assert await theirs.count() == 2


async def test_a_missing_stream_is_not_created(writer, theirs):
    await assert_only_its_key_waits(writer, "stream", theirs.stream, "TYPO", theirs.topic)


async def test_a_subject_that_only_a_core_subscriber_has_waits(writer, theirs, topic):
    async with theirs.client() as connection:
        await connection.subscribe(topic)
        await connection.flush()
        [refusal] = await send(writer, stored(topic=topic), stream=theirs.stream)
    [part] = await writer.inspect_route(Destination(stream=theirs.stream), {"paid": topic})

    assert isinstance(refusal, RefusedForNow)
    assert f"no subject that matches {topic}" in part.warning


async def test_the_lack_of_postrooms_own_stream_stalls_no_destination(writer, theirs):
    message = stored(topic=theirs.topic)
    writer.add_destination(Destination(stream=theirs.stream))
    await writer.ping_passively()
    assert await writer.diagnose() == []

    [outage] = await outcome(writer, message)
    await writer.ping()

    assert isinstance(outage, TopologyMissing)
    assert await send(writer, message, stream=theirs.stream) == [None]


async def test_a_header_is_refused_instead_of_escaped(writer, theirs):
    for name, value in {"note": "a\r\nb", "Nats-Rollup": "all", "a/b": "c", "n": 1}.items():
        message = stored(topic=theirs.topic, headers={name: value})

        [refusal] = await send(writer, message, stream=theirs.stream)

        assert isinstance(refusal, RefusedForGood)
        assert name in refusal.reason


async def test_a_repeated_header_survives_a_replay(broker, jetstream, topic):
    sent = stored(topic=topic, headers={"Tag": ["a", "b", "a"]})
    assert await outcome(broker, sent) == [None]

    assert await fields_after_replay(broker, topic) == sent.broker_fields
    assert FIELDS not in (await jetstream.stored(1)).headers


def test_a_senders_fields_header_is_ignored():
    raw = b'NATS/1.0\r\npostroom-fields: {"tombstone":true}\r\n\r\n'

    assert ParsedMessage(b"orders", raw, b"{}").message.headers == {}


@pytest.mark.parametrize(
    ("fields", "reason"),
    [*UNSUPPORTED, *(({"headers": {"Tag": tag}}, "Tag") for tag in (1, b"a", [], [1], ["a\nb"]))],
)
def test_unsupported_fields_are_refused_by_name(fields, reason):
    with pytest.raises(RefusedForGood, match=reason):
        NatsBroker().check_fields(stored(**fields))


def test_a_subject_is_no_stream_name():
    with pytest.raises(SettingsError, match="subject goes in `topic`"):
        introduce_route(Route(stream="orders.paid"), NatsBroker())


_USERS = """
authorization { users: [
  { user: admin, password: pw }
  { user: shop, password: pw, permissions: { subscribe: "_INBOX.>", publish: ["orders"] } }
] }
"""


@pytest.mark.soak
@pytest.mark.usefixtures("own")
async def test_the_permission_for_the_subject_is_enough(client):
    with running(_USERS, user="admin:pw") as server:
        writer = client(f"nats://shop:pw@127.0.0.1:{server.port}", declare=True)
        await writer.open()
        [refusal] = await send(writer, stored(), stream="ORDERS")
        await Sandbox(server.url, "ORDERS", "orders").make()

        await writer.ping()
        [part] = await writer.inspect_route(Destination(stream="ORDERS"), {})

        assert await send(writer, stored(), stream="ORDERS") == [None]
        assert (refusal.count_attempt, part.state) == (False, "unknown")
