"""A binary key, a tombstone, typed headers and properties are stored as given, or refused."""

from dataclasses import replace
from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import pytest

from postroom import Message, Postroom, Route, Settings
from postroom.broker_fields import BrokerFields
from postroom.codecs import encode
from postroom.codecs.keys import key_text
from postroom.errors import InvalidMessage, SettingsError
from postroom.message import FIELDS
from postroom.message.chain import caused_by

KAFKA = "kafka://127.0.0.1:1"
RABBITMQ = "amqp://127.0.0.1:1"


def prepared(event, broker="memory:", **options):
    app = Postroom(Settings(store="memory:", broker=broker))
    [message] = app.sync_outbox.prepare(event, **options)
    assert app.sync_outbox.prepare(message) == (message,)  # as at a session's commit
    return message


def test_the_stored_form_keeps_every_type():
    headers = {
        "a": [1, True, None, 0.5, b"\0\xff"],
        "b": {"bytes": Decimal("1.10"), "at": datetime(2026, 1, 1, tzinfo=UTC)},
        "c": UUID(int=1),
    }
    given = Message(type="t", payload=None, key=b"\0\xfe", headers={**headers, "d": "text"})

    message = prepared(given, properties={"reply_to": "r"})

    assert message.headers[FIELDS] == (
        '{"key":"AP4=","tombstone":true,"headers":{"a":[1,true,null,{"float":"0.5"},'
        '{"bytes":"AP8="}],"b":{"table":{"bytes":{"decimal":"1.10"},'
        '"at":{"time":"2026-01-01T00:00:00+00:00"}}},'
        '"c":{"uuid":"00000000-0000-0000-0000-000000000001"}},"properties":{"reply_to":"r"}}'
    )
    assert message.broker_fields == BrokerFields(
        key=b"\0\xfe", tombstone=True, headers=headers, properties={"reply_to": "r"}
    )


def test_a_key_in_utf8_is_an_ordinary_key():
    message = prepared({}, RABBITMQ, type="t", key="é".encode())

    assert (message.key, dict(message.headers)) == ("é", {})


@pytest.mark.parametrize("text", ["", "[]", "1", '{"key": 1}', '{"headers": {"a": {"x": 1}}}'])
def test_a_damaged_header_has_no_fields(text):
    assert not Message(type="t", payload=b"", headers={FIELDS: text}).broker_fields


@pytest.mark.parametrize(
    ("broker", "options", "named"),
    [
        (KAFKA, {"headers": {"severity": 20}}, "severity"),
        (KAFKA, {"properties": {"reply_to": "r"}}, "reply_to"),
        (RABBITMQ, {"key": b"\xff"}, "binary key"),
        (RABBITMQ, {"properties": {"replyTo": "r"}}, "replyTo"),
        ("memory:", {"properties": ["reply_to"]}, "mapping"),
        ("memory:", {"headers": {"postroom-sensitive": None}}, "reserved"),
    ],
)
def test_put_refuses_by_name_without_a_connection(broker, options, named):
    with pytest.raises(InvalidMessage, match=named):
        prepared({}, broker, type="t", **options)


@pytest.mark.parametrize(
    ("broker", "route", "fields", "named"),
    [
        ("sqs://us-east-1", Route(queue="q"), {"payload": b"\xff"}, "payload"),
        ("redis://127.0.0.1:1", Route(stream="s"), {"payload": b'{"lines":[]}'}, "lines"),
        ("nats://127.0.0.1:1", Route(stream="S"), {"headers": {"Nats-Rollup": "all"}}, "Rollup"),
        ("servicebus://shop", Route(queue="q"), {"id": "x" * 129}, "128"),
    ],
)
def test_put_refuses_what_the_destination_cannot_take(broker, route, fields, named):
    outbox = Postroom(Settings(store="memory:", broker=broker, routes=(route,))).sync_outbox
    valid = Message(type="t", topic="t", payload=b'{"n":1}')

    assert outbox.prepare(valid) == (valid,)
    with pytest.raises(InvalidMessage, match=named):
        outbox.prepare(replace(valid, **fields))


def test_a_forwarded_header_stays_repeated():
    fields = BrokerFields(headers={"hop": [b"a", b"b"]}, is_received=True)
    received = Message(type="t", payload=b"", headers={"hop": "b", FIELDS: fields.to_header()})

    assert prepared(received, KAFKA).broker_fields == fields


def test_the_property_message_id_replaces_only_a_generated_id():
    options = {"properties": {"message_id": "e-2"}}

    assert prepared({}, RABBITMQ, type="t", **options).id == "e-2"
    assert prepared(Message(type="t", payload=b""), RABBITMQ, **options).id == "e-2"
    assert prepared({}, RABBITMQ, type="t", id="own", **options).id == "own"


@pytest.mark.parametrize("is_prebuilt", [False, True])
def test_the_headers_of_a_stored_retry_can_be_forwarded_with_their_types(is_prebuilt):
    fields = BrokerFields(headers={"retries": 1}, is_received=True)
    added = {"postroom-broker-position": "offset 7", "postroom-seq": "1"}
    headers = {"retries": "1", FIELDS: fields.to_header(), **added}
    cause = Message(type="t", payload=b"{}", headers=headers)

    with caused_by(cause):
        if is_prebuilt:
            sent = prepared(replace(cause, id="new"), RABBITMQ)
        else:
            sent = prepared({}, RABBITMQ, type="t", headers=headers)

    assert sent.broker_fields == fields
    assert added.keys().isdisjoint(sent.headers)


def test_a_forwarded_header_that_fits_only_once_stays_text():
    fields = BrokerFields(headers={"large": b"x" * 17_000}, is_received=True)
    headers = {"large": "x" * 17_000, FIELDS: fields.to_header()}

    assert list(prepared(Message(type="t", payload=b"", headers=headers)).headers) == ["large"]


def test_none_with_a_type_name_is_still_json():
    assert encode(None, type="t", key="a").payload == b"null"


def received_tombstone():
    fields = BrokerFields(key=b"\xff", tombstone=True, properties={"x": 1}, is_received=True)
    headers = {FIELDS: fields.to_header()}
    return Message(type="t", payload=b"", key=key_text(b"\xff", "put"), headers=headers)


def test_a_forwarded_message_keeps_what_the_next_broker_can_carry():
    fields = prepared(received_tombstone(), KAFKA).broker_fields

    assert (fields.key, fields.tombstone, fields.properties) == (b"\xff", True, {})
    assert prepared(received_tombstone(), RABBITMQ).headers == {}


def test_copied_headers_give_another_message_no_fields():
    cause = received_tombstone()

    assert prepared({}, KAFKA, type="u", key=cause.key, headers=cause.headers).headers == {}
    assert prepared(replace(cause, payload=b"1", key="b"), KAFKA).headers == {}


def test_a_destination_that_the_broker_lacks_is_refused_at_the_start():
    with pytest.raises(SettingsError, match="route 'default': `exchange` does not apply"):
        Postroom(Settings(store="memory:", broker=KAFKA, routes=(Route(exchange="shop"),)))
