"""CloudEvents in structured mode: the examples of the specification, and what is none."""

import json
from typing import Any

import pytest

from postroom.brokers.kafka import mapping as kafka
from postroom.brokers.nats import mapping as nats
from postroom.codecs import received
from postroom.codecs.envelope import ENVELOPE, flaw
from postroom.message import Message

EVENT = {
    "specversion": "1.0",
    "type": "com.example.someevent",
    "source": "/mycontext",
    "id": "C234-1234-1234",
}
KNOWN = "/mycontext C234-1234-1234"


def arrived(payload: bytes, content_type: str = ENVELOPE, **fields: Any) -> Message:
    """Return what a driver makes of it."""
    message = Message(
        id="7", type="orders", topic="orders", payload=payload, content_type=content_type, **fields
    )
    return received(message, typed=False)


def envelope(**members: object) -> bytes:
    return json.dumps({**EVENT, **members}).encode()


def test_attributes_are_headers_and_the_data_is_the_payload() -> None:
    """As if it had come in binary mode."""
    found = arrived(
        envelope(
            time="2018-04-05T17:31:00Z",
            comexampleothervalue=5,
            sampled=True,
            subject=None,
            partitionkey="42",
            datacontenttype="application/json",
            data={"appinfoA": "abc"},
        ),
        "Application/CloudEvents+JSON; charset=UTF-8",
        headers={"Content-Type": "application/cloudevents+json", "ce-type": "outer", "own": "x"},
    )

    assert (found.id, found.type, found.key) == (KNOWN, "com.example.someevent", "42")
    assert (found.payload, found.content_type) == (b'{"appinfoA": "abc"}', "application/json")
    assert found.headers == {
        "own": "x",
        "ce-specversion": "1.0",
        "ce-type": "com.example.someevent",
        "ce-source": "/mycontext",
        "ce-id": "C234-1234-1234",
        "ce-time": "2018-04-05T17:31:00Z",
        "ce-comexampleothervalue": "5",
        "ce-sampled": "true",
        "ce-partitionkey": "42",
    }


@pytest.mark.parametrize(
    ("written", "payload", "content_type"),
    [
        (b'"data": "just a string"', b'"just a string"', "application/json"),
        (b'"data": null', b"null", "application/json"),
        (b'"data": {"amount": 1.10, "n": 1e999}', b'{"amount": 1.10, "n": 1e999}', None),
        (b'"datacontenttype": "a/b+json", "data": [1]', b"[1]", "a/b+json"),
        (b'"datacontenttype": "application/xml", "data": "<a b=\\"c\\"/>"', b'<a b="c"/>', None),
        (b'"datacontenttype": "text/x; charset=latin-1", "data": "\xc3\xa4"', b"\xe4", None),
        (b'"datacontenttype": "image/png", "data_base64": "AP8="', b"\x00\xff", "image/png"),
        (b'"subject": "no data"', b"", "application/json"),
    ],
)
def test_the_payload_is_the_data_as_it_was_written(
    written: bytes, payload: bytes, content_type: str | None
) -> None:
    """Amounts keep their digits: nothing is decoded that need not be."""
    found = arrived(envelope()[:-1] + b", " + written + b"}")

    assert found.payload == payload
    assert content_type in {None, found.content_type}


@pytest.mark.parametrize(
    ("payload", "why"),
    [
        (b"", "truncated"),
        (b'{"specversion"', "truncated"),
        (b"[1]", "Expected `object`"),
        (b"\xff\xfe{}", "malformed"),
        pytest.param(b'{"data": ' + b"[" * 2_000_000, "while deserializing", id="nested"),
        (b"{}", "without specversion, id, source, type"),
        (envelope(source=None), "without source"),
        (envelope(id=""), "without id"),
        (envelope(specversion="0.3"), "of version 0.3"),
        (envelope(data_base64="%%%"), "base64"),
        (envelope(datacontenttype="text/plain", data={}), "Expected `str`"),
        (envelope(datacontenttype="text/plain; charset=x-none", data="a"), "x-none"),
        (envelope(datacontenttype="text/plain; charset=ascii", data="ä"), "ascii"),
        (envelope(id="\ud800"), "id has half a surrogate pair"),
        (envelope(id=["\ud800"]), "id has half a surrogate pair"),
        (envelope(source="/\udc00"), "source has half a surrogate pair"),
        (envelope(subject="a").replace(b'"a"', b'"\xff"'), "UTF-8"),
    ],
)
def test_what_is_no_event_has_no_id(payload: bytes, why: str) -> None:
    """The broker's id is not used either, because it may identify a batch."""
    found = arrived(payload)

    assert (found.id, found.type, found.payload) == ("", "orders", payload)
    assert why.lower() in (flaw(found) or "").lower()  # msgspec versions differ in case


def test_a_batch_is_not_taken_apart() -> None:
    found = arrived(b"[%b]" % envelope(), "application/cloudevents-batch+json")

    assert found.id == ""
    assert "send each event separately" in (flaw(found) or "")


def test_what_has_a_type_of_ours_keeps_its_payload() -> None:
    """A relay may send an envelope on that it was given."""
    headers = [(kafka.ID, b"7"), (kafka.TYPE, b"hook"), (kafka.CONTENT_TYPE, ENVELOPE.encode())]

    found = kafka.message_of("hooks", None, envelope(), headers)

    assert (found.id, found.type, found.payload) == ("7", "hook", envelope())


def test_another_format_is_left_to_the_handler() -> None:
    found = arrived(b"\0avro", "application/cloudevents+avro")

    assert (found.id, found.payload, flaw(found)) == ("7", b"\0avro", None)


def test_on_nats_an_envelope_needs_no_header() -> None:
    """The released binding knows none."""
    assert nats.ParsedMessage(b"orders", b"", envelope(data=1)).message.id == KNOWN
    plain = nats.ParsedMessage(
        b"orders", b"NATS/1.0\r\nContent-Type: application/json\r\n\r\n", b"{}"
    )
    assert plain.message.content_type == "application/json"


@pytest.mark.parametrize(
    ("content_type", "payload"),
    [("application/json", rb'"a\ufffd"'), ("text/plain", "a\ufffd".encode())],
)
def test_half_a_surrogate_pair_outside_the_id_is_replaced(content_type, payload):
    name = "\ufffd\U0001f600"

    event = arrived(
        envelope(id=name, subject="\ud83d", data="a\ud83d", datacontenttype=content_type)
    )

    assert (event.id, event.payload) == (f"/mycontext {name}", payload)
    assert event.headers["ce-subject"] == "\ufffd"
