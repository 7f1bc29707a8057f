"""One event in each payload library, and that library's own way to write it."""

import json
from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Any, NamedTuple

import msgspec
import pydantic
from google.protobuf.type_pb2 import Field, Type

from postroom import message


@dataclass
class Line:
    """A line of an order."""

    name: str
    number: int


@message("shop.placed", key="name")
@dataclass
class Placed:
    """An order as a dataclass."""

    name: str
    fields: list[Line]
    version: int = 1


class LineModel(pydantic.BaseModel):
    """A line in pydantic."""

    name: str
    number: int


@message("shop.placed-model", key="name")
class PlacedModel(pydantic.BaseModel):
    """An order in pydantic."""

    name: str
    fields: list[LineModel]


class LineStruct(msgspec.Struct):
    """A line in msgspec."""

    name: str
    number: int


@message("shop.placed-struct", key="name")
class PlacedStruct(msgspec.Struct):
    """An order in msgspec."""

    name: str
    fields: list[LineStruct]


message("shop.placed-protobuf", key="name")(Type)  # a generated class with the same fields


class Library(NamedTuple):
    """The classes of a payload library."""

    order: Any
    line: Any
    dump: Callable[[Any], bytes]

    def event(self, number: int, lines: int) -> Any:
        """Return an order with so many lines, of about 50 bytes each."""
        fields = [self.line(name=f"article {n} of order {number}", number=n) for n in range(lines)]
        return self.order(name=f"order-{number}", fields=fields)


LIBRARIES = {
    "dataclass": Library(Placed, Line, lambda event: json.dumps(asdict(event)).encode()),
    "pydantic": Library(PlacedModel, LineModel, lambda event: event.model_dump_json().encode()),
    "msgspec": Library(PlacedStruct, LineStruct, msgspec.json.encode),
    "Protobuf": Library(Type, Field, Type.SerializeToString),
}
