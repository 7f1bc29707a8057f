"""Publishing to streams that others own, and broker fields in both directions."""

import json

import pytest
from redis import Redis

from postroom import Route, Source
from postroom.broker import Destination
from postroom.brokers.redis import RedisBroker, mapping
from postroom.codecs import decode
from postroom.errors import RefusedForGood
from postroom.message import FIELDS, SENSITIVE, Message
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
from tests.brokers.redis.fixtures import TOPIC, ask, broker, opened, outcome

__all__ = ["broker"]

AVRO = b"\0\0\0\0\x07\x0ealgebra\xfe"


@pytest.fixture
def plain(redis_url):
    with Redis.from_url(redis_url, protocol=2) as connection:
        yield connection


@pytest.fixture
def stream(plain, prefix):
    name = f"{prefix}-events"
    plain.xgroup_create(name, "old", mkstream=True)
    return name


def entries(plain, stream):
    """Return each entry's fields in their order, without those that Postroom adds."""
    return [
        [field for field in fields.items() if not field[0].startswith(b"postroom-")]
        for _, fields in plain.xrange(stream)
    ]


async def test_open_edx_on_redis(tmp_path, broker, plain, stream):
    route = Route(stream=stream, payload_field="event_data")
    headers = {"id": "e-1", "type": "course.changed.v1", "source": "cms", "digest": b"\xff\0"}
    event = Message(id="1041", type="course.changed", key="c-1", payload=AVRO, headers=headers)

    await put_and_relay(tmp_path, broker, route, event, properties={"maxlen": 10_000})
    [received] = await read_as_consumer(broker, Source(stream=stream, payload_field="event_data"))
    plain.xadd(stream, {**headers, "event_data": AVRO}, maxlen=10_000)

    ours, theirs = entries(plain, stream)
    assert ours == theirs
    assert FIELDS.encode() not in plain.xrange(stream)[0][1]
    assert (received.id, received.type, received.key) == ("1041", "course.changed", "c-1")
    assert (received.payload, received.headers["id"]) == (AVRO, "e-1")
    assert received.broker_fields.headers == {"digest": b"\xff\0"}


async def test_without_a_payload_field_the_members_are_the_fields(broker, plain, stream):
    await send(broker, stored(payload=PAID, version=3, headers={"tenant": "eu"}), stream=stream)
    [received] = await read_as_consumer(broker, Source(stream=stream))
    members = {"order": "o-1", "cents": 1250, "rate": "0.10", "gift": "true"}
    plain.xadd(stream, {**members, "tenant": "eu"})

    ours, theirs = entries(plain, stream)
    assert ours == theirs
    assert json.loads(received.payload).keys() == members.keys()
    assert (decode(received, Paid), received.version) == (Paid(), 3)


@pytest.mark.parametrize("change", [{b"line": b"1"}, {b"n": b"2"}])
@pytest.mark.parametrize("headers", [{}, {SENSITIVE: "true"}])
async def test_a_changed_copy_of_an_entry_is_foreign(broker, plain, stream, change, headers):
    sent = stored(id="1041", key="k", payload=b'{"n":1}', headers=headers)
    await send(broker, sent, stream=stream)
    [(_, fields)] = plain.xrange(stream)
    plain.xadd(stream, fields)
    plain.xadd(stream, fields | change)

    original, unchanged, changed = await read_as_consumer(broker, Source(stream=stream))

    members = {"n": "1"} | {name.decode(): value.decode() for name, value in change.items()}
    assert original.id == unchanged.id == "1041"
    assert (changed.id, changed.type, changed.key) == ("", stream, None)
    assert (json.loads(changed.payload), changed.headers) == (members, headers or members)


async def test_headers_do_not_repeat_a_sensitive_payload(broker, stream):
    await send(broker, stored(payload=PAID, headers={SENSITIVE: "true"}), stream=stream)

    [received] = await read_as_consumer(broker, Source(stream=stream))

    assert received.headers == {SENSITIVE: "true"}


async def test_an_entry_that_would_be_changed_is_refused(broker, plain, stream):
    messages = {
        "not a JSON object": stored(payload=AVRO),
        "'note' is null": stored(payload=b'{"note": null}'),
        "'lines' is a list": stored(payload=b'{"lines": [1]}'),
        "reserved": stored(payload=b'{"postroom-id": 1}'),
        "header n is also": stored(headers={"n": "2"}),
        "binary key": stored(key=b"\xff"),
    }

    results = await send(broker, *messages.values(), stream=stream)

    for reason, result in zip(messages, results, strict=True):
        assert isinstance(result, RefusedForGood)
        assert reason in result.reason
    assert plain.xlen(stream) == 0


async def test_only_the_property_trims(client, redis_url, plain, prefix):
    broker = await opened(client, redis_url, missing_stream="create", maxlen=1, partitions=4)

    await send(broker, *[stored(key="k")] * 300, stream=prefix)
    assert plain.xlen(prefix) == 300
    await send(broker, stored({"maxlen": 2, "approximate": False}), stream=prefix)

    assert plain.xlen(prefix) == 2
    assert plain.keys(f"{prefix}*") == [prefix.encode()]


async def test_a_missing_stream_is_not_created(broker, stream):
    await assert_only_its_key_waits(broker, "stream", stream, f"{stream}-typo")


async def test_a_binary_header_survives_a_replay(broker):
    sent = stored(topic=TOPIC, headers={"digest": b"\xff\0", "path": "a\\x00"})
    assert await outcome(broker, sent) == [None]

    assert await fields_after_replay(broker, TOPIC) == sent.broker_fields


@pytest.mark.parametrize(
    "source", [Source(), Source(stream="s"), Source(stream="s", payload_field="p")]
)
def test_a_senders_fields_header_is_ignored(source):
    entry = [b"p", b"{}", FIELDS.encode(), b'{"tombstone":true}']

    assert FIELDS not in mapping.message_of("s", entry, source).headers


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        *UNSUPPORTED,
        ({"headers": {"severity": 20}}, "severity"),
        ({"properties": {"maxlen": 0}}, "maxlen"),
        ({"properties": {"approximate": "no"}}, "approximate"),
    ],
)
def test_unsupported_fields_are_refused_by_name(fields, reason):
    with pytest.raises(RefusedForGood, match=reason):
        RedisBroker().check_fields(stored(**fields))


@pytest.mark.soak
async def test_writing_to_the_stream_is_the_only_permission_needed(client, serve):
    url = serve().url
    await ask(
        url,
        "ACL",
        "SETUSER",
        "shop",
        "on",
        ">pw",
        "~orders",
        "+multi",
        "+exec",
        "+discard",
        "+xadd",
    )
    broker = await opened(client, url.replace("://", "://shop:pw@"))

    await broker.ping()
    [part] = await broker.inspect_route(Destination(stream="orders"), {})

    assert await send(broker, stored(key="k"), stream="orders") == [None]
    assert part.state == "unknown"
