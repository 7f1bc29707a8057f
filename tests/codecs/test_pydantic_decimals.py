"""A Decimal that arrives as a JSON number keeps its digits in a pydantic class."""

from decimal import Decimal
from typing import Annotated, Any

import pydantic
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, BeforeValidator, Field

from postroom import Message
from postroom.codecs import decode
from postroom.errors import Undecodable

LONG = "12345678901234567.891"


def read(text, cls):
    return decode(Message(type="t", payload=text.replace("#", LONG).encode()), cls)


class Line(BaseModel):
    price: Decimal
    parts: list["Line"] = []


@pydantic.dataclasses.dataclass
class Fee:
    price: Decimal


@pytest.mark.parametrize("cls", [Line, Fee])
@pytest.mark.parametrize("number", [LONG, "19.90", "-0.10", "1.50E+30", "7"])
def test_digits_are_kept(number, cls):
    assert str(read(f' {{"price": {number} }}', cls).price) == number


def test_digits_are_kept_in_nested_and_renamed_fields():
    class Order(BaseModel, populate_by_name=True, defer_build=True):
        net_total: Decimal | None = Field(None, alias="netTotal")
        tax: Decimal = Field(alias="Tax", gt=0, strict=True)
        tip: Decimal = Field(validation_alias=AliasChoices("a", "b"))
        line: Line
        fees: dict[str, tuple[Fee, ...]]

        @pydantic.model_validator(mode="after")
        def checked(self):
            return self

    order = read(
        """{"netTotal": #, "tax": #, "b": #, "fees": {"a": [{"price": #}]},
            "line": {"price": 1, "parts": [{"price": #}]}}""",
        Order,
    )

    nested = {order.line.parts[0].price, order.fees["a"][0].price}
    assert {order.net_total, order.tax, order.tip, *nested} == {Decimal(LONG)}


def test_other_fields_are_read_as_pydantic_reads_them():
    class Mixed(BaseModel, extra="allow"):
        price: Decimal = Field(alias="Price")
        ratio: float = Field(strict=True)
        anything: Any
        text: str
        either: Decimal | str
        doubled: Annotated[Decimal, BeforeValidator(lambda value: value * 2)]
        shared: Decimal
        same: Any = Field(alias="shared")
        deep: Decimal = Field(validation_alias=AliasPath("anything", 0))

    text = """{"Price": 1.5, "price": 1.5, "ratio": 1.5, "anything": [1.50], "text": "1.50",
        "either": 1.5, "doubled": 1.5, "shared": 1.5}"""

    assert repr(read(text, Mixed)) == repr(Mixed.model_validate_json(text))


def test_a_number_is_not_rounded_to_meet_a_constraint():
    class Price(BaseModel):
        price: Decimal = Field(decimal_places=2)

    with pytest.raises(Undecodable, match="decimal places"):
        read('{"price": 19.899999999999999}', Price)


def test_json_that_only_pydantic_accepts_is_still_read():
    assert read('{"price": 1.5, "ratio": NaN}', Line).price == Decimal("1.5")


@pytest.mark.parametrize("text", ['{"price": 1.5, "parts": 2.5}', '{"price": 1.5', "[1.5]"])
def test_a_fault_is_reported(text):
    with pytest.raises(Undecodable, match=r"at `\$"):
        read(text, Line)
