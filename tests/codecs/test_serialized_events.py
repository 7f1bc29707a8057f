"""A body that is already serialized is refused as an event, because it would be encoded twice."""

import json
from dataclasses import dataclass

import pytest

from postroom import message
from postroom.codecs import decode, encode
from postroom.errors import InvalidMessage

BODY = b'{"order": 7}'


@message("order")
@dataclass
class Order:
    order: int


@pytest.mark.parametrize("named", ["order", Order])
@pytest.mark.parametrize(
    ("body", "payload"),
    [
        (BODY, "body"),
        (bytearray(BODY), "bytes(body)"),
        (memoryview(BODY), "bytes(body)"),
        (BODY.decode(), "body.encode()"),
        (json.dumps([{"order": 7}], indent=2), "body.encode()"),
    ],
)
def test_the_error_has_the_line_that_works(body, payload, named):
    with pytest.raises(InvalidMessage) as refused:
        encode(body, type=named)

    assert f'put(..., Message(type="order", payload={payload}))' in str(refused.value)


def test_bytes_without_a_type_get_the_same_error():
    with pytest.raises(InvalidMessage, match="payload=body"):
        encode(BODY)


@pytest.mark.parametrize("text", ["hello", "", "42", "null", "[1]", "{}", '{"not JSON'])
def test_other_text_is_a_json_string(text):
    assert json.loads(encode(text, type="note").payload) == text


def test_bytes_in_a_field_are_still_base64():
    @message("file")
    @dataclass
    class File:
        pdf: bytes

    encoded = encode(File(b"ab"))

    assert (encoded.payload, decode(encoded, File)) == (b'{"pdf":"YWI="}', File(b"ab"))
