"""The text of a key or an id, and keys that are empty or bytes."""

from dataclasses import dataclass, replace
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from hashlib import sha256
from uuid import UUID

import pytest
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer

from postroom import Codec, Message, Postroom, Settings, message
from postroom.brokers.kafka import mapping as kafka
from postroom.codecs import encode
from postroom.codecs.custom import decode_key
from postroom.codecs.keys import is_spelling_of, key_text
from postroom.errors import InvalidMessage
from postroom.message.chain import caused_by

Word = StrEnum("Word", {"A": "a"})
MixedWord = Enum("MixedWord", {"A": "a"}, type=str)
Number = IntEnum("Number", {"A": 1})
MixedNumber = Enum("MixedNumber", {"A": 1}, type=int)
Plain = Enum("Plain", {"A": "a"})
ID = "00000000-0000-0000-0000-000000000001"
MOMENT = "2026-01-02 03:04:00+00:00"
LONG = "x" * 600
FITTED = f"{'x' * 447}~{sha256(LONG.encode()).hexdigest()}"
KAFKA = "kafka://127.0.0.1:1"


# Tables hold these texts. None is a refusal, and only that may ever change.
@pytest.mark.parametrize(
    ("value", "put", "field", "body", "codec"),
    [
        ("a", "a", "a", "a", "a"),
        ("", "", "", "", '""'),
        pytest.param(LONG, LONG, LONG, LONG, FITTED, id="long text"),
        (Word.A, "a", "a", "a", "a"),
        (MixedWord.A, "a", "a", "a", "a"),
        (Plain.A, "a", "a", "a", "a"),
        (Number.A, "1", "1", "1", "1"),
        (MixedNumber.A, "MixedNumber.A", "1", "1", "1"),
        (-7, "-7", "-7", "-7", "-7"),
        (Enum("Region", {"UNKNOWN": None}).UNKNOWN, None, "", None, "null"),
        (True, None, "True", None, "true"),
        (3.0, None, "3.0", "3.0", "3.0"),
        (Decimal("1.50"), None, "1.50", "1.50", "1.50"),
        (UUID(ID), ID, ID, ID, ID),
        (date(2026, 1, 2), "2026-01-02", "2026-01-02", "2026-01-02", "2026-01-02"),
        (datetime(2026, 1, 2, 3, 4, tzinfo=UTC), None, MOMENT, MOMENT, "2026-01-02T03:04:00Z"),
        (b"ab", "ab", "b'ab'", "6162", "YWI="),
        (b"\xff", "\\xff", "b'\\xff'", "ff", "/w=="),
        (b"", "b''", "b''", "", '""'),
        pytest.param(LONG.encode(), FITTED, f"b'{LONG}'", "78" * 600, ..., id="long bytes"),
        ({"id": 7}, None, "{'id': 7}", None, "7"),
        ({"b": 1, "a": "x"}, None, "{'b': 1, 'a': 'x'}", None, '{"a":"x","b":1}'),
        ([1, 2], None, "[1, 2]", None, "[1,2]"),
    ],
)
def test_the_spellings_that_are_stored(value, put, field, body, codec):
    if codec is ...:
        codec = f"{('eHh4' * 200)[:447]}~{sha256(b'eHh4' * 200).hexdigest()}"

    for origin, text in {"put": put, "field": field, "body": body, "codec": codec}.items():
        if text is None:
            with pytest.raises(TypeError):
                key_text(value, origin)
        else:
            assert key_text(value, origin) == text
            assert origin == "body" or is_spelling_of(text, value)
    assert not is_spelling_of("other", value)


@pytest.mark.parametrize(("key", "text"), [(Plain.A, "a"), (date(2026, 1, 2), "2026-01-02")])
def test_put_takes_what_has_one_spelling(key, text):
    assert encode({}, type="t", key=key).key == text


def forwarded(received, broker, event=None, **options):
    outbox = Postroom(Settings(store="memory:", broker=broker)).sync_outbox
    with caused_by(received):
        [sent] = outbox.prepare(replace(received, id="2") if event is None else event, **options)
    assert outbox.prepare(sent) == (sent,)  # as at a session's commit
    return sent


@pytest.mark.parametrize("value", [b"{}", None])
@pytest.mark.parametrize("key", [b"", b"b''", b" ", b"\0", b"\xff", LONG.encode()[:513]], ids=len)
def test_a_forwarded_record_keeps_its_key(key, value):
    received = kafka.message_of("orders", key, value, [])
    stored = replace(received, key=received.key and key_text(key, "put"))

    sent = forwarded(stored, KAFKA)

    record = kafka.record_of(sent)
    assert (record.key, record.value) == (key, value)
    assert sent.key == encode({}, type="t", key=key).key


def test_an_empty_key_is_passed_to_a_new_event_and_to_another_broker():
    received = kafka.message_of("orders", b"", b"{}", [])

    assert kafka.record_of(forwarded(received, KAFKA, {}, type="t", key=received.key)).key == b""
    assert forwarded(received, "amqp://127.0.0.1:1").key == "b''"


def test_an_empty_key_that_was_not_received_is_refused():
    with pytest.raises(InvalidMessage, match="key is empty"):
        forwarded(Message(type="t", payload=b"{}", key="a"), KAFKA, {}, type="t", key="")


def avro_class(registry, schema='"bytes"', *, decodes=True):
    client = registry.client()
    codec = Codec.from_serializers(
        lambda *_: b"value",
        key_serializer=AvroSerializer(client, schema),
        key_deserializer=AvroDeserializer(client) if decodes else None,
    )

    @message("orders", key="id", codec=codec)
    @dataclass
    class Order:
        id: object

    return Order, codec


@pytest.mark.parametrize(
    ("schema", "keys"),
    [
        ('"bytes"', [b"ab", b"\xff\0", bytes(8), LONG.encode()]),
        ('["null", "bytes"]', [b"ab", b""]),
        ('{"type": "fixed", "name": "Id", "size": 2}', [b"\0\1"]),
        ('"string"', ["", "a\0", LONG]),
    ],
)
def test_an_avro_key_has_one_text_for_put_and_the_deserializer(schema_registry, schema, keys):
    order, codec = avro_class(schema_registry, schema)
    producer_only, _ = avro_class(schema_registry, schema, decodes=False)

    for key in keys:
        draft = Message(type="orders", topic="orders", payload=b"", headers={})
        record_key = codec.encode_key(key, draft)
        puts = [
            encode(order(key)),
            encode(producer_only(key)),
            encode(None, type=order, key=key),
            encode(None, type=order, key=record_key),
        ]

        found = {(sent.key, sent.broker_fields.key) for sent in puts}
        assert found == {(decode_key([codec], record_key, draft), record_key)}


def test_a_key_field_that_is_serialized_already_is_sent_as_it_is(schema_registry):
    order, _ = avro_class(schema_registry)
    key = encode(order(b"ab")).broker_fields.key

    assert encode(order(key)).broker_fields.key == key


def test_bytes_for_a_text_key_must_be_serialized(schema_registry):
    order, _ = avro_class(schema_registry, '"string"')

    assert encode(order(encode(order("a")).broker_fields.key)).key == "a"
    with pytest.raises(InvalidMessage, match="cannot decode the given key"):
        encode(order(b"a"))
