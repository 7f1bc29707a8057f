"""Classes of attrs and pydantic are events like any other, alone and within each other."""

import math
import subprocess
import sys
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, StrEnum
from typing import Any
from uuid import UUID

import attrs
import msgspec
import pydantic
import pytest
from pydantic.dataclasses import dataclass as pydantic_dataclass

from postroom import Codec, Message, message
from postroom.codecs import decode, encode
from postroom.errors import InvalidMessage, Undecodable

NOW = datetime(2024, 2, 29, 23, 59, 59, 999999, tzinfo=timezone(timedelta(hours=-3, minutes=-30)))


class Colour(StrEnum):
    """Text that is an enum."""

    RED = "red"


class Mode(Enum):
    """An enum that is none."""

    FAST = 1


@attrs.frozen
class AttrsLine:
    """Part of another value."""

    price: Decimal
    at: datetime | None = None


class PydanticLine(pydantic.BaseModel):
    """The same with pydantic."""

    price: Decimal
    at: datetime | None = None


@message("test.attrs", key="id", version="count")
@attrs.define
class AttrsEvent:
    """One field of each kind."""

    id: UUID
    lines: list[AttrsLine]
    count: int = attrs.field(default=3, validator=attrs.validators.ge(0))
    at: datetime = NOW
    day: date = date(2024, 2, 29)
    clock: time = time(12, 30)
    span: timedelta = timedelta(hours=36, microseconds=5)
    amount: Decimal = Decimal("1.10")
    colour: Colour = Colour.RED
    mode: Mode = Mode.FAST
    pair: tuple[int, str] = (1, "one")
    tags: frozenset[str] = frozenset({"x", "y"})
    by_number: dict[int, str] = attrs.field(factory=lambda: {1: "NUL \0, 中文, 🚀"})
    ratio: float | None = None


@message("test.pydantic", key="id", version="count")
class PydanticEvent(pydantic.BaseModel):
    """One field of each kind, and a name that differs on the wire."""

    id: UUID
    lines: list[PydanticLine]
    count: int = pydantic.Field(default=3, ge=0, alias="howMany")
    at: datetime = NOW
    day: date = date(2024, 2, 29)
    clock: time = time(12, 30)
    span: timedelta = timedelta(hours=36, microseconds=5)
    amount: Decimal = Decimal("1.10")
    colour: Colour = Colour.RED
    mode: Mode = Mode.FAST
    pair: tuple[int, str] = (1, "one")
    tags: frozenset[str] = frozenset({"x", "y"})
    by_number: dict[int, str] = {1: "NUL \0, 中文, 🚀"}
    ratio: float | None = None

    @pydantic.computed_field  # type: ignore[prop-decorator]
    @property
    def total(self) -> Decimal:
        """What follows from the rest does not travel."""
        return sum((line.price for line in self.lines), Decimal())


@message("test.pydantic-dataclass", key="id")
@pydantic_dataclass
class PydanticData:
    """A dataclass that pydantic checks."""

    id: UUID
    lines: list[PydanticLine]
    count: int = pydantic.Field(default=3, ge=0)
    at: datetime = NOW
    ratio: float | None = None


CLASSES: list[tuple[Any, Any]] = [
    (AttrsEvent, AttrsLine),
    (PydanticEvent, PydanticLine),
    (PydanticData, PydanticLine),
]
every_class = pytest.mark.parametrize(("cls", "line"), CLASSES)


@every_class
def test_every_kind_comes_back(cls: Any, line: Any) -> None:
    event = cls(id=UUID(int=7), lines=[line(price=Decimal("0.30"), at=NOW), line(price=Decimal(2))])
    event.ratio = 0.5

    written = encode(event)

    assert decode(written, cls) == event
    assert written.key == str(UUID(int=7))
    assert written.version in {3, None}


def test_the_names_of_a_model_on_the_wire_are_its_aliases() -> None:
    event = PydanticEvent(id=UUID(int=7), lines=[], howMany=5)

    written = encode(event)

    assert (decode(written, PydanticEvent).count, written.version) == (5, 5)
    assert b'"howMany":5' in written.payload
    assert b"total" not in written.payload


@every_class
def test_what_would_be_lost_is_refused(cls: Any, line: Any) -> None:
    naive = datetime(2024, 1, 1)  # noqa: DTZ001
    whole: dict[str, Any] = {"id": UUID(int=7), "lines": []}

    with pytest.raises(InvalidMessage, match=r"\.ratio is nan"):
        encode(cls(**whole | {"ratio": math.nan}))
    with pytest.raises(InvalidMessage, match=r"\.at is a datetime without a time zone"):
        encode(cls(**whole | {"at": naive}))
    with pytest.raises(InvalidMessage, match=r"\.lines\[0\]\.at is a datetime without a time zone"):
        encode(cls(**whole | {"lines": [line(price=Decimal(1), at=naive)]}))


@every_class
def test_what_cannot_be_read_says_where(cls: Any, line: Any) -> None:
    del line
    good = b'{"id":"00000000-0000-0000-0000-000000000007","lines":[],"later":{"unknown":true}}'
    deep = good.replace(b"[]", b'[{"price":"1"},{"price":"much"}]')

    assert decode(Message(type="t", payload=good), cls) == cls(id=UUID(int=7), lines=[])
    with pytest.raises(Undecodable, match=r"at `\$\.lines\[1\]\.price`"):
        decode(Message(type="t", payload=deep), cls)
    for broken in (b"{}", b"", b"\xff", b'{"id":', good[:-1] + b',"count":-1,"howMany":-1}'):
        with pytest.raises(Undecodable, match=f"t as {cls.__name__}: "):
            decode(Message(type="t", payload=broken), cls)


def test_values_that_contradict_a_model_are_refused() -> None:
    """A model lets itself be changed into what it would not take."""
    event = PydanticEvent(id=UUID(int=1), lines=[])
    event.ratio = "much"  # type: ignore[assignment]

    with pytest.raises(InvalidMessage, match="PydanticEvent would not survive a JSON round trip"):
        encode(event)


def test_a_private_field_is_refused_by_its_name() -> None:
    @message("test.private")
    @attrs.define
    class Private:
        _secret: int

    with pytest.raises(InvalidMessage, match=r"; \._secret begins with _"):
        encode(Private(7))


class Inner(pydantic.BaseModel):
    """A model within something else."""

    price: Decimal
    at: datetime | None = None


@message("test.outer-dataclass")
@dataclass
class OuterDataclass:
    """A dataclass around a model."""

    inner: list[Inner | None]


@message("test.outer-attrs")
@attrs.define
class OuterAttrs:
    """A class of attrs around a model."""

    inner: list[Inner | None]


@message("test.outer-struct")
class OuterStruct(msgspec.Struct, eq=False):
    """A struct around a model."""

    inner: list[Inner | None]


@pytest.mark.parametrize("cls", [OuterDataclass, OuterAttrs, OuterStruct])
def test_models_within_other_classes(cls: Any) -> None:
    event = cls([Inner(price=Decimal("1.10"), at=datetime.now(UTC)), None])

    assert decode(encode(event), cls).inner == event.inner
    with pytest.raises(InvalidMessage, match=r"\.inner\[0\]\.at is a datetime without a time zone"):
        encode(cls([Inner(price=Decimal(1), at=datetime(2024, 1, 1))]))  # noqa: DTZ001
    with pytest.raises(Undecodable, match=r"valid decimal.*\.price.*\.inner\[0\]"):
        decode(Message(type="t", payload=b'{"inner":[{"price":"much"}]}'), cls)


def test_neither_library_is_needed() -> None:
    """Where they are not installed, every other class still comes and goes."""
    program = """
import sys
sys.modules["pydantic"] = sys.modules["attr"] = sys.modules["attrs"] = None
from dataclasses import dataclass
from postroom import message
from postroom.codecs import decode, encode

@message("a")
@dataclass
class A:
    x: int

print(decode(encode(A(1)), A))
"""
    run = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True)

    assert run.stdout == b"A(x=1)\n"


@pytest.mark.parametrize(
    ("sensitive", "error"), [(False, "Reset: name 'Undefined'.*TYPE_CHECKING"), (True, "Reset")]
)
def test_a_class_with_an_undefined_annotation_is_refused(sensitive, error):
    @message("test.undefined", sensitive=sensitive)
    @dataclass
    class Reset:
        code: Undefined  # noqa: F821

    with pytest.raises(InvalidMessage, match=error) as refused:
        encode(Reset("secret"))

    assert (refused.value.__context__ is None) == sensitive


def test_a_codecs_annotations_may_use_names_that_only_type_checkers_see():
    def write(event: Undefined, _message) -> bytes:  # noqa: F821
        return event.code.encode()

    @message("test.coded", codec=Codec(encode=write, decode=print, content_type="text/plain"))
    @dataclass
    class Coded:
        code: str

    assert encode(Coded("a")).payload == b"a"
