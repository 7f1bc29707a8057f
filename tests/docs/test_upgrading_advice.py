"""The lines of the page Upgrading that restore a result of 0.6.0, where no other test has them."""

import json
import math
import warnings
from dataclasses import dataclass

import pytest
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from postroom import IgnoreStale, Message, Postroom, message
from postroom.codecs import decode
from postroom.errors import Undecodable
from postroom.sessions.uncommitted import UsedSessions
from postroom.testing.harness import Harness
from tests.support.draining import drain


@dataclass
class Price:
    amount: float

    def __post_init__(self):
        if not math.isfinite(self.amount):
            raise ValueError("not finite")


@message("stock-counted", key="sku", version="version")
@dataclass
class StockCounted:
    sku: str
    version: int = 0


class Model(DeclarativeBase):
    pass


class Plan(Model):
    __tablename__ = "plan"
    id: Mapped[int] = mapped_column(primary_key=True)
    price: Mapped[int]


@pytest.fixture
def engine(tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    yield engine
    engine.dispose()


@pytest.mark.parametrize("amount", [b"NaN", b'"Infinity"'])
def test_a_check_in_the_class_refuses_a_float_that_is_not_finite(amount):
    price = Message(type="price", payload=b'{"amount": %b}' % amount)

    with pytest.raises(Undecodable, match="not finite"):
        decode(price, Price)


def version_or_default(delivery):
    return json.loads(delivery.message.payload).get("version", 0)


@pytest.mark.parametrize(("options", "runs"), [({}, 2), ({"version_from": version_or_default}, 1)])
async def test_version_from_makes_a_default_an_ordinary_version(engine, options, runs):
    app, handled = Postroom.from_engine(engine, broker="memory:"), []
    stock = app.consumer("stock", versions=IgnoreStale(), **options)

    @stock.on(StockCounted)
    def update(counted):
        handled.append(counted)

    async with app:
        await app.store.migrate()
        with app.begin() as session:
            for _ in range(2):
                app.put(session, {"sku": "a"}, type="stock-counted", key="a")
        await drain(app)

    assert len(handled) == runs


def test_a_session_without_expiry_keeps_its_values(engine):
    Model.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add(Plan(id=1, price=5))

    with Session(engine, expire_on_commit=False) as session:
        with UsedSessions():
            plan = session.get(Plan, 1)
        with engine.begin() as connection:
            connection.exec_driver_sql("update plan set price = 9")

        assert plan.price == 5


def test_a_filter_hides_the_warning_of_a_late_put(engine, caplog):
    app = Postroom.from_engine(engine, broker="memory:")

    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "the put at", RuntimeWarning)
        with Harness(app), Session(engine) as session:
            session.commit()
            app.put(session, StockCounted("a"))

    assert "came after the commit" in caplog.text
