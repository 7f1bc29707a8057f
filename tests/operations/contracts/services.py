"""A producer and a consumer as source text, which a test changes and runs."""

from itertools import count
from textwrap import dedent

from tests.cli.shop import Shop

HEADER = """
from dataclasses import dataclass, field
from datetime import date, datetime
from decimal import Decimal
from enum import StrEnum
from typing import Literal
from uuid import UUID, uuid4
import msgspec
from pydantic import BaseModel, Field
from postroom import *
from postroom import ids
from postroom.errors import Undecodable, UnknownType

@dataclass
class Line:
    sku: str
    quantity: int = 1

@message("order", key="customer")
@dataclass
class Order:
    customer: str
    number: int
    state: Literal["open", "paid"]
    lines: list[Line]
    start: date
    end: date
    coupon: str | None = None
    #FIELD

#CODE
"""
PRODUCER = HEADER + 'app = Postroom.from_url("sqlite:///shop.db", broker="memory:", sends=[Order])'
CONSUMER = HEADER + dedent("""
    app = Postroom.from_url("postgresql+psycopg://db.invalid/billing", broker="amqp://mq.invalid")
    billing = app.consumer("billing")
    billing.on(Order)(lambda _: 1 / 0)
    """)
_numbers = count()


class Services:
    def __init__(self, folder):
        self.shop = Shop(folder)
        self.document = folder / "shop.json"
        self.modules = []

    def run(self, source, changes, *arguments):
        for old, new in changes.items():
            assert old in source
            source = source.replace(old, new)
        self.modules.append(name := f"service_{next(_numbers)}")
        (self.shop.path / f"{name}.py").write_text(source)
        return self.shop.cli("--app", f"{name}:app", *arguments)

    def publish(self, changes=None):
        ended = self.run(PRODUCER, changes or {}, "asyncapi")
        assert ended.code == 0, ended.err
        self.document.write_text(ended.out)

    def rehearse(self, changes=None, *options):
        return self.run(CONSUMER, changes or {}, "rehearse", "--against", "shop.json", *options)
