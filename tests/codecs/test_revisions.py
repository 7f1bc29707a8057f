"""Older and newer shapes of a message: read as the present one, or left to a newer worker."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import attrs
import msgspec
import pydantic
import pytest

from postroom import Message, message, upcast
from postroom.codecs import decode, encode
from postroom.codecs.validation import check
from postroom.errors import InvalidMessage, SettingsError, Undecodable, UnknownType
from postroom.message import message_type

NAME, OLD_NAME = "shop.order-placed", "shop.ordered"


def payload(revision: int) -> bytes:
    """Return the same order as each revision writes it."""
    return (
        b'{"order":7,"cents":1990}',
        b'{"order":"7","cents":1990,"currency":"EUR"}',
        b'{"order":"7","price":{"amount":"19.90","currency":"EUR"}}',
    )[revision - 1]


def of(revision: int | str, text: bytes | None = None, name: str = NAME) -> Message:
    """Return an order as it arrives; the first revision says nothing of itself."""
    said = {} if revision == 1 else {"postroom-revision": str(revision)}
    return Message(type=name, payload=text or payload(int(revision)), headers=said)


def with_upcasters(cls: Any) -> Any:
    """Make the class the third revision, with what leads to it."""
    cls = message(NAME, aliases=(OLD_NAME,), key="order", revision=3)(cls)

    @upcast(cls, from_revision=1)
    def add_currency(data: dict[str, Any]) -> dict[str, Any]:
        return {**data, "order": str(data["order"]), "currency": "EUR"}

    @upcast(cls, from_revision=2)
    def join_price(data: dict[str, Any]) -> dict[str, Any]:
        amount = Decimal(data.pop("cents")) / 100
        return {**data, "price": {"amount": amount, "currency": data.pop("currency")}}

    return cls


@dataclass
class Price:
    """Part of an order."""

    amount: Decimal
    currency: str


@with_upcasters
@dataclass
class Order:
    """The order as a dataclass."""

    order: str
    price: Price


@with_upcasters
class StructOrder(msgspec.Struct):
    """The order as a struct."""

    order: str
    price: Price


@with_upcasters
@attrs.define
class AttrsOrder:
    """The order as a class of attrs."""

    order: str
    price: Price


@with_upcasters
class PydanticOrder(pydantic.BaseModel):
    """The order as a model."""

    order: str
    price: Price


@pytest.mark.parametrize("cls", [Order, StructOrder, AttrsOrder, PydanticOrder])
@pytest.mark.parametrize("name", [NAME, OLD_NAME])
@pytest.mark.parametrize("revision", [1, 2, 3])
def test_every_revision_is_read_as_the_present_one(cls: Any, name: str, revision: int) -> None:
    event = decode(of(revision, name=name), cls)

    assert event == cls(order="7", price=Price(Decimal("19.90"), "EUR"))


def test_a_message_says_which_revision_it_is() -> None:
    event = Order("7", Price(Decimal("19.90"), "EUR"))

    written = encode(event, headers={"tenant": "blue"})

    check(written)
    assert dict(written.headers) == {"tenant": "blue", "postroom-revision": "3"}
    assert decode(written, Order) == event
    assert decode(encode(event, type=OLD_NAME), Order) == event


def test_the_revisions_of_a_name_are_its_own() -> None:
    """What goes by a name that is not the class's has the class's shape, and no revision."""
    event = Order("7", Price(Decimal("19.90"), "EUR"))

    written = encode(event, type="legacy.order")

    assert not written.headers
    assert decode(written, Order) == event


def test_the_first_revision_costs_no_header() -> None:
    @message("test.first")
    @dataclass
    class First:
        x: int

    assert not encode(First(1)).headers


def test_a_later_revision_waits_for_a_newer_worker_even_if_it_fits() -> None:
    with pytest.raises(UnknownType, match=r"revision 4 of .*: Order has revision 3"):
        decode(of(4, payload(3)), Order)


def test_what_does_not_declare_the_type_reads_every_revision() -> None:
    @dataclass
    class Undeclared:
        order: str

    later = of(4, payload(3))

    assert decode(later, bytes) == payload(3)
    assert decode(later, dict)["order"] == decode(later, Undeclared).order == "7"
    assert decode(of(4, payload(3), "legacy.order"), Order) == decode(of(3), Order)


def test_a_revision_is_not_copied_with_the_headers_of_another_message() -> None:
    @message("test.follow-up")
    @dataclass
    class FollowUp:
        x: int

    assert decode(encode(FollowUp(1), headers=of(3).headers), FollowUp) == FollowUp(1)


def test_a_missing_step_waits_for_a_worker_that_has_it() -> None:
    @message("test.gap", revision=3)
    @dataclass
    class Gap:
        x: int

    @upcast(Gap, from_revision=1)
    def add(data: dict[str, Any]) -> dict[str, Any]:
        return data

    with pytest.raises(UnknownType, match=r"from revision 2; write one: @upcast\("):
        decode(Message(type="test.gap", payload=b'{"x":1}'), Gap)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (b"{}", r"as Order: .*add_currency raised KeyError: 'order'"),
        (b'{"order":7,"cents":1990', "as Order: Input data was truncated"),
        (b'{"order":7,"cents":"much"}', "join_price raised InvalidOperation"),
        (b'{"order":7,"cents":{}}', "join_price raised TypeError"),
    ],
)
def test_old_data_that_no_upcaster_takes_is_undecodable(text: bytes, reason: str) -> None:
    with pytest.raises(Undecodable, match=reason):
        decode(of(1, text), Order)


def test_an_upcaster_that_returns_nothing_is_told_so() -> None:
    @message("test.forgets", revision=2)
    @dataclass
    class Forgets:
        x: int

    @upcast(Forgets, from_revision=1)
    def change(data: dict[str, Any]) -> None:
        data["x"] = 1

    with pytest.raises(Undecodable, match="change returned nothing"):
        decode(Message(type="test.forgets", payload=b"{}"), Forgets)


@pytest.mark.parametrize("said", ["0", "-1", "two", "", "²", "9" * 5000])
def test_a_revision_that_is_none(said: str) -> None:
    odd = Message(type=NAME, payload=payload(3), headers={"postroom-revision": said})

    with pytest.raises(Undecodable, match="revisions are 1, 2, 3"):
        decode(odd, Order)
    with pytest.raises(InvalidMessage, match="revisions are 1, 2, 3"):
        check(odd)


def test_upcasters_that_could_never_run_are_refused() -> None:
    for revision in (0, 3, 4):
        with pytest.raises(SettingsError, match="has revision 3"):
            upcast(Order, from_revision=revision)
    with pytest.raises(SettingsError, match="has an upcaster from revision 1"):
        upcast(Order, from_revision=1)
    with pytest.raises(SettingsError, match="no stable name"):
        upcast(Price, from_revision=1)
    with pytest.raises(SettingsError, match="revisions are"):
        message("test.zero", revision=0)


def test_a_subclass_has_upcasters_of_its_own() -> None:
    @message("test.sub", revision=2)
    class Sub(Order):
        """The same fields, another message."""

    with pytest.raises(UnknownType):
        decode(Message(type="test.sub", payload=payload(1)), Sub)
    stamp = message_type(Sub)
    assert stamp is not None
    assert stamp.revision == 2
