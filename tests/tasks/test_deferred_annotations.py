"""Annotations without quotes, `type` aliases and type parameters work like the older forms."""

from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Annotated
from uuid import UUID

import msgspec
import pydantic
import pytest

from postroom import Context, Postroom, message
from postroom.errors import InvalidMessage
from postroom.tasks.annotations import asks_for_transaction
from postroom.testing.harness import Harness

type UserId = UUID
type Due = date | None
type Many[T] = list[T]
type Fields = dict[str, object]
type Cents = Annotated[int, msgspec.Meta(ge=0)]
type Address = Model
type WithConnection = Context[object]
type Positive = pydantic.PositiveInt
type Pairs[V, K] = dict[K, V]
type Same[T] = T
type Tree = list[Tree] | date

DAY = date(2027, 1, 2)


class Model(pydantic.BaseModel):
    street: str
    since: Due = None


@message("order-changed")
@dataclass
class Changed[T]:
    value: T
    line: Line
    due: Due
    address: Address


@dataclass
class Line:
    price: Decimal


@pytest.fixture
def app(tmp_path):
    return Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker="memory:")


def run(app, put):
    with Harness(app) as harness:
        with app.begin() as session:
            put(session)
        harness.drain()


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (UserId, UUID(int=7)),
        (UserId | None, UUID(int=7)),
        (Due, DAY),
        (Due, None),
        (Many[Decimal], [Decimal("1.10")]),
        (Many[Address], [Model(street="a", since=DAY)]),
        (dict[str, UserId], {"a": UUID(int=7)}),
        (Address, Model(street="a")),
        (Cents, 5),
        (Pairs[Decimal, int], {1: Decimal("1.10")}),
        (Same[date], DAY),
        (Fields, {"at": datetime(2027, 1, 2, tzinfo=UTC)}),
        (Tree, [[DAY], DAY]),
    ],
    ids=str,
)
def test_an_argument_arrives_as_its_alias_says(app, annotation, value):
    received = []

    @app.task
    def work(argument: annotation):
        received.append(argument)

    run(app, lambda session: work.defer(session, value))

    assert repr(received) == repr([value])


@pytest.mark.parametrize(
    ("annotation", "value"), [(UserId, "nobody"), (Cents, -1), (list[Positive], [0])], ids=str
)
def test_an_argument_that_does_not_fit_its_alias_is_refused(app, annotation, value):
    @app.task
    def work(argument: annotation): ...

    with pytest.raises(InvalidMessage, match="argument"):
        run(app, lambda session: work.defer(session, value))


def test_a_parameter_named_context_is_data_if_its_alias_is(app):
    received = []

    @app.task
    def render(context: Fields):
        received.append(context)

    run(app, lambda session: render.defer(session, {"name": "Ada"}))

    assert received == [{"name": "Ada"}]


def test_a_context_with_an_alias_asks_for_a_transaction():
    def hook(context: WithConnection, error): ...

    assert asks_for_transaction(hook)


def test_a_class_may_be_defined_after_its_task(app):
    received = []

    @app.task
    def work(later: Later, others: list[Later] | None):
        received.extend([later, others])

    @dataclass
    class Later:
        day: date

    run(app, lambda session: work.defer(session, Later(DAY), [Later(DAY)]))

    assert received == [Later(DAY), [Later(DAY)]]


def test_a_generic_task(app):
    received = []

    @app.task
    def work[T](value: T, days: list[date]):
        received.extend([value, days])

    run(app, lambda session: work.defer(session, "a", [DAY]))

    assert received == ["a", [DAY]]


def test_an_event_with_a_type_parameter_and_aliases(app):
    received = []
    event = Changed[UUID](UUID(int=7), Line(Decimal("1.10")), DAY, Model(street="a", since=DAY))
    app.consumer("billing").on(Changed[UUID])(received.append)

    run(app, lambda session: app.put(session, event))

    assert received == [event]
