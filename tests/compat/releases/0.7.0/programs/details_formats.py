"""Edge cases of event classes, codecs, keys, CloudEvents, settings and the classes of errors.

docs/reference/api.md: "On decoding, pydantic validation and attrs validators run, but attrs
converters do not."
docs/reference/api.md: "a subclass needs its own name."
docs/reference/formats.md: "returns the event, or plain data or JSON, which passes through the
class's upcasters and is then converted to the class"
docs/reference/formats.md: "Upcasters run only for messages with the class's type name or an alias."
docs/reference/formats.md: "These texts never change, because that would split the order of stored
keys."
docs/reference/formats.md: "Any other class gets the `data`, unless the class has a field `data`,
`data_base64` or `specversion`."
docs/guides/cloudevents.md: "So do `correlation-id` and `causation-id`, whose names lose the
hyphen."
docs/reference/settings.md: "An SQLite path is relative to the directory of `postroom.toml`, or to
the working directory if the URL comes from a variable."
docs/reference/settings.md: "A message takes the first route whose `types` match."
docs/reference/errors.md: "Its subclasses are `NoTransaction`, and the `ValueError`s
`InvalidMessage` and `MessageTooLarge`."
docs/guides/unique.md: "The window starts at the first put, and duplicates do not extend it"

Expected output:

    attrs: WithAttrs(cents=5) 'Undecodable'
    pydantic: WithPydantic(cents=5) 'Undecodable'
    strict: Strict(cents=5) 'Undecodable'
    renamed: b'{"orderId":"7"}' b'{"Cents":5}' 'Undecodable'
    generic: changed Changed(payment=Card(last4='4242')) subclass: InvalidMessage
    a subclass of str: b'{"orderId":"7"}' 7
    a value of another type: InvalidMessage InvalidMessage
    revision 1 has no header: {}
    upcast by name: Placed(number=7) Placed(number=7) 'Undecodable'
    an upcaster that raises: 'Undecodable'
    a codec: b'2' application/json counted 2 Counted(number=2) Counted(number=24)
    text/json: Card(last4='ü')
    application/octet-stream: Card(last4='ü')
    json: Card(last4='ü')
    "application/json": Card(last4='ü')
    text/html: 'Undecodable'
    UTF-8 with a mark: Card(last4='ü')
    UTF-32: Card(last4='ü')
    Latin-1: Card(last4='ü')
    unnamed Latin-1: 'Undecodable'
    deflate: Card(last4='ü')
    too large when unpacked: 'Undecodable'
    no payload: 'Undecodable'
    MassTransit: Card(last4='4242')
    text for a float: Measured(value=0.1) 'Undecodable' 'Undecodable'
    an envelope: Card(last4='4242') Wrapped(data={'last4': '4242'}) Defaults(last4='none')
    topics: orders shop shop Shop.a
    limits of a call: nothing MessageTooLarge nothing MessageTooLarge
    keys: b'' Size.SMALL 1 InvalidMessage InvalidMessage InvalidMessage 0
    one id for two events: InvalidMessage
    an empty id: InvalidMessage
    an id of 128 umlauts: InvalidMessage
    NUL in a header: InvalidMessage
    a naive expiry: InvalidMessage
    unique puts at 10:00, 10:59, 11:01 and 11:59: [1, 0, 1, 0]
    a name as the type: placed {} bytes: ff image/png
    key fields: ["b'ab'", None, 'True', '1.5', '2026-01-02 03:04:00+00:00', '1', "Card(last4='1')"]
    long ids: done done duplicate [True, True]
    properties: {'reply_to': 'answers'}
    first: ff '3' {'tries': 3}
    second: ff '3' {'tries': 3}
    sent: b'{"cents":990}' causationid correlationid id source specversion subject traceparent type
    own tea r1 c1
    paths: True False True info
    retry: 5 0:00:02 0:05:00
    a missing file: SettingsError
    a misspelled variable: SettingsError
    a timeout of lease minus renewal: nothing
    a longer one: SettingsError
    inbox equal to sent: nothing
    a broker's name in capitals: SettingsError
    an unknown choice: SettingsError
    from_url: True 0:00:07 False
    from_settings: True
    invalid arguments: ValueError SettingsError
    NoTransaction: PutRefused
    InvalidMessage: ValueError PutRefused
    MessageTooLarge: ValueError PutRefused
    StoreUnavailable: StoreError
    SchemaMismatch: StoreError
    TopologyMissing: BrokerError BrokerUnavailable
    ListingUnavailable: BrokerError BrokerUnavailable
    NotAttempted: BrokerError
    OutcomeUnknown: BrokerError
    RefusedForNow: BrokerError
    RefusedForGood: BrokerError
    AmbiguousPosition: ValueError OperationError InvalidOperation
    InboxUnknown: ValueError OperationError InvalidOperation
    CauseNotFound: OperationError MessageNotFound
    ConsumerNotFound: OperationError
    DuplicateRisk: OperationError
"""

import asyncio
import gzip
import json
import os
import zlib
from dataclasses import dataclass, make_dataclass, replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum, IntEnum
from pathlib import Path
from typing import Generic, TypeVar
from uuid import UUID

import attrs
import msgspec
import pydantic
from shell import drain, raised

from postroom import (
    Codec,
    Limits,
    Message,
    Postroom,
    Route,
    Routes,
    Settings,
    errors,
    ids,
    message,
    upcast,
)
from postroom.codecs import decode, encode
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from postroom.testing.delivering import deliver
from postroom.testing.recording import SyncRecordingOutbox

Payment = TypeVar("Payment")
ENVELOPE = {"specversion": "1.0", "id": "7", "source": "urn:shop", "type": "placed"}
seen = []


@message("attrs")
@attrs.define
class WithAttrs:
    cents: int = attrs.field(converter=lambda cents: cents * 100, validator=attrs.validators.ge(0))


@message("pydantic")
class WithPydantic(pydantic.BaseModel):
    cents: int = pydantic.Field(ge=0, alias="Cents")


@message("strict")
class Strict(pydantic.BaseModel, strict=True):
    cents: int


@message("struct", key="order_id")
class Camel(msgspec.Struct, rename="camel"):
    order_id: str


@dataclass
class Card:
    last4: str


@message("changed")
@dataclass
class Changed(Generic[Payment]):
    payment: Payment


@message("placed", revision=2, aliases=("ordered",))
@dataclass
class Placed:
    number: int


@upcast(Placed, from_revision=1)
def rename(old):
    return {"number": old["n"]}


@dataclass
class Rush(Placed):
    pass


def to_text(event, sent):
    sent.headers["codec-saw"] = f"{sent.type} {sent.key}"
    return str(event.number)


@message(
    "counted",
    key="number",
    revision=2,
    codec=Codec(encode=to_text, decode=lambda one: {"number": int(one.payload)}),
)
@dataclass
class Counted:
    number: int


@upcast(Counted, from_revision=1)
def from_dozens(old):
    return {"number": old["number"] * 12}


class Size(int, Enum):
    SMALL = 1


class Level(IntEnum):
    LOW = 1


class SafeText(str):
    __slots__ = ()


def outcome(function, *arguments, **options):
    try:
        return function(*arguments, **options)
    except errors.PostroomError as error:
        return type(error).__name__


def read(kind, name, body, **fields):
    payload = body if isinstance(body, bytes) else json.dumps(body).encode()
    return repr(outcome(decode, Message(type=name, payload=payload, **fields), kind))


def classes():
    print("attrs:", *(read(WithAttrs, "attrs", {"cents": cents}) for cents in [5, -1]))
    print("pydantic:", *(read(WithPydantic, "pydantic", {"Cents": cents}) for cents in ["5", -1]))
    print("strict:", *(read(Strict, "strict", {"cents": cents}) for cents in [5, "5"]))
    print("renamed:", encode(Camel("7")).payload, encode(WithPydantic(Cents=5)).payload, end=" ")
    print(read(Camel, "struct", {"order_id": "7"}))
    sent = encode(Changed[Card](Card("4242")))
    print("generic:", sent.type, decode(sent, Changed[Card]), "subclass:", raised(encode, Rush(1)))
    print("a subclass of str:", encode(Camel(SafeText("7"))).payload, UUID(sent.id).version)
    print("a value of another type:", raised(encode, Placed("seven")), raised(encode, Placed(None)))
    print("revision 1 has no header:", sent.headers)
    print(
        "upcast by name:",
        *(read(Placed, name, {"n": 7}) for name in ["placed", "ordered", "other"]),
    )
    print("an upcaster that raises:", read(Placed, "placed", {}))
    counted = encode(Counted(2))
    print("a codec:", counted.payload, counted.content_type, counted.headers["codec-saw"], end=" ")
    print(decode(counted, Counted), read(Counted, "counted", b"2", content_type="image/png"))


def json_forms():
    body = b'{"last4": "\xc3\xbc"}'
    text = body.decode()
    content_types = [
        "text/json",
        "application/octet-stream",
        "json",
        '"application/json"',
        "text/html",
    ]
    forms = {kind: (body, {"content_type": kind}) for kind in content_types} | {
        "UTF-8 with a mark": (text.encode("utf-8-sig"), {}),
        "UTF-32": (text.encode("utf-32"), {}),
        "Latin-1": (text.encode("latin-1"), {"content_type": "text/plain; charset=iso-8859-1"}),
        "unnamed Latin-1": (text.encode("latin-1"), {}),
        "deflate": (zlib.compress(body), {"headers": {"content-encoding": "deflate"}}),
        "too large when unpacked": (
            gzip.compress(body + b" " * 2**21),
            {"headers": {"content-encoding": "gzip"}},
        ),
        "no payload": (b"", {}),
    }
    for title, (payload, fields) in forms.items():
        print(f"{title}:", read(Card, "card", payload, **fields))
    envelope = {"messageType": ["urn:message:Shop:Card"], "message": {"last4": "4242"}}
    masstransit = "application/vnd.masstransit+json"
    print("MassTransit:", read(Card, "card", envelope, content_type=masstransit))
    measured = make_dataclass("Measured", [("value", float)])
    texts = ["0.1", "0.10000000000000000001", "one"]
    print("text for a float:", *(read(measured, "measured", {"value": one}) for one in texts))
    wrapped = make_dataclass("Wrapped", [("data", dict)])
    defaults = make_dataclass("Defaults", [("last4", str, "none")])
    envelope = ENVELOPE | {"data": {"last4": "4242"}}
    print("an envelope:", *(read(kind, "card", envelope) for kind in [Card, wrapped, defaults]))


def puts():
    clock = ManualClock(datetime(2030, 1, 1, 10, tzinfo=UTC))
    routes = [
        Route(name="first", types=["shop.order-*"], topic="orders"),
        Route(name="second", types=["shop.*", "shop.order-paid"], topic="shop"),
    ]
    limits = Limits(max_batch=2, max_batch_bytes=20, max_payload_bytes=15)
    outbox = SyncRecordingOutbox(clock=clock, routes=Routes(routes), limits=limits)
    names = ["shop.order-paid", "shop.a.b", "shop", "Shop.a"]
    print("topics:", *(outbox.put({}, type=name)[0].topic for name in names))
    calls = [[1, 2], [1, 2, 3], ["x" * 8] * 2, ["x" * 9] * 2]
    print("limits of a call:", *(raised(outbox.put, *events, type="t") for events in calls))
    keys = [b"", Size.SMALL, Level.LOW, Decimal("1.5"), clock.now(), Card("1"), 0]
    print(
        "keys:",
        *(outcome(lambda key: outbox.put({}, type="t", key=key)[0].key, key) for key in keys),
    )
    refused = {
        "one id for two events": ([1, 2], {"id": "own"}),
        "an empty id": ([1], {"id": ""}),
        "an id of 128 umlauts": ([1], {"id": "ü" * 128}),
        "NUL in a header": ([1], {"headers": {"h": "\0"}}),
        "a naive expiry": ([1], {"expires_at": clock.now().replace(tzinfo=None)}),
    }
    for title, (events, options) in refused.items():
        print(f"{title}:", raised(outbox.put, *events, type="t", **options))
    counts = []
    for minutes, value in [
        (0, UUID(int=1)),
        (59, str(UUID(int=1))),
        (2, UUID(int=1)),
        (58, UUID(int=1)),
    ]:
        clock.advance(timedelta(minutes=minutes))
        counts.append(len(outbox.put({}, type="t", unique=value, unique_for=3600)))
        outbox.commit()
    print("unique puts at 10:00, 10:59, 11:01 and 11:59:", counts)
    outbox = SyncRecordingOutbox()
    (typed,) = outbox.put({"number": 7}, type="placed")
    (raw,) = outbox.put(Message(type="t", payload=b"\xff", content_type="image/png"))
    print(
        "a name as the type:",
        typed.type,
        typed.headers,
        "bytes:",
        raw.payload.hex(),
        raw.content_type,
    )


async def received():
    app = Postroom(Settings(broker="memory:"), store=MemoryStore(), observers=[])

    def consumer(name, **options):
        return app.consumer(name, begin=app.store.begin, **options)

    async with app:
        values = [
            (bytes, b"ab"),
            (str, ""),
            (bool, True),
            (float, 1.5),
            (datetime, datetime(2026, 1, 2, 3, 4, tzinfo=UTC)),
            (Size, Size.SMALL),
            (Card, Card("1")),
        ]
        for number, (kind, value) in enumerate(values):
            holder = message(f"holds.{number}", key="value")(
                make_dataclass("Holder", [("value", kind)])
            )
            keyed = consumer(f"keyed-{number}")
            keyed.on(holder)(lambda _event, context: seen.append(context.message.key))
            payload = msgspec.json.encode({"value": value})
            await deliver(keyed, Message(type=f"holds.{number}", payload=payload))
        print("key fields:", seen)
        seen.clear()

        by_body = consumer("by-body", ids=ids.body("id"))
        by_body.on("placed", into=bytes)(lambda _payload, context: seen.append(context.message.id))
        long_ids = [json.dumps({"id": "i" * 300 + end}).encode() for end in "aba"]
        results = await deliver(by_body, *(Message(type="placed", payload=one) for one in long_ids))
        print("long ids:", *results, [len(one.encode()) <= 255 for one in seen])
        seen.clear()


async def passed_on():
    app = Postroom(Settings(store="memory:", broker="memory:"), observers=[])
    proxy = app.consumer("proxy", begin=app.store.begin)

    @proxy.on("first")
    def forward(first, context):
        context.put(replace(first, id="next", type="second", topic="second"))
        seen.append(first)
        print("properties:", first.broker_fields.properties)

    proxy.on("second")(seen.append)
    async with app:
        with app.store.begin() as transaction:
            options = {"headers": {"tries": 3}, "properties": {"reply_to": "answers"}}
            app.put(transaction, {}, type="first", key=b"\xff", **options)
        await drain(app)
    for one in sorted(seen, key=lambda one: one.type):
        fields = one.broker_fields
        print(f"{one.type}:", fields.key.hex(), repr(one.headers["tries"]), fields.headers)
    seen.clear()


async def cloudevents():
    routes = (Route(cloudevents="urn:shop"),)
    app = Postroom(Settings(store="memory:", broker="memory:", routes=routes), observers=[])
    audit = app.consumer("audit", begin=app.store.begin)
    audit.on("placed")(seen.append)
    headers = {"correlation-id": "r1", "causation-id": "c1", "ce-subject": "tea", "tenant": "acme"}
    headers["traceparent"] = f"00-{'1' * 32}-{'2' * 16}-01"
    async with app:
        with app.store.begin() as transaction:
            app.put(transaction, {"cents": 990}, type="placed", headers=headers, id="own")
        await drain(app)
        (event,) = seen
        print(
            "sent:",
            event.payload,
            *sorted(name[3:] for name in event.headers if name.startswith("ce-")),
        )
        print(
            *(
                event.headers[f"ce-{name}"]
                for name in ["id", "subject", "correlationid", "causationid"]
            )
        )


def settings():
    Path("etc").mkdir()
    Path("etc/postroom.toml").write_text(
        'store = "sqlite:///shop.db"\n[brokers]\naudit = "memory:"\n[log]\nlevel = "INFO"\n'
        '[[routes]]\nname = "trail"\ntypes = ["audit.*"]\nbroker = "audit"\n'
        'retry = { max_attempts = "5", initial = "2s" }\n'
    )
    environ = {
        "POSTROOM_BROKER": "sqlite:///broker.db",
        "POSTROOM_BROKERS__AUDIT": "sqlite:///audit.db",
    }
    loaded = Settings.load(
        "etc/postroom.toml", environ=environ | {"POSTROOM_CONFIG": "missing.toml"}
    )
    print("paths:", loaded.store.endswith("etc/shop.db"), "etc/" in loaded.broker, end=" ")
    print(loaded.brokers["audit"].endswith("audit.db"), loaded.log.level)
    retry = loaded.routes[0].retry
    print("retry:", retry.max_attempts, retry.backoff.initial, retry.backoff.maximum)
    print("a missing file:", raised(Settings.load, "missing.toml", environ={}))
    print("a misspelled variable:", raised(Settings.load, environ={"POSTROOM_RELAY__BACH": "1"}))
    documents = {
        "a timeout of lease minus renewal": {"relay": {"publish_timeout": "10s"}},
        "a longer one": {"relay": {"publish_timeout": "11s"}},
        "inbox equal to sent": {"retention": {"sent": "7d", "inbox": "7d"}},
        "a broker's name in capitals": {"brokers": {"Audit": "memory:"}},
        "an unknown choice": {"routes": [{"on_dead": "stop"}]},
    }
    for title, document in documents.items():
        print(f"{title}:", raised(Settings.from_mapping, document))
    os.environ |= {"POSTROOM_STORE": "sqlite:///ignored.db", "POSTROOM_GRACE": "5s"}
    app = Postroom.from_url("sqlite:///shop.db", grace=7)
    print(
        "from_url:",
        app.settings.store.endswith("shop.db"),
        app.settings.grace,
        Path("shop.db").exists(),
    )
    print("from_settings:", Postroom.from_settings().settings.store.endswith("ignored.db"))
    print(
        "invalid arguments:", raised(Route, on_dead="stop"), raised(app.consumer, "a", mode="fast")
    )


def error_classes():
    bases = """ValueError PutRefused StoreError BrokerError BrokerUnavailable OperationError
        InvalidOperation MessageNotFound""".split()  # noqa: SIM905
    names = """NoTransaction InvalidMessage MessageTooLarge StoreUnavailable SchemaMismatch
        TopologyMissing ListingUnavailable NotAttempted OutcomeUnknown RefusedForNow RefusedForGood
        AmbiguousPosition InboxUnknown CauseNotFound ConsumerNotFound DuplicateRisk""".split()  # noqa: SIM905
    for name in names:
        ancestors = {kind.__name__ for kind in getattr(errors, name).__mro__}
        print(f"{name}:", *(base for base in bases if base in ancestors))


classes()
json_forms()
puts()
asyncio.run(received())
asyncio.run(passed_on())
asyncio.run(cloudevents())
settings()
error_classes()
