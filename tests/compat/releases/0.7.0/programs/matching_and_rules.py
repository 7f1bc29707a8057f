"""Handlers for one type on two topics, unmarked CloudEvents, Protobuf types and codecs.

docs/reference/matching.md: "If two topics use one type name for different events, register a
handler for each"
docs/reference/matching.md: "That type then has no handler on a third topic. A type's only handler
gets that type from every topic"
docs/reference/matching.md: "a handler's name | one word between dots | any number of words"
docs/reference/api.md: "generated Protobuf classes need none."
docs/reference/formats.md: "An exception becomes `InvalidMessage` in `put`, and `Undecodable` in a
consumer"
docs/guides/existing-consumer.md: "`ids.header("event-id")` | that header, ignoring case"
docs/reference/handlers.md: "An error before the `yield` is logged and stops the consumers with a
`SettingsError`"

Expected output:

    one type, three topics: done done stored - user(users) file(files)
    its only handler: done - created(c1)
    patterns: done done done done - loan.opened(0) loan.*(1) loan.*.late(2) loan.#(3)
    header: done duplicate - id(e1)
    body: done duplicate - id(7)
    joined: done duplicate - id(paid:7)
    fallback: done done - id(a) id(b)
    an envelope as plain JSON: done - Order(number=7) u1
    Protobuf: application/x-protobuf 0a03416461
    each type has its own class: done done duplicate - StringValue(Ada) Int32Value(5)
    a codec: b'1' InvalidMessage
    its decode: done dead - count(Counted(number=3))
    dead at once: 1
    a lifespan that fails: SettingsError
"""

import asyncio
import json
from dataclasses import dataclass

from google.protobuf.wrappers_pb2 import Int32Value, StringValue
from shell import DEADLINE, raised

from postroom import Codec, Message, Postroom, Query, Settings, State, ids, message, worker_lifespan
from postroom.codecs import encode
from postroom.errors import SettingsError
from postroom.testing.delivering import deliver

app = Postroom(Settings(store="memory:", broker="memory:"), observers=[])
lines = []


def consumer(name, **options):
    return app.consumer(name, begin=app.store.begin, **options)


def received(kind, topic=None, payload=b"{}", **fields):
    return Message(type=kind, topic=topic or kind, payload=payload, **fields)


def record(name):
    return lambda event, context: lines.append(
        f"{name}({context.message.id})"
        if isinstance(event, Message)
        else f"{name}({event!r})".replace("\n", "")
    )


async def report(title, target, *messages):
    results = await deliver(target, *messages)
    print(f"{title}:", *results, "-", *lines or ["none"])
    lines.clear()


async def topics():
    files = consumer("files")
    files.on("deleted", topic="users")(record("user"))
    files.on("deleted", topic="files")(record("file"))
    files.on("created", topic="users")(record("created"))
    deleted = [received("deleted", topic, id=topic) for topic in ["users", "files", "teams"]]
    await report("one type, three topics", files, *deleted)
    await report("its only handler", files, received("created", "teams", id="c1"))

    loans = consumer("loans")
    for pattern in ["loan.#", "loan.*", "loan.*.late", "loan.opened"]:
        loans.on(pattern)(record(pattern))
    kinds = ["loan.opened", "loan.paid", "loan.paid.late", "loan.paid.early"]
    await report(
        "patterns", loans, *(received(kind, id=str(number)) for number, kind in enumerate(kinds))
    )


async def rules():
    body = json.dumps({"order": {"lines": [{"id": 7}]}}).encode()
    rule_by_name = {
        "header": ids.header("Event-ID"),
        "body": ids.body("order.lines.0.id"),
        "joined": ids.joined(ids.topic(-1), ids.body("order.lines.0.id")),
        "fallback": ids.body("missing"),
    }
    for name, rule in rule_by_name.items():
        target = consumer(name, ids=rule)
        target.on("order.paid")(record("id"))
        copies = [
            received("order.paid", payload=body, id=own, headers={"event-id": "e1"}) for own in "ab"
        ]
        await report(name, target, *copies)


@dataclass
class Order:
    number: int


async def cloudevents():
    envelope = {
        "specversion": "1.0",
        "id": "7",
        "source": "urn:shop",
        "type": "placed",
        "data": {"number": 7},
    }
    payload = json.dumps(envelope).encode()
    target = consumer("events")
    target.on("placed", into=Order)(
        lambda order, context: lines.append(f"{order} {context.message.id}")
    )
    unmarked = received("placed", payload=payload, id="u1")
    await report("an envelope as plain JSON", target, unmarked)


@message(
    "counted",
    codec=Codec(
        encode=lambda event, _: str(1 // event.number),
        decode=lambda one: {"number": int(one.payload)},
        content_type="text/plain",
    ),
)
@dataclass
class Counted:
    number: int


async def codecs():
    name, amount = message("name")(StringValue), message("amount")(Int32Value)
    sent = encode(name(value="Ada"))
    print("Protobuf:", sent.content_type, sent.payload.hex())
    target = consumer("protobuf", ids=ids.body("value"))
    for kind in [name, amount]:
        target.on(kind)(
            lambda event, context: lines.append(f"{type(event).__name__}({context.message.id})")
        )
    await report(
        "each type has its own class", target, name(value="Ada"), amount(value=5), name(value="Ada")
    )

    print("a codec:", encode(Counted(1)).payload, raised(encode, Counted(0)))
    counting = consumer("counting")
    counting.on(Counted)(record("count"))
    await report(
        "its decode", counting, received("counted", payload=b"3"), received("counted", payload=b"x")
    )
    print(
        "dead at once:",
        len(await app.store.find(Query(route="inbox:counting", states=[State.DEAD]), limit=9)),
    )


async def failing_lifespan():
    @worker_lifespan
    def broken():
        yield 1 / 0

    target = consumer("idle")
    target.on("order")(record("order"))
    try:
        await asyncio.wait_for(app.run_consumer(target, asyncio.Event()), DEADLINE)
    except SettingsError:
        print("a lifespan that fails: SettingsError")


async def main():
    async with app:
        for part in [topics, rules, cloudevents, codecs, failing_lifespan]:
            await part()


asyncio.run(main())
