"""The wire format, and what other senders' messages become."""

import base64
import json
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from postroom.brokers.sqs import mapping
from postroom.errors import RefusedForGood
from tests.brokers.producing import text_headers
from tests.brokers.sqs.fixtures import message, text_attributes
from tests.support.sqs import ENVELOPE, decode


def test_the_wire_format_is_stable():
    sent = message("a", "order 1", version=2, payload=b"\0", headers={"traceparent": "t"})

    assert mapping.encode(sent, fifo=True).fields == {
        "MessageBody": "AA==",
        "MessageAttributes": text_attributes(
            {
                "postroom": '{"id":"a","type":"shop.order-placed","topic":"orders","key":"order 1",'
                '"content_type":"application/json","version":2,"headers":{"traceparent":"t"},'
                '"encoding":"base64"}',
                "postroom-type": "shop.order-placed",
                "traceparent": "t",
            }
        ),
        "MessageGroupId": (
            "postroom-key-f3d6f0d55b053fdeb0116c2eaffd74e9113b2fd19d7d0675fd8c87a430993b8d"
        ),
        "MessageDeduplicationId": (
            "218f4c30c80838c481e89fc7cb306dd85d3d686396299d76a5909529c1c58709"
        ),
    }


@given(
    text=st.text(),
    payload=st.binary() | st.text().map(str.encode) | st.just(json.dumps(ENVELOPE).encode()),
    headers=st.dictionaries(st.text(), st.text()),
)
def test_any_message_arrives_whole(text, payload, headers):
    sent = message(text, text, type=text, content_type=text, payload=payload, headers=headers)

    for fields in (
        mapping.encode(sent, fifo=True).fields,
        mapping.encode_copy(sent, mapping.Rejection(text, 1, 0), compress=True),
    ):
        assert decode(fields["MessageBody"], fields["MessageAttributes"]) == sent


def test_ten_attributes_at_most():
    names = list("abcdefg")
    sent = message("a", headers=dict.fromkeys([*names, "traceparent", "other"], "x"))

    assert len(mapping.encode(sent, fifo=True, attributes=names).fields["MessageAttributes"]) == 10
    with pytest.raises(ValueError, match="up to 7"):
        mapping.check_attributes([*names, "h"])


@pytest.mark.parametrize(
    "fields", [{"key": "\ud83d"}, {"headers": {"\ud83d": ""}}, {"version": 2**64}]
)
def test_what_cannot_be_encoded_is_refused(fields):
    with pytest.raises(RefusedForGood):
        mapping.encode(message("a", **fields), fifo=True)


def test_an_envelope_gives_the_id_topic_and_attributes():
    attributes = {"b": {"Type": "Binary", "Value": "aGk="}, "n": {"Type": "Number", "Value": 1}}

    received = decode(json.dumps({**ENVELOPE, "Subject": "s", "MessageAttributes": attributes}))

    assert (received.id, received.type, received.payload) == ("sns-1", "shop.paid", b"{}")
    assert text_headers(received) == {"sns-subject": "s", "b": "hi", "n": "1"}


@pytest.mark.parametrize(
    "body",
    [json.dumps({**ENVELOPE, "Message": 1}), '"TopicArn"', '{"TopicArn":"","x":' + "[" * 100_000],
    ids=["wrong type", "no object", "deep"],
)
def test_anything_else_is_the_payload_and_its_topic_is_not_guessed(body):
    received = decode(body)

    assert (received.id, received.topic, received.payload) == ("sqs-1", "", body.encode())


def test_senders_can_name_the_id_and_type():
    event = {"specversion": "1.0", "id": "7", "source": "/shop", "type": "paid"}

    for body, attributes in [
        ("{}", {"postroom-id": "/shop 7", "postroom-type": "paid"}),
        ("{}", {f"ce_{name}": text for name, text in event.items()}),
        (json.dumps(event), {"Content-Type": "application/cloudevents+json"}),
    ]:
        received = decode(body, text_attributes(attributes))
        assert (received.id, received.type) == ("/shop 7", "paid")


@pytest.mark.parametrize("encoding", ["base64", "zlib-base85", "unknown"])
def test_a_damaged_message_is_kept_without_an_id(encoding):
    body = base64.b85encode(zlib.compress(bytes(3 * 2**20))).decode()
    metadata = {"id": "a", "type": "t", "content_type": "", "encoding": encoding}
    attributes = {"postroom": json.dumps(metadata)}

    received = decode(body, text_attributes(attributes))

    assert (received.id, received.payload, received.headers) == ("", body.encode(), attributes)
