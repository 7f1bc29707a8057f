"""Event classes of each library, with the field types that their schemas get wrong most easily."""

import enum
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import PurePosixPath
from typing import Annotated, Any, Generic, Literal, NamedTuple, NotRequired, TypedDict, TypeVar
from uuid import UUID, uuid4

import attrs
import msgspec
import pydantic
from pydantic import AwareDatetime, BaseModel, ConfigDict, Field
from pydantic.alias_generators import to_camel

from postroom import Codec, message

T = TypeVar("T")


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Size(enum.IntEnum):
    SMALL = 1
    LARGE = 2


class Sku(str):
    __slots__ = ()


class Point(NamedTuple):
    x: float
    y: float = 0.0


@dataclass
class Line:
    sku: str
    quantity: Annotated[int, msgspec.Meta(gt=0, le=99)]


class Address(BaseModel):
    city: str
    country: str = Field(pattern=r"^[A-Z]{2}$")


@message("plain", key="customer", version="version")
@dataclass
class Plain:
    """An order was placed."""

    customer: str
    version: int
    is_gift: bool
    weight: float
    note: str | None = None


@message("times")
@dataclass
class Times:
    at: datetime
    day: date
    opens: time
    lasts: timedelta


@message("generated-defaults", key="id")
@dataclass(frozen=True, slots=True)
class GeneratedDefaults:
    id: UUID = field(default_factory=uuid4)
    at: datetime = field(default_factory=lambda: datetime.now(UTC))
    password: str = "hunter2"  # noqa: S105


@message("collections")
@dataclass
class Collections:
    lines: list[Line]
    tags: frozenset[str]
    pair: tuple[int, str]
    sizes: tuple[Size, ...]
    point: Point


@message("maps")
@dataclass
class Maps:
    by_number: dict[int, Decimal]
    by_color: dict[Color, list[int]]
    by_id: dict[UUID, bytes]
    extra: dict[str, Any]


@message("custom")
@dataclass
class Custom:
    path: PurePosixPath
    sku: Sku
    address: Address | None


@message("tree")
@dataclass
class Tree:
    name: str
    children: "list[Tree]"
    parent: "Tree | None" = None


@message("period")
@dataclass
class Period:
    start: date
    end: date
    email: str

    def __post_init__(self):
        if self.end <= self.start:
            raise ValueError("the end must follow the start")
        if "@" not in self.email:
            raise ValueError("not an address")


@message("changed")
@dataclass
class Changed(Generic[T]):
    before: T
    after: T


class Card(msgspec.Struct, tag="card"):
    last_digits: Annotated[str, msgspec.Meta(pattern=r"^\d{4}$")]


class Transfer(msgspec.Struct, tag="transfer"):
    reference: Annotated[str, msgspec.Meta(min_length=12, max_length=20)]


@message("tagged", key="order_id")
class Tagged(msgspec.Struct, rename="camel"):
    order_id: int
    payment: Card | Transfer


@message("sparse")
class Sparse(msgspec.Struct, omit_defaults=True):
    color: Color = Color.RED
    count: int | msgspec.UnsetType = msgspec.UNSET
    names: list[str] = []


@message("array")
class Array(msgspec.Struct, array_like=True, tag=True):
    name: str
    step: Annotated[int, msgspec.Meta(multiple_of=5, ge=10)]


@message("typed-dict")
class Typed(TypedDict):
    state: Literal["open", "closed"]
    reason: NotRequired[str]


@message("attrs", key="id")
@attrs.define
class Attrs:
    id: UUID
    cents: int = attrs.field(validator=attrs.validators.ge(0))
    lines: list[Line] = attrs.Factory(list)


@message("aliases", key="order_id")
class Aliases(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, populate_by_name=True, extra="forbid")
    order_id: int = Field(gt=0)
    placed_at: AwareDatetime
    title: str = "default"


@message("constraints")
class Constraints(BaseModel):
    price: Decimal = Field(ge=100, max_digits=8, decimal_places=2)
    ratio: float = Field(gt=0, lt=1)
    code: str = Field(pattern=r"^(ORD|INV)-[0-9a-f]{6}$")
    addresses: list[Address] = Field(min_length=2, max_length=3)


class Cat(BaseModel):
    kind: Literal["cat"]
    lives: int


class Dog(BaseModel):
    kind: Literal["dog"]
    size: Size


@message("discriminated")
class Discriminated(BaseModel):
    pet: Cat | Dog = Field(discriminator="kind")
    position: tuple[int, float]
    point: Point


@message("computed")
class Computed(BaseModel):
    model_config = ConfigDict(extra="forbid")
    net: int
    cache: int = Field(default=0, exclude=True)

    @pydantic.computed_field
    def gross(self) -> int:
        return self.net + 1


@message("own-json", codec=Codec())
class OwnJson(Computed):
    name: str = Field(serialization_alias="Name")


@message("network")
class Network(BaseModel):
    url: pydantic.HttpUrl
    host: IPv4Address
    id: pydantic.UUID4
    by_number: dict[int, timedelta]
    opens: time


@message("serialized")
class Serialized(BaseModel):
    day: date

    @pydantic.field_serializer("day")
    def as_ordinal(self, day):
        return day.toordinal()

    @pydantic.field_validator("day", mode="before")
    @classmethod
    def from_ordinal(cls, day):
        return date.fromordinal(day) if isinstance(day, int) else day


@message("thread")
class Thread(BaseModel):
    text: str
    replies: list["Thread"] = []


@message("pydantic-dataclass", sensitive=True, revision=2, aliases=("older",))
@pydantic.dataclasses.dataclass
class PydanticDataclass:
    line: Line
    colors: set[Color]


@message("root")
class Root(pydantic.RootModel[list[int]]):
    pass


class Access(enum.Flag):
    READ = 1
    WRITE = 2
    SHARE = 8


@message("flags")
@dataclass
class Flags:
    access: Access


@message("model-flags")
class ModelFlags(BaseModel):
    access: Access


@message("local-time", codec=Codec())
@dataclass
class LocalTime:
    at: datetime


@message("model-local-time", codec=Codec())
class ModelLocalTime(BaseModel):
    at: datetime


@message("python-pattern")
@dataclass
class PythonPattern:
    code: Annotated[str, msgspec.Meta(pattern=r"(?i)\A(?P<shop>[a-z]{2})-\d{,3}\Z")]


CLASSES = [
    *(Plain, Times, GeneratedDefaults, Collections, Maps, Custom, Tree, Period, Changed[Line]),
    *(Tagged, Sparse, Array, Typed, Attrs, Aliases, Constraints, Discriminated, Computed, OwnJson),
    *(Network, Serialized, Thread, PydanticDataclass, Root),
    *(Flags, ModelFlags, LocalTime, ModelLocalTime, PythonPattern),
]
