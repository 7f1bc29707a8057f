"""What `put` accepts and writes, and which payloads a handler's class accepts.

docs/reference/errors.md: "The named field would not survive a round trip: text with a NUL or a lone
surrogate, a non-text header, NaN in JSON, an unnamed type, or a datetime without a time zone."
docs/reference/api.md: "`topic` | the destination; defaults to the class's topic, then the route's,
then the type name"
docs/reference/api.md: "plain `bytes` are encoded as JSON, like any other event."
docs/reference/api.md: "`move` skips a message that would expire at or before its new `deliver_at`."
docs/reference/formats.md: "an `int` | also `3.0` below 2<sup>53</sup>, and `"3"`; not `3.5` or
`"007"`"
docs/reference/formats.md: "A consumer with `errors={Undecodable: "ignore"}` uses its classes as a
filter, so it ignores the forms of the last five rows."
docs/guides/evolving-messages.md: "an unknown field is ignored, but a missing one is `Undecodable`"
docs/guides/unique.md: "By default the window is 24 hours, and lasts at least until an hour after a
delayed message is due"
docs/guides/unique.md: "after `cancel`, a new put of the value is still a duplicate."
docs/guides/sensitive.md: "Messages that a handler puts do not inherit the header."

Expected output:

    {"customer":{"id":7},"step":2,"currency":"EUR"} 7 2 orders {'postroom-revision': '3'}
    options come first: k 9 t own
    audit {'postroom-sensitive': 'true'} False plain b'"YWI="'
    {"v0":"9.90"
      "v1":"00000000-0000-0000-0000-000000000001"
      "v2":"2030-01-02"
      "v3":"2030-01-02T00:00:00Z"
      "v4":"s"
      "v5":"ü"}
    keys: 7 0000000001 2030-01-02 s ab InvalidMessage InvalidMessage InvalidMessage
    an unnamed type: InvalidMessage
    NaN: InvalidMessage
    NUL in a key: InvalidMessage
    a lone surrogate: InvalidMessage
    a naive time: InvalidMessage
    an id of 255 bytes: nothing
    an id of 256 bytes: InvalidMessage
    1 MiB: nothing
    one byte more: MessageTooLarge
    33 KiB of headers: MessageTooLarge
    two unique events: InvalidMessage
    a debounce for a broker: PutRefused
    moved: [1, 0] cancelled: 1
    after a cancel, the value is claimed: True
    claims are by type and text: [1, 0, 1]
    puts before and after the end of two windows: [0, 1, 0, 1]
    int: 3 3 refused refused refused refused refused
    float: 1.0 1.5 nan inf
    bool: True False refused refused
    str: refused
    Decimal: 0.10000000000000000001
    datetime: 2030-01-02 23:59:59.999999+00:00 refused
    text/plain: OrderPlaced(customer=Customer(id=7), step=2, currency='EUR')
    +json: OrderPlaced(customer=Customer(id=7), step=2, currency='EUR')
    xml: Undecodable
    utf-16: OrderPlaced(customer=Customer(id=7), step=2, currency='EUR')
    registry prefix: OrderPlaced(customer=Customer(id=7), step=2, currency='EUR')
    gzip: OrderPlaced(customer=Customer(id=7), step=2, currency='EUR')
    kombu: OrderPlaced(customer=Customer(id=7), step=2, currency='EUR')
    missing field: Undecodable
    revision 1, old name: OrderPlaced(customer=Customer(id=7), step=1, currency='EUR')
    lenient Customer(id=7)
    causation-id correlation-id traceparent tracestate cause 00-11111
    causation-id correlation-id traceparent tracestate own 00-11111
"""

import asyncio
import gzip
import zlib
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from uuid import UUID

from shell import raised

from postroom import Message, Postroom, Query, Route, Settings, message, upcast
from postroom.codecs import decode, encode
from postroom.errors import PostroomError, Undecodable
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from postroom.testing.delivering import deliver

HOUR = timedelta(hours=1)
clock = ManualClock(datetime.now(UTC))
routes = (Route(name="orders", types=["order.*"], topic="orders"),)
app = Postroom(
    Settings(broker="memory:", routes=routes), store=MemoryStore(clock=clock), observers=[]
)


class Size(Enum):
    SMALL = "s"


@dataclass
class Customer:
    id: int


@message("order.placed", key="customer.id", version="step", revision=3, aliases=("ordered",))
@dataclass
class OrderPlaced:
    customer: Customer
    step: int
    currency: str = "EUR"


@upcast(OrderPlaced, from_revision=1)
def nest(old):
    return {"customer": {"id": old["customer_id"]}}


@upcast(OrderPlaced, from_revision=2)
def add_step(old):
    return old | {"step": 1}


@message("order.audited", topic="audit", sensitive=True)
@dataclass
class OrderAudited:
    token: str


def put(*events, **options):
    with app.store.begin() as transaction:
        return app.put(transaction, *events, **options)


def outcome(function, *arguments, **options):
    try:
        return function(*arguments, **options)
    except PostroomError as error:
        return type(error).__name__


def written():
    (placed,) = put(OrderPlaced(Customer(7), 2))
    print(placed.payload.decode(), placed.key, placed.version, placed.topic, placed.headers)
    (other,) = put(OrderPlaced(Customer(7), 2), key="k", version=9, topic="t", id="own")
    print("options come first:", other.key, other.version, other.topic, other.id)
    (audited,), (plain,) = put(OrderAudited("s3cret")), put(b"ab", type="plain")
    print(audited.topic, audited.headers, "s3cret" in repr(audited), plain.topic, plain.payload)
    values = [
        Decimal("9.90"),
        UUID(int=1),
        date(2030, 1, 2),
        datetime(2030, 1, 2, tzinfo=UTC),
        Size.SMALL,
        "ü",
    ]
    kinds = make_dataclass(
        "Values", [(f"v{index}", type(value)) for index, value in enumerate(values)]
    )
    print(*put(message("values")(kinds)(*values))[0].payload.decode().split(","), sep="\n  ")
    keys = [7, UUID(int=1), date(2030, 1, 2), Size.SMALL, b"ab", "", True, 1.5]
    print(
        "keys:",
        *(outcome(lambda key: put({}, type="t", key=key)[0].key[-10:], key) for key in keys),
    )


def refused():
    tomorrow = clock.now() + 24 * HOUR
    mebibyte = Message(type="t", payload=b"0" * 2**20)
    cases = {
        "an unnamed type": ([{}], {}),
        "NaN": ([float("nan")], {"type": "t"}),
        "NUL in a key": ([{}], {"type": "t", "key": "\0"}),
        "a lone surrogate": (["\ud800"], {"type": "t"}),
        "a naive time": ([{}], {"type": "t", "deliver_at": tomorrow.replace(tzinfo=None)}),
        "an id of 255 bytes": ([{}], {"type": "t", "id": "i" * 255}),
        "an id of 256 bytes": ([{}], {"type": "t", "id": "i" * 256}),
        "1 MiB": ([mebibyte], {}),
        "one byte more": ([Message(type="t", payload=mebibyte.payload + b"0")], {}),
        "33 KiB of headers": ([{}], {"type": "t", "headers": {"h": "x" * 33 * 1024}}),
        "two unique events": ([{}, {}], {"type": "t", "unique": "u"}),
        "a debounce for a broker": (
            [{}],
            {"type": "t", "unique": "u", "unique_for": "until_start"},
        ),
    }
    for title, (events, options) in cases.items():
        print(f"{title}:", raised(put, *events, **options))


def scheduled():
    now = clock.now()
    (ready,) = put({}, type="t")
    (later,) = put({}, type="t", deliver_at=now + HOUR, expires_at=now + 3 * HOUR, unique="later")
    with app.store.begin() as transaction:
        moved = [app.move(transaction, later.id, deliver_at=now + hours * HOUR) for hours in [2, 3]]
        print("moved:", moved, "cancelled:", app.cancel(transaction, ready.id, later.id, "unknown"))
    print("after a cancel, the value is claimed:", put({}, type="t", unique="later") == ())
    print(
        "claims are by type and text:",
        [len(put({}, type=kind, unique=value)) for kind, value in [("a", 7), ("a", "7"), ("b", 7)]],
    )
    put({}, type="t", unique="delayed", deliver_at=now + 48 * HOUR)
    put({}, type="t", unique="short", unique_for="1h")
    counts = []
    for value, minutes in [("short", 59), ("short", 2), ("delayed", 47 * 60 + 30), ("delayed", 90)]:
        clock.advance(timedelta(minutes=minutes))
        counts.append(len(put({}, type="t", unique=value)))
    print("puts before and after the end of two windows:", counts)


def decoded():
    forms = {
        int: ["3.0", '"3"', "3.5", '"007"', "true", "null", "9007199254740993.0"],
        float: ["1", '"1.5"', "NaN", '"Infinity"'],
        bool: ['"true"', "0", "2", '"yes"'],
        str: ["1"],
        Decimal: ["0.10000000000000000001"],
        datetime: ['"2030-01-02T23:59:59.9999999Z"', "1700000000"],
    }
    for kind, texts in forms.items():
        holder = message(f"holds.{kind.__name__}")(make_dataclass("Holder", [("value", kind)]))
        values = []
        for text in texts:
            received = Message(
                type=f"holds.{kind.__name__}", payload=f'{{"value": {text}}}'.encode()
            )
            values.append(str(getattr(outcome(decode, received, holder), "value", "refused")))
        print(f"{kind.__name__}:", *values)

    body = b'{"customer": {"id": 7}, "step": 2, "unknown": 1}'
    current = encode(OrderPlaced(Customer(7), 2)).headers
    variants = {
        "text/plain": {"content_type": "text/plain"},
        "+json": {"content_type": "application/vnd.shop+json; charset=utf-8"},
        "xml": {"content_type": "application/xml"},
        "utf-16": {"payload": body.decode().encode("utf-16")},
        "registry prefix": {"payload": b"\0\0\0\0\7" + body},
        "gzip": {"payload": gzip.compress(body), "headers": current | {"content-encoding": "gzip"}},
        "kombu": {
            "payload": zlib.compress(body),
            "headers": current | {"compression": "application/x-gzip"},
        },
        "missing field": {"payload": b'{"step": 2}'},
        "revision 1, old name": {
            "type": "ordered",
            "payload": b'{"customer_id": 7}',
            "headers": {},
        },
    }
    for title, changes in variants.items():
        received = Message(
            **{"type": "order.placed", "payload": body, "headers": current} | changes
        )
        print(f"{title}:", outcome(decode, received, OrderPlaced))


async def handled():
    strict = app.consumer("strict", begin=app.store.begin, errors={Undecodable: "ignore"})
    lenient, seen = app.consumer("lenient", begin=app.store.begin), []
    for consumer in [strict, lenient]:
        consumer.on("customer", into=Customer)(
            lambda customer, context: seen.append(f"{context.consumer} {customer}")
        )
        await deliver(consumer, Message(type="customer", payload=b'{"id": "7"}'))
    print(*seen)

    auditing = app.consumer("auditing", begin=app.store.begin)

    @auditing.on(OrderAudited)
    def forward(_audited, context):
        context.put({}, type="followed")
        context.put({}, type="followed", headers={"correlation-id": "own"})

    headers = {
        "postroom-sensitive": "true",
        "tracestate": "a=b",
        "traceparent": f"00-{'1' * 32}-{'2' * 16}-01",
    }
    await deliver(
        auditing,
        Message(id="cause", type="order.audited", payload=b'{"token": "t"}', headers=headers),
    )
    for entry in await app.store.find(Query(type="followed"), limit=2):
        inherited = entry.message.headers
        print(*sorted(inherited), inherited["correlation-id"], inherited["traceparent"][:8])


async def main():
    async with app:
        for part in [written, refused, scheduled, decoded]:
            part()
        await handled()


asyncio.run(main())
