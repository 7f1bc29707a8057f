"""JSON as .NET and Java services send it."""

import bz2
import gzip
import zlib
from dataclasses import dataclass
from datetime import UTC, datetime, time

import pydantic
import pytest

from postroom import Message
from postroom.codecs import decode, received
from postroom.codecs.envelope import ENVELOPE
from postroom.consumer.handlers import Handlers
from postroom.errors import Undecodable, UnknownType

TEXT = '{"city": "Köln"}'
BODY = TEXT.encode()
MASSTRANSIT = "application/vnd.masstransit+json"
WRAPPED = b'{"messageId": "1", "message": %s}' % BODY
REGISTRY = b"\0\0\0\0\x07"


@dataclass
class Moved:
    city: str = ""


class MovedModel(pydantic.BaseModel):
    city: str = ""


def arrived(payload, content_type="application/json", encoding=None, **headers):
    headers |= {"Content-Encoding": encoding} if encoding else {}
    return Message(type="moved", payload=payload, content_type=content_type, headers=headers)


@pytest.mark.parametrize("cls", [Moved, MovedModel])
@pytest.mark.parametrize(
    "message",
    [
        *(
            arrived(BODY, one)
            for one in ("", "application/octet-stream", "text/plain", "Text/JSON")
        ),
        arrived(BODY, MASSTRANSIT),
        arrived(WRAPPED, MASSTRANSIT),
        arrived(TEXT.encode("utf-8-sig")),
        arrived(TEXT.encode("utf-16")),
        arrived(TEXT.encode("utf-16-be")),
        arrived(TEXT.encode("latin-1"), 'application/json; charset="ISO-8859-1"'),
        arrived(TEXT.encode("utf-16-le"), "application/json; charset=utf-16le"),
        arrived(TEXT.encode("latin-1"), encoding="ISO-8859-1"),
        arrived(BODY, encoding="UTF-8"),
        arrived(gzip.compress(TEXT.encode("utf-8-sig")), encoding="gzip:UTF-8"),
        arrived(gzip.compress(BODY)),
        arrived(zlib.compress(BODY), encoding="deflate"),
        arrived(zlib.compress(BODY, wbits=-15), encoding="deflate"),
        arrived(BODY, '"application/json"'),
        arrived(TEXT.encode("latin-1"), '"application/json;charset=ISO-8859-1"'),
        arrived(REGISTRY + BODY),
        arrived(b"\0\0\x01\x86\n" + BODY, "application/octet-stream"),
        *(
            arrived(TEXT.encode(f"{name}-{order}"), f"application/json; charset={name}")
            for name in ("UTF-16", "UTF-32")
            for order in ("be", "le")
        ),
        arrived(('{"{": 1,' + TEXT[1:]).encode("utf-16-be"), encoding="UTF-16"),
        arrived(zlib.compress(BODY), encoding="utf-8", compression="application/x-gzip"),
        arrived(gzip.compress(BODY), compression="application/x-gzip"),
        arrived(BODY, compression="application/x-gzip"),
        arrived(BODY, compression="application/x-bz2"),
    ],
)
def test_it_is_decoded(message, cls):
    assert decode(message, cls).city == "Köln"
    assert decode(message, bytes) == message.payload


def test_a_class_may_describe_the_masstransit_envelope():
    @dataclass
    class Envelope:
        message: Moved

    assert decode(arrived(WRAPPED, MASSTRANSIT), Envelope) == Envelope(Moved("Köln"))
    assert decode(arrived(WRAPPED, MASSTRANSIT), dict)["messageId"] == "1"


@pytest.mark.parametrize(
    ("message", "cause"),
    [
        (arrived(gzip.compress(b" " * 2_000_000)), "more than 1048576 bytes"),
        (arrived(gzip.compress(BODY)[:-5]), "truncated"),
        (arrived(b"\x1f\x8bnonsense"), "damaged"),
        (arrived(b"\x8b\x07\x80", encoding="br"), "encoding br is not supported"),
        (arrived(b"<moved/>", "application/xml"), "application/xml"),
        (arrived(b""), "empty, as in a Kafka tombstone"),
        (arrived(REGISTRY + b"\x0aK\xc3\xb6ln"), "Avro or Protobuf"),
        (arrived(REGISTRY + b"\x80\x01", encoding="utf-8"), "Avro or Protobuf"),
        (arrived(b"\0\0\0\x01\x86\x0aK\xc3\xb6ln"), "Avro or Protobuf"),
        (
            arrived(zlib.compress(b" " * 2_000_000), compression="application/x-gzip"),
            "more than 1048576 bytes",
        ),
        *(
            (
                arrived(bz2.compress(BODY), encoding=encoding, compression="application/x-bz2"),
                "compression application/x-bz2 is not supported",
            )
            for encoding in ("utf-8", None)
        ),
    ],
)
def test_the_cause_is_named(message, cause):
    with pytest.raises(Undecodable, match=cause):
        decode(message, Moved)


@pytest.mark.parametrize("topic", ["", "moves"])
def test_masstransit_raw_json_has_its_types_in_a_header(topic):
    handlers = Handlers()
    handlers.add("urn:message:Shop:Moved", print, into=Moved, topic=None)
    headers = {"MT-MessageType": "urn:message:Shop:MovedFar;urn:message:Shop:Moved"}
    message = Message(type=topic, topic=topic, payload=BODY, headers=headers)

    assert handlers.of(message) == (print, Moved("Köln"))


@pytest.mark.parametrize(
    ("topic", "headers", "what"),
    [
        ("", {}, "a message without a type or topic"),
        ("moves", {}, "a message without a type from the topic moves"),
        ("", {"MT-MessageType": "urn:a; urn:b;"}, "urn:a, urn:b$"),
    ],
)
def test_the_reason_says_what_no_handler_takes(topic, headers, what):
    with pytest.raises(UnknownType, match=f"no handler takes {what}"):
        Handlers().of(Message(type="", topic=topic, payload=BODY, headers=headers))


def test_the_decompression_limit_can_be_raised():
    message = arrived(gzip.compress(BODY + b" " * 2_000_000))
    assert decode(message, Moved, max_bytes=3_000_000) == Moved("Köln")


def test_the_last_tick_of_a_day_stays_in_that_day():
    @dataclass
    class Due:
        text: str
        at: datetime | None
        many: dict[str, list[datetime]]
        daily: time

    payload = b"""{"text": "2026-12-31T23:59:59.9999999Z", "at": "2026-12-31T23:59:59.9999999Z",
        "many": {"a": ["9999-12-31T23:59:59.999999999Z"]}, "daily": "23:59:59.9999999"}"""
    last = datetime.max.replace(tzinfo=UTC)
    assert decode(arrived(payload), Due) == Due(
        "2026-12-31T23:59:59.9999999Z", last.replace(year=2026), {"a": [last]}, time.max
    )


@pytest.mark.parametrize("written", ['"{}"', " {}", '\t"{}"'])
def test_a_cloudevent_with_a_quoted_or_padded_content_type(written):
    body = b'{"specversion":"1.0","id":"1","source":"/s","type":"t","data":%s}' % BODY
    event = received(arrived(body, written.format(ENVELOPE)), typed=False)
    assert (event.id, decode(event, Moved)) == ("/s 1", Moved("Köln"))


def test_a_compressed_cloudevent_with_a_byte_order_mark():
    body = b'\xef\xbb\xbf{"specversion":"1.0","id":"1","source":"/s","type":"t","data":%s}' % BODY
    event = received(arrived(zlib.compress(body), ENVELOPE, "deflate"), typed=False)
    assert (event.id, decode(event, Moved)) == ("/s 1", Moved("Köln"))
