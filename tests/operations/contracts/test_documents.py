"""`postroom asyncapi` describes the real bytes of a class, and only what the code declares."""

import json
import os
import re
import subprocess
import sys
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import jsonschema_rs
import msgspec
import pydantic
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from postroom import Codec, Message, Postroom, Route, Source, message
from postroom.codecs import decode, encode
from postroom.errors import InvalidMessage, SettingsError
from postroom.message import message_type
from postroom.operations.contracts.document import Document
from postroom.settings import Settings
from postroom.testing.harness import Harness
from tests.operations.contracts import classes
from tests.operations.contracts.classes import CLASSES, Plain
from tests.operations.contracts.random_events import events
from tests.support.manual import ROOT
from tests.support.servers import missing


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def application(*sends, **options):
    return Postroom.from_url(
        "sqlite:///shop.db", settings=Settings(), broker="memory:", sends=sends, **options
    )


def text_of(app):
    return Document(app.settings, app.consumers).text("Shop", "1")


def sent_message(cls):
    document = Document(Settings(sends=[cls]), [])
    components = json.loads(document.text("Shop", "1"))["components"]
    [described] = components["messages"].values()
    return described, components["schemas"], document.warnings


def payloads_of(cls):
    return [example["payload"] for example in sent_message(cls)[0]["examples"]]


def with_every_source():
    routes = [
        Route(name="exchange", types=("plain",), exchange="orders.{type}"),
        Route(name="queue", types=("times",), queue="https://sqs.invalid/1/times?a#b"),
        Route(name="stream", types=("maps",), stream="shop:maps"),
    ]
    app = application(*CLASSES, (Plain, "eu/orders {x}"), "no class", routes=routes)
    sources = {
        "own": Source(),
        "queue": Source(queue="orders"),
        "bound": Source(exchanges={"orders": ["order.#", "*.paid"], "audit": []}),
        "stream": Source(stream="ORDERS", topics=["orders.>"]),
    }
    for name, source in sources.items():
        consumer = app.consumer(name, source=source)
        for kind in (*(CLASSES if name == "own" else [Plain]), "loan.#"):
            consumer.on(kind)(lambda _event: None)
    return app


@pytest.mark.parametrize("cls", CLASSES, ids=lambda cls: cls.__name__)
def test_each_example_is_what_the_class_sends(cls):
    described, _, warnings = sent_message(cls)

    assert warnings == []
    assert len(described["examples"]) > 1
    for example in described["examples"] if cls is not classes.OwnJson else ():
        received = Message(
            type=described["name"],
            payload=json.dumps(example["payload"]).encode(),
            headers={"postroom-revision": str(described["x-revision"])},
        )
        sent = encode(decode(received, cls), type=cls)
        assert decode(sent, cls) == decode(received, cls)
        assert sent.key == example.get("headers", {}).get("postroom-key")


def test_examples_have_the_edge_values():
    plain, tagged = payloads_of(Plain), payloads_of(classes.Tagged)
    constrained = payloads_of(classes.Constraints)

    assert {None, ""} <= {payload["note"] for payload in plain}
    assert min(payload["weight"] for payload in plain) < 0
    assert {payload["payment"]["type"] for payload in tagged} == {"card", "transfer"}
    assert {payload["code"][:3] for payload in constrained} == {"ORD", "INV"}
    assert {len(payload["addresses"]) for payload in constrained} == {2, 3}
    assert any("reason" not in payload for payload in payloads_of(classes.Typed))


def test_a_computed_field_is_described_only_if_it_is_sent():
    assert list(sent_message(classes.Computed)[1]["computed.Computed"]["properties"]) == ["net"]
    assert "gross" in sent_message(classes.OwnJson)[1]["own-json.OwnJson"]["properties"]


def test_channels_have_the_names_of_routes_and_sources():
    document = json.loads(text_of(with_every_source()))

    def channel(operation):
        key = document["operations"][operation]["channel"]["$ref"].rpartition("/")[2]
        return document["channels"][key]

    assert channel("send.tree")["address"] == "tree"
    assert channel("send.maps")["address"] == "shop:maps"
    assert channel("send.plain")["bindings"]["amqp"]["exchange"] == {"name": "orders.plain"}
    assert channel("receive.queue.plain")["address"] == "orders"
    assert channel("receive.bound.plain")["x-topic"] == "order.#"
    assert document["components"]["messages"]["tagged"]["x-key"] == "orderId"
    assert document["components"]["messages"]["pydantic-dataclass"]["x-revision"] == 2


def fits(schema, components, value):
    """Validate as another tool does, with the patterns of JavaScript."""
    whole = {"allOf": [schema], "components": components}
    return jsonschema_rs.Draft7Validator(whole, validate_formats=True).is_valid(value)


def test_a_message_fits_one_object_of_each_channel():
    @message("copy", topic="plain")
    @dataclass
    class Copy(Plain): ...

    @message("plain")
    @dataclass
    class Fewer:
        customer: str

    app = application(Plain, Copy)
    app.consumer("same").on(Plain, Copy)(lambda _event: None)
    app.consumer("fewer").on(Fewer)(lambda _event: None)
    app.consumer("raw").on("plain")(lambda _event: None)
    document = json.loads(text_of(app))
    components = document["components"]
    headers, payload = {"postroom-type": "plain"}, json.loads(encode(ORDER).payload)

    fitting = [
        [
            key
            for key in channel["messages"]
            if fits(components["messages"][key].get("headers", {}), components, headers)
            and fits(components["messages"][key].get("payload", {}), components, payload)
        ]
        for channel in document["channels"].values()
    ]

    assert fitting == [["plain"], ["fewer.plain"], ["raw.plain"]]
    sent, received = (document["operations"][key] for key in ("send.plain", "receive.same.plain"))
    assert received["messages"] == sent["messages"]


NAIVE = datetime(2020, 1, 2)  # noqa: DTZ001


def with_pattern(pattern, value):
    @message("model-pattern")
    class Model(pydantic.BaseModel):
        text: str = pydantic.Field(pattern=pattern)
        by_text: dict[Annotated[str, pydantic.Field(pattern=pattern)], int]

    return Model(text=value, by_text={value: 1})


@pytest.mark.parametrize(
    "event",
    [
        classes.Flags(classes.Access.READ | classes.Access.SHARE),
        classes.Flags(classes.Access(0)),
        classes.ModelFlags(access=classes.Access.READ | classes.Access.WRITE),
        classes.LocalTime(NAIVE),
        classes.LocalTime(NAIVE.replace(tzinfo=UTC)),
        classes.ModelLocalTime(at=NAIVE),
        classes.PythonPattern("De-12"),
        with_pattern(r"^\w+$", "Zoë"),
        with_pattern(re.compile(r"^[a-z]+$", re.IGNORECASE), "Ada"),
        with_pattern(re.compile(r"^(?P<first>.)(?P=first)\Z"), "aa"),
    ],
    ids=repr,
)
def test_the_schema_accepts_what_put_sends(event):
    described, schemas, _ = sent_message(type(event))

    assert fits(described["payload"], {"schemas": schemas}, json.loads(encode(event).payload))


def test_only_a_portable_pattern_is_in_the_schema():
    portable = sent_message(classes.Constraints)[1]["constraints.Constraints"]
    python = sent_message(classes.PythonPattern)[1]["python-pattern.PythonPattern"]

    assert portable["properties"]["code"]["pattern"] == r"^(ORD|INV)-[0-9a-f]{6}$"
    assert list(python["properties"]["code"]) == ["type", "x-pattern"]


@pytest.mark.parametrize("cls", [classes.Flags, classes.ModelFlags])
def test_examples_have_each_flag_and_a_combination(cls):
    assert {payload["access"] for payload in payloads_of(cls)} >= {0, 1, 2, 8, 11}


@pytest.mark.parametrize("cls", [classes.LocalTime, classes.ModelLocalTime])
def test_examples_under_a_codec_have_times_with_and_without_a_zone(cls):
    times = [datetime.fromisoformat(payload["at"]) for payload in payloads_of(cls)]

    assert {time.tzinfo is None for time in times} == {True, False}


def test_tasks_and_local_routes_are_left_out():
    routes = [Route(name="local", types=("times",), consumers=("billing",))]
    app = application(Plain, classes.Times, routes=routes)
    app.consumer("billing").on(classes.Times)(lambda _event: None)

    @app.task
    def send_mail(address: str): ...

    assert list(json.loads(text_of(app))["operations"]) == ["send.plain"]


def test_the_output_has_no_secret_and_does_not_depend_on_the_run(tmp_path):
    (tmp_path / "shop.py").write_text(
        "from postroom import Postroom\n"
        "from tests.operations.contracts.classes import CLASSES\n"
        "print('starting')\n"
        "url = 'postgresql+psycopg://shop:hunter2@db.invalid/shop'\n"
        "app = Postroom.from_url(url, broker='amqp://a:hunter2@mq.invalid', sends=CLASSES[::-1])\n"
    )
    command = [sys.executable, "-m", "postroom", "--app", "shop", "asyncapi", "--title", "Shop"]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTHONHASHSEED": "7"}

    done = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=True
    )

    assert done.stdout == text_of(application(*CLASSES))
    assert "hunter2" not in done.stdout
    assert ".invalid" not in done.stdout


def test_a_codec_is_never_called():
    @message("stored", codec=Codec(encode=lambda *_: pytest.fail("called"), blocking=True))
    @dataclass
    class Stored:
        text: str

    described, _, warnings = sent_message(Stored)

    assert "payload" not in described
    assert warnings == ["stored: its codec decides the bytes, so it has no schema or example"]


def test_a_strict_validator_is_reported_until_its_field_has_an_example():
    def account(iban_type):
        @message("account")
        @dataclass
        class Account:
            iban: iban_type

            def __post_init__(self):
                if not self.iban.startswith("DE89"):
                    raise ValueError("not an IBAN")

        return Account

    [warning] = sent_message(account(str))[2]
    repaired = account(Annotated[str, msgspec.Meta(examples=["DE89370400440532013000"])])

    assert "refused all generated values for Account; give the fields `examples`" in warning
    assert sent_message(repaired)[2] == []
    assert payloads_of(repaired) == [{"iban": "DE89370400440532013000"}]


@pytest.mark.parametrize(
    ("sends", "error"),
    [
        ([], "declares no message"),
        ([classes.Line], "has no type name"),
        (["tests.nowhere:Order"], "cannot import 'tests.nowhere:Order'"),
        ([(Plain, 1)], "pairs of a class and a topic"),
        ("plain", "must be a list"),
    ],
)
def test_a_wrong_declaration_is_an_error(sends, error):
    with pytest.raises(SettingsError, match=error):
        Document(Settings(sends=sends), [])


def test_a_settings_file_names_classes_by_path():
    path = f"{classes.__name__}:Plain"
    loaded = Settings.from_mapping(
        {"sends": [path, [path, "eu"]]}, environ={"POSTROOM_SENDER": "x"}
    )

    channels = json.loads(Document(loaded, []).text("Shop", "1"))["channels"]

    assert list(channels) == ["eu", "plain"]


ORDER = Plain("ada", 1, is_gift=False, weight=1.0)


@pytest.mark.parametrize(
    ("event", "options", "error", "repair"),
    [
        (classes.Root([1]), {}, "root was put, but is not declared", classes.Root),
        (ORDER, {"topic": "eu"}, r"add \(Plain, 'eu'\) to `sends`", (Plain, "eu")),
        ({"other": 1}, {"type": "plain"}, "was not put as a Plain", "plain"),
        (ORDER, {"key": "bob"}, "with a key that its class does not give", None),
    ],
)
def test_the_harness_checks_the_declaration(event, options, error, repair):
    def check(*sends):
        app = application(*sends)
        with Harness(app) as outbox:
            with app.begin() as session:
                app.put(session, ORDER)
                app.put(session, event, **options)
            outbox.assert_declared()

    with pytest.raises(AssertionError, match=error):
        check(Plain)
    if repair is not None:
        check(Plain, repair)


def test_the_harness_does_not_pass_without_a_message():
    with Harness(application(Plain)) as outbox, pytest.raises(AssertionError, match="nothing was"):
        outbox.assert_declared()


def official_check(text, payloads):
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    modules = cache / "postroom/asyncapi-parser/node_modules"
    if not modules.exists():
        missing("The AsyncAPI parser")
    command = ["node", str(Path(__file__).parent / "asyncapi-parser/check.js")]
    done = subprocess.run(
        command,
        input=json.dumps({"text": text, "payloads": payloads}),
        env=os.environ | {"NODE_PATH": str(modules)},
        capture_output=True,
        text=True,
        check=True,
    )
    return json.loads(done.stdout)


def random_payloads(cls):
    """Return the bytes of events that Hypothesis builds from the class, and not from its schema."""
    payloads = []

    @settings(max_examples=150, suppress_health_check=list(HealthCheck), deadline=None)
    @given(st.data())
    def collect(data):
        try:
            payloads.append(encode(data.draw(events(cls)), type=cls).payload.decode())
        except InvalidMessage, ValueError, ArithmeticError:
            return  # a validator or `put` refuses it

    collect()
    return payloads


@pytest.mark.soak
@pytest.mark.timeout(300)
def test_the_official_parser_accepts_the_document_and_real_bytes_fit_it():
    payloads = {message_type(cls).name: random_payloads(cls) for cls in CLASSES}

    result = official_check(text_of(with_every_source()), payloads)

    assert result["errors"] == []
    assert result["parsed"]
    assert [name for name, sample in payloads.items() if len(sample) < 10] == []
    assert result["validated"] > sum(map(len, payloads.values()))
    sys.stdout.write(f"{result['validated']} payloads were validated\n")


@pytest.mark.soak
def test_the_official_parser_accepts_the_examples_document():
    result = official_check((ROOT / "examples/two_services/shop/asyncapi.json").read_text(), {})

    assert (result["parsed"], result["errors"]) == (True, [])
    assert result["validated"] > 1
