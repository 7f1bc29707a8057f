"""The parameters that real tasks have: each arrives, or is refused where it is declared."""

import json
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import StrEnum
from functools import wraps
from http import HTTPStatus
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, Literal
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pytest
import sqlmodel
from dateutil import tz
from django.utils.datastructures import MultiValueDict
from django.utils.functional import lazystr
from pydantic import (
    BaseModel,
    Field,
    HttpUrl,
    NaiveDatetime,
    PositiveInt,
    SecretStr,
    StringConstraints,
    create_model,
)
from pydantic_core import core_schema
from sqlalchemy.orm import Session, make_transient_to_detached, registry
from werkzeug.datastructures import MultiDict

from postroom import Context, Message, Postroom
from postroom.errors import InvalidMessage, SettingsError, Undecodable
from postroom.store.tasks import TICK
from postroom.testing.harness import Harness

ID = UUID(int=7)
NAIVE = datetime(2030, 1, 2, 3, 4)  # noqa: DTZ001
LISBON = datetime(2030, 3, 25, 9, tzinfo=ZoneInfo("Europe/Lisbon"))


class Size(StrEnum):
    SMALL = "small"


@dataclass(frozen=True, slots=True)
class Slot:
    start: datetime
    daily: time


class Visit(BaseModel, frozen=True):
    at: set[datetime]


class Stop(msgspec.Struct, frozen=True):
    at: datetime


class Cat(BaseModel):
    name: str


class Dog(BaseModel):
    name: str


class Card(BaseModel):
    kind: Literal["card"] = "card"


class Transfer(BaseModel):
    kind: Literal["transfer"] = "transfer"


@dataclass
class Pickup:
    store: int


@dataclass
class Courier:
    tracking: HttpUrl


class User:
    """Stands for an ORM class."""


@dataclass
class Assignment:
    user: User


@dataclass
class Report:
    author: User | None = None


class Lowercase:
    """Like EmailStr, whose values are plain strings that its validator may change."""

    @classmethod
    def __get_pydantic_core_schema__(cls, _source, handler):
        return core_schema.no_info_after_validator_function(str.lower, handler(str))


@pytest.fixture(scope="module")
def database(tmp_path_factory):
    return f"sqlite:///{tmp_path_factory.mktemp('arguments')}/shop.db"


@pytest.fixture
def app(database):
    return Postroom.from_url(database, broker="memory:")


def run(app, task, /, *args, **kwargs):
    with Harness(app) as outbox:
        with app.begin() as session:
            (message,) = task.defer(session, *args, **kwargs)
        assert outbox.drain() == 1
    return message


def declare(app, annotation, received, **options):
    def take(value):
        received.append(value)

    take.__annotations__["value"] = annotation
    return app.task(**options)(take)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Path, Path("/srv/scans/1.pdf")),
        (list[Path] | None, [Path("a")]),
        (HttpUrl, HttpUrl("https://shop.example/a?b=1")),
        (IPv4Address, IPv4Address("192.0.2.1")),
        (NaiveDatetime, NAIVE),
        (Cat | Dog, Dog(name="Rex")),
        (Cat | Dog | None, None),
        (list[Card | Transfer], [Transfer(), Card()]),
        (Annotated[Card | Transfer, Field(discriminator="kind")], Transfer()),
        (Pickup | Courier, Courier(HttpUrl("https://shop.example/"))),
        (str | UUID, ID),
        (str | UUID, str(ID)),
        (str | Path, Path("a")),
        (list[int] | set[int], {1, 2}),
        (datetime, NAIVE),
        (Any, ID),
        (Any, {"at": NAIVE, 3: (Decimal("1.10"), b"\xff"), "days": {date(2030, 1, 1)}, "n": [1]}),
        (dict[str, Any], {"ids": [ID, 1]}),
        (list, [("a", 1)]),
        (Any, Size.SMALL),
        (dict, {"sizes": [Size.SMALL, "small"], Size.SMALL: {HTTPStatus.OK}}),
        (Any, {"utc": LISBON.astimezone(UTC), "local": (LISBON,), LISBON: 1}),
        (list[Slot], [Slot(LISBON, LISBON.timetz())]),
        (Visit | Cat, Visit(at={LISBON})),
        (Stop, Stop(LISBON)),
    ],
)
def test_a_value_arrives_with_its_type(app, annotation, value):
    received = []

    run(app, declare(app, annotation, received), value)

    assert repr(received) == repr([value])


def test_pydantic_validates_its_own_types_at_defer(app):
    received = []
    task = declare(app, Lowercase, received)

    run(app, task, "ada@EXAMPLE.com")
    with pytest.raises(InvalidMessage, match=r"take\['value'\]: Input should be a valid string"):
        run(app, task, 7)

    assert received == ["ada@example.com"]


def test_values_are_stored_as_plain_json_beside_their_types(app):
    @app.task
    def take(pet: Cat | Dog, user, note): ...

    message = run(app, take, Dog(name="Rex"), ID, {"a": [1]})

    assert json.loads(message.payload) == {
        "pet": {"name": "Rex"},
        "user": str(ID),
        "note": {"a": [1]},
        "$types": {"pet": "Dog", "user": "UUID"},
    }


@pytest.mark.parametrize(
    ("before", "after", "value"),
    [(Cat, Cat | Dog, Cat(name="Tom")), (Cat | Dog, Dog, Dog(name="Rex")), (Any, UUID, ID)],
)
def test_a_waiting_call_survives_a_wider_or_narrower_annotation(database, before, after, value):
    old, new, received = Postroom.from_url(database), Postroom.from_url(database), []
    message = run(old, declare(old, before, []), value)
    declare(new, after, received)

    handler, stored = new.consumers[0].handlers.of(message)
    handler(stored, None)

    assert received == [value]


@pytest.mark.parametrize("shape", ["Nothing", ["tuple", []], ["dict", [1]], 5])
def test_a_damaged_call_is_undecodable(app, shape):
    message = run(app, declare(app, Any, []), (1,))
    payload = json.dumps({"value": [1], "$types": {"value": shape}}).encode()

    handler, stored = app.consumers[0].handlers.of(replace(message, payload=payload))

    with pytest.raises(Undecodable, match="parameter value"):
        handler(stored, None)


@pytest.mark.parametrize("inner", ["typing.Optional[{}]", "typing.Union[{}, NoneType]"])
def test_a_union_member_keeps_the_name_that_an_older_python_stored(app, inner):
    received = []
    message = run(app, declare(app, list[Cat | None] | list[Dog | None], received), [])
    shape = f"list[{inner.format(f'{__name__}.Dog')}]"
    payload = json.dumps({"value": [{"name": "Rex"}], "$types": {"value": shape}}).encode()

    handler, stored = app.consumers[0].handlers.of(replace(message, payload=payload))
    handler(stored, None)

    assert received[-1] == [Dog(name="Rex")]


def test_variadic_and_positional_only_parameters(app):
    received = []

    @app.task
    def notify(context, first: int, /, second=2, *ids: UUID, urgent=False, **extra: dict):
        received.append((context.attempt, first, second, ids, urgent, extra))

    run(app, notify, 1)
    run(app, notify, 1, 3, ID, ID, urgent=True, delay=NAIVE, first="other")

    assert received == [
        (1, 1, 2, (), False, {}),
        (1, 1, 3, (ID, ID), True, {"delay": NAIVE, "first": "other"}),
    ]


def test_a_decorator_gets_the_arguments_as_they_were_deferred(app):
    seen = []

    def recording(function):
        @wraps(function)
        def wrapper(*args, **kwargs):
            seen.append((args, kwargs))
            return function(*args, **kwargs)

        return wrapper

    @app.task
    @recording
    def bill(order: int, currency="EUR", *, note=None, **extra): ...

    run(app, bill, 1)
    run(app, bill, 1, currency="CHF", note="a", other=2)
    run(app, bill, order=1)

    assert seen == [
        ((1,), {}),
        ((1,), {"currency": "CHF", "note": "a", "other": 2}),
        ((), {"order": 1}),
    ]


@pytest.mark.parametrize("annotation", [str, Any])
def test_a_lazy_text_of_django_arrives_as_text(app, annotation):
    received = []

    run(app, declare(app, annotation, received), lazystr("Yes"))

    assert repr(received) == "['Yes']"


@pytest.mark.parametrize("form", [MultiValueDict({"to": ["ada"]}), [MultiDict({"to": "ada"})]])
def test_form_data_is_refused_because_it_would_arrive_with_lists(app, form):
    with pytest.raises(InvalidMessage, match=r"take\['value'\]: .* pass a plain dict"):
        run(app, declare(app, Any, []), form)


def test_none_is_accepted_where_it_is_the_default(app):
    received = []

    @app.task
    def greet(name: str = None):  # noqa: RUF013
        received.append(name)

    run(app, greet, None)

    assert received == [None]


def test_a_context_that_is_annotated_as_data_is_an_argument(app):
    received = []

    @app.task
    def first(context: dict, to: str):
        received.append((context, to))

    @app.task
    def last(to: str, context: "dict[str, Any] | None"):
        received.append((context, to))

    run(app, first, {"a": 1}, "ada")
    run(app, last, "ada", context={"a": 1})

    assert received == [({"a": 1}, "ada")] * 2


@pytest.mark.parametrize(
    ("annotation", "text"),
    [
        (User, "JSON cannot represent User; pass an id"),
        (list[User], "JSON cannot represent User"),
        (int | User, "JSON cannot represent User"),
        (Callable[[], None], "JSON cannot represent"),
        (SecretStr, "SecretStr would be stored as asterisks.*sensitive=True"),
        (Assignment, "JSON cannot represent User"),
    ],
)
def test_a_type_that_cannot_work_is_refused_where_it_is_declared(app, annotation, text):
    with pytest.raises(SettingsError, match=f"task take, parameter value: {text}"):
        declare(app, annotation, [])


def test_an_optional_parameter_that_cannot_be_passed_is_a_warning(app, caplog):
    received = []

    @app.task
    def audit(actor: User | None = None):
        received.append(actor)

    run(app, audit)

    assert received == [None]
    assert "task audit, parameter actor: a call cannot pass every value" in caplog.text


def test_a_class_may_be_defined_after_its_task_but_not_only_for_type_checkers(
    tmp_path, monkeypatch
):
    source = """
from __future__ import annotations
import dataclasses, typing, postroom
if typing.TYPE_CHECKING:
    from decimal import Decimal
app = postroom.Postroom.from_url("sqlite:///shop.db", broker="memory:")
@app.task
def ship(parcel: {}): ...
@dataclasses.dataclass
class Parcel:
    weight: int
"""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "defined_later.py").write_text(source.format("Parcel"))
    (tmp_path / "only_checked.py").write_text(source.format("Decimal"))

    module = __import__("defined_later")
    message = run(module.app, module.ship, module.Parcel(3))
    del sys.modules["defined_later"]

    assert message.payload == b'{"parcel":{"weight":3}}'
    module = __import__("only_checked")
    del sys.modules["only_checked"]
    with pytest.raises(SettingsError, match="task ship, parameter parcel: name 'Decimal'"):
        run(module.app, module.ship, 1)


@pytest.mark.parametrize("annotation", [Session | None, Session, Context[Session] | None])
def test_a_session_parameter_keeps_its_default(app, annotation):
    received = []

    @app.task
    def audit(number: int, db: annotation = None):
        received.append((number, db))

    run(app, audit, 1)
    with pytest.raises(InvalidMessage):
        run(app, audit, 2, Session())

    assert received == [(1, None)]


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Session | None, None),
        (Annotated[User | None, "actor"], None),
        (Report, Report()),
        (list[Report], [Report()]),
    ],
)
def test_a_type_is_accepted_if_what_cannot_be_stored_is_optional(app, annotation, value):
    received = []

    run(app, declare(app, annotation, received), value)

    assert received == [value]


@pytest.mark.parametrize("annotation", ["sys.OnlyInStubs", "Session[int]", "the context"])
def test_the_annotation_of_the_context_need_not_be_valid_at_run_time(app, annotation):
    attempts = []

    @app.task
    def audit(context: annotation):
        attempts.append(context.attempt)

    run(app, audit)

    assert attempts == [1]


def test_a_tick_needs_no_annotation_at_run_time(app):
    years = []

    @app.periodic("@yearly")
    def close_year(at: "OnlyChecked"):  # noqa: F821
        years.append(at.year)

    handlers = close_year.consumer.handlers
    (rules,) = handlers.tasks.values()
    tick = Message(type=rules.message_type, payload=b"{}", headers={TICK: "2030-01-01T00:00:00Z"})
    rules.check()
    handler, stored = handlers.of(tick)
    handler(stored, None)

    assert years == [2030]


@pytest.mark.parametrize(("annotation", "value"), [(list[int], (1,)), (Cat | Dog, "hunter2")])
def test_a_wrong_value_is_refused_by_name(app, annotation, value):
    task = declare(app, annotation, [], sensitive=True)

    with pytest.raises(InvalidMessage, match=r"take.*\bvalue\b") as refusal:
        run(app, task, value)

    assert "hunter2" not in str(refusal.value)


class Patch(BaseModel):
    name: str | None = None
    email: str | None = None
    id: UUID = Field(default_factory=uuid4)
    others: dict[str, list["Patch"]] = {}


@pytest.mark.parametrize(("annotation", "count"), [(Patch, 1), (Patch, 100), (Cat | Patch, 1)])
def test_a_model_keeps_its_unset_fields(app, annotation, count):
    received = []
    patch = Patch(name="Ada", others={"secret": [Patch(email=None)] * count})

    message = run(app, declare(app, annotation, received), patch)

    assert received == [patch]
    assert received[0].model_dump(exclude_unset=True) == patch.model_dump(exclude_unset=True)
    assert "secret" not in str(message.headers)
    assert len(message.payload) < 1.1 * len(patch.model_dump_json()) + 50
    if (annotation, count) == (Patch, 1):  # release 0.4 can run it
        assert json.loads(message.payload).keys() == {"value"}


@pytest.mark.parametrize("annotation", [PositiveInt, Annotated[int, Field(gt=0)] | None])
def test_pydantics_constraints_on_plain_types_are_checked_at_defer(app, annotation):
    task = declare(app, annotation, [])

    assert run(app, task, 1).payload == b'{"value":1}'
    with pytest.raises(InvalidMessage, match="greater than 0"):
        run(app, task, -1)


def test_drain_reports_an_expired_call(app):
    task = declare(app, int, []).using(expires_in=0.000001)

    with pytest.raises(AssertionError, match="expired"):
        run(app, task, 1)


class Loose(BaseModel):
    price: Decimal = 0
    note: str = None


class ForOutput(BaseModel):
    order_id: int = Field(serialization_alias="orderId")


OtherCat = create_model("Cat", __module__="v2", name=(str, ...), age=(int, ...))


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (Loose, Loose(), Loose()),
        (list[ForOutput], [ForOutput(order_id=1)], [ForOutput(order_id=1)]),
        (Cat | OtherCat, OtherCat(name="Tom", age=3), OtherCat(name="Tom", age=3)),
        (Sequence[int] | None, (1, 2), [1, 2]),
        (Annotated[str, StringConstraints(to_lower=True)], "AB", "ab"),
    ],
)
def test_a_value_arrives_as_its_annotation_describes_it(app, annotation, value, expected):
    received = []

    run(app, declare(app, annotation, received), value)

    assert received == [expected]


class Table(sqlmodel.SQLModel, registry=registry()):
    pass


class Line(Table, table=True):
    id: int | None = sqlmodel.Field(default=None, primary_key=True)
    cart_id: int | None = sqlmodel.Field(default=None, foreign_key="cart.id")


class Cart(Table, table=True):
    id: int | None = sqlmodel.Field(default=None, primary_key=True)
    lines: list[Line] = sqlmodel.Relationship()


def test_a_row_that_would_lose_its_relationships_is_refused(app):
    received = []
    task = declare(app, list[Cart], received)
    stored = Cart(id=2)
    make_transient_to_detached(stored)

    run(app, task, [Cart(id=1)])
    for cart in (Cart(id=1, lines=[Line(id=1)]), stored):
        with pytest.raises(InvalidMessage, match="Cart would arrive without lines; pass its id"):
            run(app, task, [cart])

    assert [cart.id for (cart,) in received] == [1]


def test_a_week_later_is_the_same_time_of_day(app):
    received = []

    run(app, declare(app, datetime, received), LISBON)

    assert (received[0] + timedelta(weeks=1)).isoformat() == "2030-04-01T09:00:00+01:00"


def test_what_a_worker_could_not_restore_is_refused(app):
    task = declare(app, Any, [])

    with pytest.raises(InvalidMessage, match="time zone has no name"):
        run(app, task, LISBON.replace(tzinfo=tz.gettz("Europe/Lisbon")))
    with pytest.raises(InvalidMessage, match="annotate the parameter"):
        run(app, task, StrEnum("Local", "a").a)


def test_a_refusal_names_the_field_that_would_change(app):
    class Note(BaseModel):
        extra: dict[str, Any]

    with pytest.raises(InvalidMessage, match=r"'value'\].extra\['id'\] \(from UUID to str\)"):
        run(app, declare(app, Note, []), Note(extra={"id": ID}))


def test_a_generated_default_is_never_left_to_the_worker(app):
    class Dated(Loose):
        day: date = Field(default_factory=date.today)

    with pytest.raises(InvalidMessage):
        run(app, declare(app, Dated, []), Dated())
