"""`rehearse --against` gives a verdict from the schemas in other tools' documents."""

import json
import socket
import subprocess
import sys

import pytest

from tests.operations.contracts.services import CONSUMER

SCHEMAS = """
components:
  messages:
    OrderPlaced:
      payload: {$ref: '#/components/schemas/Order'}
  schemas:
    Line:
      type: object
      required: [sku]
      properties:
        sku: {type: string, pattern: '^[A-Z]{3}$'}
        quantity: {type: integer, format: int32}
    Order:
      type: object
      required: [customer, number, state, lines, start, end]
      properties:
        customer: {type: string}
        number: {type: integer}
        state: {type: string, enum: [open, paid]}
        lines: {type: array, items: {$ref: '#/components/schemas/Line'}}
        start: &day {type: string, format: date, example: 2024-02-29}
        end: *day
        coupon: {type: [string, 'null']}
        #FIELD
    #SCHEMA
"""
VERSION_2 = """
asyncapi: 2.6.0
channels:
  order:
    subscribe:
      message: {$ref: '#/components/messages/OrderPlaced'}
"""
VERSION_3 = """
asyncapi: 3.0.0
channels:
  placed:
    address: order
    messages:
      placed: {$ref: '#/components/messages/OrderPlaced'}
operations:
  place:
    action: send
    channel: {$ref: '#/channels/placed'}
"""
PAYLOAD = "payload: {$ref: '#/components/schemas/Order'}"


def rehearse(services, document=None, consumer=None, *options, head=VERSION_3):
    text = head + SCHEMAS
    for old, new in (document or {}).items():
        assert old in text
        text = text.replace(old, new)
    (services.shop.path / "shop.yaml").write_text(text)
    return services.run(CONSUMER, consumer or {}, "rehearse", "--against", "shop.yaml", *options)


def field(schema, **others):
    named = "\n    ".join(f"{name}: {other}" for name, other in others.items())
    return {"#FIELD": f"extra: {schema}", "required: [cu": "required: [extra, cu", "#SCHEMA": named}


def reference(name):
    return {"$ref": f"#/components/schemas/{name}"}


def reads(annotation):
    return {"    coupon:": f"    extra: {annotation}\n    coupon:"}


def on_message(text):
    return {PAYLOAD: f"{text}\n      {PAYLOAD}"}


def on_channel(text):
    return {"address: order": f"address: other\n    {text}"}


def options(text):
    return {'consumer("billing"': f'consumer("billing", {text}'}


@pytest.mark.parametrize("head", [VERSION_2, VERSION_3], ids=["2", "3"])
def test_a_fitting_consumer_passes_and_a_wrong_field_fails(services, head):
    fitting = rehearse(services, head=head)
    wrong = rehearse(services, {}, {"number: int": "number: date"}, head=head)

    assert (fitting.code, fitting.err) == (0, "")
    assert "OrderPlaced  billing   ok" in fitting.out
    assert wrong.code == 1
    assert "at `$.number`" in wrong.out


CARD = "{allOf: [$ref: '#/components/schemas/Payment', properties: {digits: {type: integer}}]}"
PAYMENT = "{required: [cents], properties: {cents: {type: integer}}, oneOf: [$ref: '#/components/schemas/Card']}"  # noqa: E501
TREE = "{type: array, items: {$ref: '#/components/schemas/Tree'}}"
TYPES = {
    "nullable": (field("{type: string, nullable: true}"), "str | None", "str"),
    "type list": (field("{type: [integer, 'null']}"), "int | None", "int"),
    "yaml 1.2": (field("{enum: [on, no]}"), "Literal['on', 'no']", "Literal['on']"),
    "last of many members": (
        field(f"{{enum: {list(range(60))}}}"),
        "int",
        f"Literal{list(range(59))}",
    ),
    "one of": (field("{oneOf: [type: integer, type: boolean]}"), "int | bool", "int"),
    "all of": (
        field("{allOf: [enum: [a, b, c], enum: [b, c, d]]}"),
        "Literal['b', 'c']",
        "Literal['b']",
    ),
    "not": (field("{enum: [a, b, c], not: {const: a}}"), "Literal['b', 'c']", "Literal['b']"),
    "uuid": (field("{type: string, format: uuid}"), "UUID", "int"),
    "time": (field("{type: string, format: date-time}"), "datetime", "UUID"),
    "old bounds": (
        field("{type: number, minimum: 0, exclusiveMinimum: true}"),
        "Annotated[float, msgspec.Meta(gt=0)]",
        "int",
    ),
    "int32": (
        field("{type: integer, format: int32}"),
        "Annotated[int, msgspec.Meta(lt=2**31)]",
        "Annotated[int, msgspec.Meta(ge=0)]",
    ),
    "pydantic decimal": (field("{anyOf: [type: number, type: string]}"), "Decimal", "float"),
    "map": (
        field("{type: object, additionalProperties: {type: number}}"),
        "dict[str, float]",
        "dict[str, int]",
    ),
    "empty object": (field("{type: object, additionalProperties: false}"), "dict", "list"),
    "recursion": (
        field(reference("Tree"), Tree=TREE),
        "list[list]",
        "list[int]",
    ),
    "subtype": (
        field(reference("Payment"), Payment=PAYMENT, Card=CARD),
        "TypedDict('P', {'cents': int, 'digits': NotRequired[int]})",
        "TypedDict('P', {'cents': int, 'digits': int})",
    ),
}


@pytest.mark.parametrize("name", TYPES)
def test_the_examples_follow_the_schema(services, name):
    document, fitting, wrong = TYPES[name]
    imports = {"import Literal": "import Annotated, Literal, NotRequired, TypedDict"}

    passed = rehearse(services, document, imports | reads(fitting))
    failed = rehearse(services, document, imports | reads(wrong))

    assert passed.code == 0, passed.out + passed.err
    assert failed.code == 1
    assert "extra" in failed.out + failed.err


TYPE_HEADER = "headers: {properties: {__TypeId__: {enum: [order]}}}"
ON_OTHER = {"on(Order)": 'on(Order, topic="other")'}
BY_NAME = {'message("order"': 'message("OrderPlaced"'} | options('source=Source(topics=["order"])')
OTHER_MESSAGE = "\n      back: {payload: {type: boolean}}\noperations:"
PASSING = {
    "kafka binding": (on_channel("bindings: {kafka: {topic: order}}"), {}),
    "queue": (
        on_channel("bindings: {amqp: {is: queue, queue: {name: order}}}"),
        options('source=Source(queue="order")'),
    ),
    "routing key": (
        on_channel("bindings: {amqp: {exchange: {name: shop}}}")
        | {"action: send": "action: send\n    bindings: {amqp: {cc: [order]}}"},
        options('source=Source(exchanges=["shop"])'),
    ),
    "stream without a binding": ({}, options('source=Source(stream="order")')),
    "only handler of the topic": (on_channel(""), ON_OTHER),
    "parameter": (
        {"address: order": "address: 'eu/{shop}/order'"},
        {"on(Order)": 'on(Order, topic="eu/7/order")'},
    ),
    "pattern": (
        {"address: order": "address: 'eu.{shop}'"},
        {"on(Order)": 'on("eu.*", into=Order)'},
    ),
    "type in a header": (
        on_channel("") | on_message(f"traits: [{TYPE_HEADER}]"),
        options('source=Source(topics=["other"]), type_from=ids.header("__TypeId__")'),
    ),
    "type in the body": (
        on_channel("") | field("{enum: [refund, order]}"),
        options(
            'source=Source(topics=["other"]), type_from=ids.body("extra"), '
            'errors={UnknownType: "ignore"}'
        ),
    ),
    "cloudevent": (
        on_channel("") | on_message("headers: {properties: {ce_type: {const: order}}}"),
        options('source=Source(topics=["other"])'),
    ),
    "schema with its format": (
        {
            "payload: {$ref": "payload: {schemaFormat: application/schema+json, schema: {$ref",
            "schemas/Order'}": "schemas/Order'}}",
        },
        {},
    ),
    "only received": ({"action: send": "action: receive"}, {}),
    "other direction": (
        {
            "\noperations:": OTHER_MESSAGE,
            "send": "send\n    messages: [$ref: '#/channels/placed/messages/placed']",
            "  place:": "  hear: {action: receive, channel: {$ref: '#/channels/placed'}}\n  place:",
        },
        {},
    ),
    "unread channel with a url": (
        {"channels:": "channels:\n  other: {messages: {a: {$ref: 'https://example.invalid/a'}}}"},
        {},
    ),
}
FAILING = {
    "optional field": ({"[customer, number,": "[customer,"}, {}, "missing required field `number`"),
    "renamed field": ({"coupon:": "voucher:"}, {}, "coupon is never sent, and voucher is not read"),
    "other topic": (on_channel(""), {}, "the documents have the topics: other"),
    "second message": ({"\noperations:": OTHER_MESSAGE}, {}, "got `bool`"),
    "queue that is not read": (
        on_channel("bindings: {amqp: {is: queue, queue: {name: order}}}"),
        {},
        "sent to the queue order, but billing reads the topics order",
    ),
    "pattern that only subscribes": (
        {"address: order": "address: 'eu.{shop}'"},
        {"on(Order)": 'on(Order, topic="eu.*")'},
        "only subscribes",
    ),
    "only the name fits": ({}, BY_NAME, "--ignore OrderPlaced:@type"),
    "avro": (on_message("schemaFormat: application/vnd.apache.avro"), {}, "only JSON Schema is"),
    "xml": (on_message("contentType: text/xml"), {}, "sent as text/xml"),
    "no payload": ({PAYLOAD: "title: x"}, {}, "does not describe the payload"),
    "any object": ({PAYLOAD: "payload: {type: object}"}, {}, "does not describe the payload"),
    "missing schema": (field("{$ref: '#/nowhere'}"), {}, "shop.yaml#/nowhere does not exist"),
    "missing file": (field("{$ref: 'line.yaml'}"), {}, "is not an existing JSON or YAML file"),
    "circular message": ({PAYLOAD: "$ref: '#/components/messages/OrderPlaced'"}, {}, "to itself"),
    "no value": (field("{type: string, pattern: '^(?=.*q)(?=.*7)'}"), {}, "value fits extra"),
    "wrong keyword": (field("{type: object, properties: 5}"), {}, "its schema is malformed"),
    "wrong type": (field("{type: text}"), {}, "its schema is invalid"),
    "long list": (field("{type: array, minItems: 1000000000}"), {}, "too large"),
    "references that multiply": (
        field(
            reference("S0"),
            **{
                f"S{n}": str({"properties": {name: reference(f"S{n + 1}") for name in "ab"}})
                for n in range(40)
            },
            S40="{type: string}",
        ),
        {},
        "too large",
    ),
}


@pytest.mark.parametrize("name", PASSING)
def test_a_message_reaches_its_handler(services, name):
    ended = rehearse(services, *PASSING[name])

    assert ended.code == 0, ended.out + ended.err
    assert " ok " in ended.out


@pytest.mark.parametrize("name", FAILING)
def test_what_is_wrong_or_cannot_be_checked_is_named_and_fails(services, name):
    document, consumer, text = FAILING[name]

    ended = rehearse(services, document, consumer)

    assert ended.code == 1
    assert text in ended.out + ended.err


def test_ignore_accepts_a_name_as_the_type(services):
    assert rehearse(services, {}, BY_NAME, "--ignore", "OrderPlaced:@type").code == 0


def test_ignore_leaves_out_one_message_of_a_channel(services):
    assert rehearse(services, {"\noperations:": OTHER_MESSAGE}, {}, "--ignore", "back").code == 0


def test_each_message_of_a_version_2_operation_is_checked(services):
    one_of = {
        "message: {": "message:\n        oneOf:\n        - payload: {type: boolean}\n        - {"
    }

    ended = rehearse(services, one_of, {}, "--json", head=VERSION_2)

    results = {row["type"]: row["result"] for row in ended.json["types"]}
    assert results == {"order": "undecodable", "OrderPlaced": "ok"}


def test_references_lead_to_other_files(services, tmp_path):
    (tmp_path / "shared types").mkdir()
    (tmp_path / "shared types/a.yaml").write_text("a/b: {$ref: b.json}")
    (tmp_path / "shared types/b.json").write_text('{"enum": ["S", "M"]}')
    document = field("{$ref: 'shared%20types/a.yaml#/a~1b'}")

    assert rehearse(services, document, reads("Literal['S', 'M']")).code == 0
    assert 'extra = "M"' in rehearse(services, document, reads("Literal['S']")).out


def test_a_url_is_not_fetched(services):
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)  # noqa: FBT003
        url = f"http://127.0.0.1:{server.getsockname()[1]}/line.json"

        ended = rehearse(services, field(f"{{$ref: '{url}'}}"))

        with pytest.raises(BlockingIOError):
            server.accept()
    assert ended.code == 1
    assert f"{url} is not fetched" in ended.err


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_yaml_that_windows_saved_is_read(services, tmp_path, encoding):
    (tmp_path / "shop").write_text(VERSION_3 + SCHEMAS, encoding, newline="\r\n")

    assert services.run(CONSUMER, {}, "rehearse", "--against", "shop").code == 0


def aliases(template):
    return "a0: &a0 {x: 1}\n" + "".join(
        f"a{n}: &a{n} {template.format(', '.join([f'*a{n - 1}'] * 9))}\n" for n in range(1, 12)
    )


REFUSED = {
    "large.yaml": (lambda: "#" * 3_000_000, "larger than 2 MiB"),
    "large.json": (lambda: " " * 34_000_000, "larger than 32 MiB"),
    "deep.yaml": (lambda: "[" * 100_000, "nested more than 100 levels"),
    "deep.json": (lambda: "[" * 200 + "]" * 200, "nested more than 100 levels"),
    "deeper.json": (lambda: "[" * 1_000_000, "nested more than 100 levels"),
    "aliases.yaml": (lambda: aliases("[{}]"), "more than 1,000,000 values"),
    "merges.yaml": (lambda: aliases("{{<<: [{}]}}"), "more than 1,000,000 values"),
    "text.yaml": (lambda: f"a: &a {'x' * 50_000}\nb: [{'*a,' * 1000}]", "more than 1,000,000"),
    "loop.yaml": (lambda: "a: &a [*a]", "nested more than 100 levels"),
    "code.yaml": (lambda: "a: !!python/name:os.getcwd ''", "is not YAML"),
    "broken.yaml": (lambda: "a: 1\nb: [", "in line 2"),
    "empty.yaml": (lambda: "", "not an AsyncAPI document"),
    "old.yaml": (lambda: "asyncapi: 1.2.0", "not an AsyncAPI document of version 2 or 3"),
    "wrong.yaml": (lambda: "asyncapi: 3.0.0\nchannels: [a]", "has a wrong value"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_a_bad_file_is_refused(services, tmp_path, name):
    text, error = REFUSED[name]
    (tmp_path / name).write_text(text())

    ended = services.run(CONSUMER, {}, "rehearse", "--against", name)

    assert ended.code == 2
    assert f"{name}: " in ended.err
    assert error in ended.err


@pytest.mark.slow
def test_only_other_tools_documents_need_the_extra(services, tmp_path):
    services.publish()
    (tmp_path / "other.json").write_text(json.dumps({"asyncapi": "3.0.0"}))
    (tmp_path / "billing.py").write_text(CONSUMER)
    program = (
        "import sys; sys.modules |= dict.fromkeys(['ruamel', 'referencing', 'jsonschema_rs']); "
        "from postroom.__main__ import run; run()"
    )

    def against(name):
        command = [sys.executable, "-c", program, "--app", "billing", "rehearse", "--against", name]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    assert against("shop.json").returncode == 0
    assert "pip install 'postroom[asyncapi]'" in against("other.json").stderr
