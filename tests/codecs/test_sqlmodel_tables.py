"""SQLModel classes with `table=True` are validated like other models."""

import dataclasses
import sys
from datetime import date
from decimal import Decimal

import pydantic
import pytest
import sqlmodel
from sqlalchemy import NullPool
from sqlalchemy.orm import registry
from sqlmodel import Field, Relationship, Session, SQLModel, create_engine

from postroom.codecs import decode
from postroom.codecs.roundtrip import payload_of
from postroom.errors import Undecodable
from postroom.message import Message


@pytest.fixture(autouse=True)
def _imported(monkeypatch):
    monkeypatch.setitem(sys.modules, "sqlmodel", sqlmodel)


class Base(SQLModel, registry=registry()):
    pass


class Item(Base, table=True):
    id: int = Field(primary_key=True, foreign_key="invoice.id")


class Invoice(Base, table=True):
    id: int = Field(default=None, primary_key=True)
    cents: int = Field(gt=0)
    due: date | None = Field(default=None, alias="dueOn")
    rate: Decimal = Decimal(1)
    label: str = ""
    items: list[Item] = Relationship()

    @pydantic.model_validator(mode="after")
    def set_label(self):
        self.label = f"{self.cents} cents"
        return self


class InModel(pydantic.BaseModel):
    invoice: Invoice
    earlier: "list[InModel | InSqlModel]" = []


class InSqlModel(SQLModel):
    invoice: Invoice | None


@pydantic.dataclasses.dataclass
class InPydanticDataclass:
    invoice: Invoice


@dataclasses.dataclass
class InDataclass:
    invoice: Invoice


def read(payload, cls=Invoice):
    return decode(Message(id="1", type="invoice", payload=payload), cls)


@pytest.mark.parametrize("payload", [b'{"cents": "many"}', b'{"cents": 0}', b"{}"])
def test_an_invalid_field_is_named(payload):
    with pytest.raises(Undecodable, match=r"\$\.cents"):
        read(payload)


@pytest.mark.parametrize("cls", [InModel, InSqlModel, InPydanticDataclass, InDataclass])
def test_a_nested_table_is_validated(cls):
    event = read(b'{"invoice": {"cents": "7"}}', cls)

    assert (type(event), type(event.invoice), event.invoice.cents) == (cls, Invoice, 7)
    with pytest.raises(Undecodable, match=r"\.cents"):
        read(b'{"invoice": {"cents": "many"}}', cls)


def test_a_root_model_of_tables_is_validated():
    assert read(b'[{"cents": "7"}]', pydantic.RootModel[list[Invoice]]).root[0].cents == 7


def test_a_row_has_typed_values_and_can_be_put_and_saved():
    invoice = read(b'{"cents": 7, "dueOn": "2030-01-02", "rate": 1.10}')

    assert (invoice.due, str(invoice.rate), invoice.label) == (date(2030, 1, 2), "1.10", "7 cents")
    assert read(payload_of(invoice, Invoice)).model_dump() == invoice.model_dump()
    with create_engine("sqlite://", poolclass=NullPool).connect() as connection:
        Base.metadata.create_all(connection)
        with Session(connection) as session:
            session.add(invoice)
            session.flush()
            assert invoice.id == 1
