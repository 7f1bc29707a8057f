"""`rehearse --against` tells a breaking change from a harmless one, without a server."""

import json
import sys

import pytest


def route(options):
    return {"sends=": f"routes=[Route({options})], sends="}


def consumer(options):
    return {'consumer("billing"': f'consumer("billing", {options}'}


AS_MODEL = {"@dataclass\nclass Order:": "class Order(BaseModel):"}
REVISION_2 = {'key="customer"': 'key="customer", revision=2', "number: int": "serial: int"}
UPCASTER = {"#CODE": "upcast(Order, from_revision=1)(lambda old: old | {'serial': old['number']})"}
END_AFTER_START = "def __post_init__(self): assert self.end >= self.start, 'ends too early'"
CODEC = {
    'key="customer"': "codec=Codec(encode=lambda *_: 1 / 0, decode=lambda _: 1 / 0, blocking=True)"
}

NO_COUPON_IF_LOST = "def __post_init__(self): assert self.state != 'lost' or self.coupon is None"
FILLS_COUPON = "def __post_init__(self): self.coupon = self.coupon or str(uuid4())"
ONE_CONTACT = (
    "phone: str | None = None\n"
    "    def __post_init__(self): assert (self.coupon is None) != (self.phone is None)"
)
AS_ATTRS = {
    "@dataclass\nclass Order": "@attrs.define\nclass Order",
    "import msgspec": "import attrs",
}
CURRENCIES = (
    "currency: str = attrs.field(default='EUR', validator=attrs.validators.in_(['EUR', 'CHF']))"
)

FAILING = {
    "member with a condition": (
        {'"paid"': '"paid", "lost"', "#FIELD": NO_COUPON_IF_LOST},
        {},
        'state = "lost"',
    ),
    "validator of attrs": (
        AS_ATTRS | {"#FIELD": CURRENCIES},
        {"#FIELD": "currency: Literal['EUR'] = 'EUR'"},
        'currency = "CHF"',
    ),
    "removed field": ({"    number: int\n": ""}, {}, "missing required field `number`; example: {"),
    "new member": ({'"paid"': '"paid", "lost"'}, {}, 'example: state = "lost"'),
    "null": ({"sku: str": "sku: str | None"}, {}, "example: lines[].sku = null"),
    "fraction": ({"number: int": "number: Decimal"}, {}, "at `$.number`"),
    "constraint": ({}, AS_MODEL | {"end: date": "end: date = Field(gt=date(2000, 1, 1))"}, "end ="),
    "two fields": ({}, {"#FIELD": END_AFTER_START}, "ends too early"),
    "later revision": (REVISION_2, {}, "no class reads revision 2"),
    "no upcaster": ({}, REVISION_2, "there is no upcaster from revision 1"),
    "topic": (
        route('topic="orders"'),
        {},
        "sent to the topic orders, but billing reads the topics",
    ),
    "own exchange": ({}, consumer('source=Source(exchanges=["shop"])'), "of the exchange shop"),
    "other exchange": (
        route('exchange="shop"'),
        {},
        "sent to the topic order of the exchange shop",
    ),
    "wrong exchange": (
        route('exchange="shop"'),
        consumer('source=Source(exchanges=["sales"])'),
        "not_received",
    ),
    "wrong queue": (route('queue="a"'), consumer('source=Source(queue="b")'), "reads the queue b"),
    "wrong stream": (route('stream="a"'), consumer('source=Source(stream="b")'), "not_received"),
    "unknown type": (
        route('topic="order"') | {"[Order]": '[Order, "refund"]'},
        {},
        "no_handler",
    ),
    "renamed type": ({'"order"': '"purchase"'}, {}, "nothing was decoded"),
    "all ignored": (
        route('topic="order"') | {'message("order"': 'message("purchase"'},
        consumer('errors={UnknownType: "ignore"}'),
        "nothing was decoded",
    ),
    "other format": (
        {'key="customer"': 'codec=Codec(content_type="application/avro", encode=lambda *_: b"")'},
        {},
        "sent as application/avro",
    ),
    "only a codec": (CODEC, CODEC, "its codec may need a server"),
}
DECIMAL = {"#FIELD": "total: Decimal = Decimal(0)"}
SILENT = {
    "decimal as float": (DECIMAL, AS_MODEL | {"#FIELD": "total: float = 0.0"}, "lost_digits"),
    "price as float": (
        AS_MODEL | {"#FIELD": "total: Decimal = Field(max_digits=8, decimal_places=2)"},
        {"#FIELD": "total: float = 0.0"},
        "lost_digits",
    ),
    "cents as float": (
        AS_MODEL
        | {"#FIELD": "totals: list[Annotated[Decimal, Field(decimal_places=2)]] = []"}
        | {"import Literal": "import Annotated, Literal"},
        AS_MODEL | {"#FIELD": "sums: list[float] = Field([], alias='totals')"},
        "lost_digits",
    ),
    "renamed beside unread fields": (
        {"coupon": "voucher", "#FIELD": "channel: str = 'web'"},
        {},
        "renamed_field",
    ),
    "unchecked type": (
        {"[Order]": '[Order, "refund"]'},
        {"billing.on(Order)": 'billing.on(Order, "refund")'},
        "not_checked",
    ),
    "upcaster omits a field": (
        {},
        REVISION_2 | {"#CODE": UPCASTER["#CODE"].replace("{'serial'", "{'coupon': None, 'serial'")},
        "lost_field",
    ),
    "key": ({'key="customer"': 'key="number"'}, {}, "changed_key"),
    "no key": ({', key="customer"': ""}, {}, "changed_key"),
    "version": ({}, {'key="customer"': 'key="customer", version="number"'}, "changed_key"),
    "body rule": ({}, consumer('key_from=ids.body("client")'), "changed_key"),
    "renamed": ({"coupon": "voucher"}, {}, "renamed_field"),
    "nested rename": ({"quantity": "count"}, {}, "renamed_field"),
    "generated default": (
        {"#FIELD": "event_id: UUID = field(default_factory=uuid4)"},
        {"#FIELD": "id: UUID = field(default_factory=uuid4)"},
        "renamed_field",
    ),
    "no sender": ({}, {"billing.on(Order)": 'billing.on(Order, "refund")'}, "no_sender"),
    "dropped": ({'"paid"': '"lost"'}, consumer('errors={Undecodable: "ignore"}'), "dropped"),
}
HARMLESS = {
    "route with a list": (route('types=["ord*"]'), {}),
    "one of two fields": ({"#FIELD": ONE_CONTACT}, {"#FIELD": ONE_CONTACT}),
    "filled in": ({"#FIELD": FILLS_COUPON}, {"coupon: str | None = None": "coupon: str"}),
    "decimal beside a float": (
        {"#FIELD": "total: Decimal = Decimal(0); weight: float = 0.0"},
        {"#FIELD": "total: Decimal = Decimal(0); weight: float = 0.0"},
    ),
    "nothing": ({}, {}),
    "new field": ({"#FIELD": "gift: bool = False"}, {}),
    "new default": ({}, {"#FIELD": "gift: bool = False"}),
    "both add": ({"#FIELD": "gift: bool = False"}, {"#FIELD": "tags: tuple[str, ...] = ()"}),
    "few fields": ({}, {"    coupon: str | None = None\n": "", "state: Lit": "#"}),
    "wider": ({}, {"number: int": "number: Decimal", 'Literal["open", "paid"]': "str"}),
    "other library": (AS_MODEL, {}),
    "same rule": ({"#FIELD": END_AFTER_START}, {"#FIELD": END_AFTER_START}),
    "upcaster": ({}, REVISION_2 | UPCASTER),
    "alias": ({'"order"': '"purchase"'}, {'key="customer"': 'aliases=("purchase",)'}),
    "field alias": (
        {"customer": "client", "coupon": "voucher"},
        AS_MODEL
        | {"customer: str": 'customer: str = Field(alias="client")'}
        | {"None = None": 'None = Field(None, alias="voucher")'},
    ),
    "exchange": (route('exchange="shop"'), consumer('source=Source(exchanges={"shop": ["#"]})')),
    "queue": (route('queue="orders"'), consumer('source=Source(queue="orders")')),
    "stream": (route('stream="orders"'), consumer('source=Source(stream="orders")')),
    "bound queue": (route('exchange="shop"'), consumer('source=Source(queue="orders")')),
    "second topic": ({"[Order]": '[Order, (Order, "eu")]'}, {}),
    "other type": ({"[Order]": '[Order, "refund"]'}, {}),
    "ignored type": (
        route('topic="order"') | {"[Order]": '[Order, "refund"]'},
        consumer('errors={UnknownType: "ignore"}'),
    ),
}


@pytest.mark.parametrize("name", FAILING)
def test_a_breaking_change_fails(services, name):
    producer, consumer, text = FAILING[name]
    services.publish(producer)

    ended = services.rehearse(consumer)

    assert ended.code == 1
    assert text in ended.out + ended.err


@pytest.mark.parametrize("name", SILENT)
def test_what_production_would_not_report_fails_by_default(services, name):
    producer, consumer, code = SILENT[name]
    services.publish(producer)

    ended = services.rehearse(consumer, "--json")

    assert ended.code == 1
    assert ended.json["failures"] == 1
    assert [warning["code"] for warning in ended.json["warnings"]] == [code]


def test_a_type_with_a_problem_is_not_listed_as_ok(services):
    services.publish({"coupon": "voucher"})

    ended = services.rehearse()

    assert "the field coupon is never sent, and voucher is not read" in ended.err
    assert ended.out == "the check fails for 1 error above\n"


def test_a_new_field_with_a_default_passes_and_is_named(services):
    services.publish()

    ended = services.rehearse({"#FIELD": "gift: bool = False"})

    assert ended.code == 0
    assert ended.err == "note: order at billing: the field gift is never sent\n"


def test_handlers_without_a_class_alone_do_not_pass(services):
    services.publish()

    ended = services.rehearse({"on(Order)": 'on("order")'})

    assert ended.code == 1
    assert "nothing was decoded" in ended.err


def test_ignore_accepts_a_float_for_a_decimal(services):
    services.publish(DECIMAL)

    assert services.rehearse(SILENT["decimal as float"][1], "--ignore", "order:total").code == 0


SHARED_ENUM = """
from dataclasses import dataclass
from enum import StrEnum
from pydantic import BaseModel
from postroom import Postroom, ids, message

Kind = StrEnum("Kind", {{f"K{{number}}": f"loan.step-{{number}}" for number in range(49)}})
classes = []
for kind in list(Kind)[:4]:
    @message({name}, topic="loans")
    {definition}
    classes.append(Event)

app = Postroom.from_url("sqlite:///loans.db", broker="memory:", sends=classes)
ledger = app.consumer("ledger", type_from={rule})
for cls in classes:
    ledger.on(cls)(lambda _: None)
"""
WITH_DEFAULT = "@dataclass\n    class Event: cents: int; type: Kind = kind"
NESTED = (
    "class Event(BaseModel): cents: int; meta: dataclasses.make_dataclass('M', [('type', Kind)])"
)


@pytest.mark.parametrize(
    ("definition", "name", "rule"),
    [
        (WITH_DEFAULT, "kind.value", 'ids.body("type")'),
        (WITH_DEFAULT, "kind.value.upper().replace('-', '_')", "None"),
        ("class Event(BaseModel): cents: int; type: Kind", "kind.value", 'ids.body("type")'),
        (NESTED, "kind.value", 'ids.body("meta.type")'),
    ],
)
def test_a_field_that_names_the_type_has_only_that_member(services, definition, name, rule):
    source = "import dataclasses" + SHARED_ENUM.format(definition=definition, name=name, rule=rule)
    services.document.write_text(services.run(source, {}, "asyncapi").out)

    ended = services.run(source, {}, "rehearse", "--against", "shop.json")

    assert ended.code == 0, ended.out + ended.err
    assert ended.out.count(" ok ") == 4
    assert services.document.read_text().count('{"payload"') <= 4 * 5


@pytest.mark.parametrize("name", HARMLESS)
def test_a_harmless_change_passes(services, name):
    producer, consumer = HARMLESS[name]
    services.publish(producer)

    ended = services.rehearse(consumer, "--strict")

    assert ended.code == 0, ended.out + ended.err
    assert " ok " in ended.out


def test_ignore_accepts_another_systems_type(services):
    services.publish()

    assert services.rehearse(SILENT["no sender"][1], "--ignore", "refund").code == 0


def test_ignore_accepts_a_field_that_only_looks_renamed(services):
    services.publish({"#FIELD": "channel: str = 'web'"})
    unrelated = {"#FIELD": "language: str = 'en'"}

    assert "with --ignore order:language" in services.rehearse(unrelated).err
    assert services.rehearse(unrelated, "--ignore", "order:language").code == 0


def test_a_validators_unknown_values_are_noted(services):
    services.publish({"#FIELD": "def __post_init__(self): assert self.customer in {'EUR', 'X'}"})

    ended = services.rehearse({}, "--strict")

    assert ended.code == 0
    assert "a validator of the producer restricts customer" in ended.err


def test_a_value_that_the_class_fills_in_stays_out_of_the_document(services):
    services.publish({"#FIELD": FILLS_COUPON})
    first = services.document.read_text()

    services.publish({"#FIELD": FILLS_COUPON})

    assert services.document.read_text() == first


def test_a_tenants_topic_reaches_only_a_consumer_for_tenants(services):
    settings = 'Settings(outboxes={"acme": "sqlite:///acme.db"}, routes=(Route(per_outbox=True),), '
    services.publish(
        {
            'Postroom.from_url("sqlite:///shop.db", broker="memory:", ': f"Outboxes({settings}",
            "])": "]))",
        }
    )

    assert "{outbox}.order" in services.document.read_text()
    assert "not_received" in services.rehearse().out
    assert services.rehearse({"on(Order)": 'on(Order, topic="acme.order")'}, "--strict").code == 0


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_that_windows_saved_is_read(services, encoding):
    services.publish()
    services.document.write_text(services.document.read_text(), encoding, newline="\r\n")

    assert services.rehearse().code == 0


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ('"asyncapi"', "asyncapi", "not JSON"),
        ('"asyncapi"', '"openapi"', "not an AsyncAPI document"),
        ('"x-postroom-format": 1', '"x-postroom-format": 2', "upgrade Postroom"),
        ("#/components/messages/", "http://127.0.0.1:9/", "is outside the document"),
        ("#/components/messages/", "#/channels/order/messages/", "refers to itself"),
        ("#/components/messages/", "#/nowhere/", "does not exist"),
        ('"x-revision": 1', '"x-revision": []', "at `$.x-revision`"),
        ('"x-topic"', '"x-queue": "", "x-topic"', "is empty"),
        ('"operations"', '"other"', "does not exist"),
    ],
)
def test_a_malformed_document_is_a_clear_error(services, old, new, error):
    services.publish()
    services.document.write_text(services.document.read_text().replace(old, new))

    ended = services.rehearse()

    assert ended.code == 2
    assert "shop.json: " in ended.err
    assert error in ended.err


def test_a_documents_text_is_only_printed(services):
    services.publish()
    document = json.loads(services.document.read_text())
    document["components"]["messages"]["order"] |= {"x-unchecked": "\x1b[2J", "x-key": "this:s"}
    services.document.write_text(json.dumps(document))

    ended = services.rehearse()

    assert "was not fully checked" in ended.err
    assert "\x1b" not in ended.err
    assert "this" not in sys.modules
