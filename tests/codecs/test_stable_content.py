"""A derived id that depends on the content is the same in every process."""

import json
import os
import subprocess
import sys
from dataclasses import dataclass
from typing import Annotated
from uuid import UUID

import pydantic
import pytest

from postroom import Message, message
from postroom.codecs.encoding import encode_to
from postroom.codecs.stable_content import with_sorted_sets
from postroom.message.derived_ids import DerivedIds
from tests.support.protobuf import protobuf_class

PROGRAM = """
import enum, json
from dataclasses import dataclass

import pydantic
from google.protobuf import any_pb2, struct_pb2

from postroom import Codec, Message, message
from postroom.message.derived_ids import DerivedIds
from postroom.codecs.encoding import encode_to

Color = enum.Enum("Color", {name: name for name in "abcdefgh"})

@message("tagged")
@dataclass
class Tagged:
    tags: set[str]
    groups: list[frozenset[frozenset[str]]]
    colors: set[Color]

@message("model")
class Model(pydantic.BaseModel):
    tags: dict[str, set[str]]

@message("plain", codec=Codec(encode=lambda event, _: b"", content_type="text/plain"))
class Plain:
    def __init__(self, tags):
        self.tags = tags

def events(names):
    labels = struct_pb2.Struct()
    labels.update(dict.fromkeys(names, 1))
    packed = any_pb2.Any()
    packed.Pack(labels)
    nested = struct_pb2.ListValue()
    nested.add_struct().update({"only": dict.fromkeys(names, 1)})
    groups = frozenset(frozenset([name, name * 2]) for name in names)
    tagged = Tagged(names, [groups], set(Color))
    return [labels, packed, nested, tagged, Model(tags={"all": names}), Plain(names)]

def derived_id(event):
    ids = DerivedIds("billing", None, Message(id="cause", type="t", payload=b""), by_content=True)
    return encode_to(event, {}, str, ids).id

names = set("abcdefgh")
print(json.dumps([derived_id(event) for event in events(names) + events(names | {"z"})]))
"""


@message("numbers")
@dataclass
class Numbers:
    quantities: set[int]
    ids: frozenset[UUID]
    prices: dict[str, int]
    names: list[str]


def derived_ids():
    return DerivedIds("billing", None, Message(id="cause", type="t", payload=b""), by_content=True)


def ids_in_process(seed):
    environment = {**os.environ, "PYTHONHASHSEED": seed}
    command = [sys.executable, "-c", PROGRAM]
    return json.loads(subprocess.check_output(command, env=environment))


def test_sets_and_protobuf_maps_give_one_id_in_every_process():
    first, second = ids_in_process("1"), ids_in_process("2")

    assert first == second
    assert len(set(first)) == len(first), "other content must give another id"


@pytest.mark.parametrize(
    ("event", "content"),
    [
        (
            Numbers({8, 1}, frozenset([UUID(int=8), UUID(int=1)]), {"b": 1, "a": 2}, ["b", "a"]),
            None,
        ),
        (
            protobuf_class("stable.Order", zone=str, amount=int)(zone="a", amount=1),
            b'{"zone":"a","amount":"1"}',
        ),
    ],
)
def test_other_content_is_hashed_in_its_own_order(event, content):
    put = encode_to(event, {}, str, derived_ids())

    assert put.id == derived_ids().next_id((put.type, put.topic, put.key), content or put.payload)


def test_a_set_that_its_serializer_has_sorted_stays_as_it_is():
    tags = {"sale", "sale 2027", 'a "b"', "a B", "\n", "é"}
    document = json.dumps(sorted(tags), separators=(",", ":"), ensure_ascii=False).encode()

    assert with_sorted_sets(document, tags) == document


def test_a_pydantic_serializer_keeps_its_own_order():
    def by_number(values):
        return sorted(values, key=int)

    class Sizes(pydantic.BaseModel):
        widths: set[str]
        heights: Annotated[set[str], pydantic.PlainSerializer(by_number)]

        @pydantic.field_serializer("widths")
        def write_widths(self, values):
            return by_number(values)

    event = Sizes(widths={"9", "10"}, heights={"8", "11"})
    document = event.model_dump_json().encode()

    assert with_sorted_sets(document, event) == b'{"widths":["9","10"],"heights":["8","11"]}'
