"""A class whose fields have defaults fits any envelope, but its handler must not get them."""

import json
from dataclasses import dataclass

import pydantic
import pytest

from postroom import Message
from postroom.codecs import decode
from postroom.errors import Undecodable

ORDER = {"id": "7", "total": 500}
CLOUDEVENT = {"specversion": "1.0", "id": "42", "source": "shop", "type": "placed", "data": ORDER}
CONNECT = {"schema": {"type": "struct"}, "payload": ORDER}


@dataclass
class Plain:
    id: str = ""
    total: int = 0


class Model(pydantic.BaseModel):
    id: str = ""
    total: int = 0


def read(data, cls):
    return decode(Message(type="t", payload=json.dumps(data).encode()), cls)


@pytest.mark.parametrize("cls", [Plain, Model])
def test_a_cloudevent_is_unwrapped(cls):
    assert read(CLOUDEVENT, cls) == cls(**ORDER)


@pytest.mark.parametrize("cls", [Plain, Model])
@pytest.mark.parametrize(
    ("envelope", "field"),
    [
        (CONNECT, "payload"),
        ({"before": None, "after": ORDER, "source": {}, "op": "c"}, "after"),
        ({"Type": "Notification", "TopicArn": "orders", "Message": json.dumps(ORDER)}, "Message"),
        ({"detail-type": "placed", "source": "shop", "detail": ORDER}, "detail"),
        ({"messageType": ["urn:message:Shop:Placed"], "message": ORDER}, "message"),
    ],
)
def test_another_envelope_is_undecodable(cls, envelope, field):
    with pytest.raises(Undecodable, match=f"a class with the field `{field}`"):
        read(envelope, cls)


def test_a_class_may_read_the_envelope_or_nothing():
    @dataclass
    class Attributes:
        source: str = ""
        subject: str = ""

    class Unwrapping(pydantic.BaseModel):
        total: int = pydantic.Field(0, validation_alias=pydantic.AliasPath("payload", "total"))

    assert read(CLOUDEVENT, Attributes) == Attributes("shop")
    assert read(CONNECT, Unwrapping).total == 500
    assert read({"schema": 2, "other": ORDER}, Plain) == Plain()
