"""Webhooks, Celery and other programs' messages, beyond the usual case.

docs/guides/webhooks.md: "The request arrives at least once, always with the same `webhook-id`."
docs/guides/webhooks.md: "URLs and secrets are looked up for each request, and never stored."
docs/guides/webhooks.md: "So a failing webhook holds up its own endpoint and no other"
docs/reference/webhooks.md: "The first 200 bytes of the response's body are kept."
docs/reference/webhooks.md: "503 | The database failed."
docs/reference/webhooks.md: "Give your verifier the attribute `unique_ids = False` if different
deliveries can share an id, as with GitHub."
docs/guides/celery.md: "`expires` | Counts from the call."
docs/reference/matching.md: "An entry for `Exception` does not apply to rules."
docs/reference/matching.md: "If the producer's first version is 0, set `ParkGaps(first=0)`."
docs/reference/matching.md: "The producer's key applies, and the class's version is not read, until
you set `key_from`."
docs/reference/matching.md: "`key_from` finds the key even for a type without a handler."
docs/guides/existing-consumer.md: "A message whose type has no handler waits until you deploy one,
and blocks its key."
docs/guides/existing-consumer.md: "The inbox does not know what the old consumer has handled, so a
later duplicate of such a message takes effect, unless you copy the handled ids."

Expected output:

    kept of the response: 200
    stored: [False, False]
      /new 1 True
      /new 2 False
      /old 1 True
      /old 1 True
      /slow 3 False
      /slow 3 False
    the new secret: order
    10 bytes: 200
    11 bytes: 413
    a changed body: 401
    a changed id: 401
    the database fails: 503
    GitHub: [400, 401]
    own: [200, 200, 200, 200, 403]
      stored: [(b'1', None), (b'2', None)]
    Celery: ['42'] 3 1 None
    Celery: ['43'] 0 None None
    the class's version: done stale (0 dead)
    the producer's own key: done done (0 dead)
    and key_from: done stale (0 dead)
    version_from: done stale (0 dead)
    first=0: done stored (0 dead)
    first=None: done done (0 dead)
    an ignored type leaves no gap: done done done (0 dead)
    an unknown type blocks its key: stored stored (0 dead)
    but no unknown key: stored done (0 dead)
    a rule raises, Exception: dead (1 dead)
    a rule raises, its base: done (0 dead)
    key_from raises: dead (1 dead)
    type_from raises: dead (1 dead)
    a copied id: duplicate (0 dead)
"""

import asyncio
import json
import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import httpx
from celery import Celery
from shell import eventually

from postroom import (
    Backoff,
    IgnoreStale,
    Inbox,
    Message,
    ParkGaps,
    Postroom,
    Query,
    RetryPolicy,
    Settings,
    State,
    ids,
    message,
)
from postroom.connections import sqlite3_transactions
from postroom.errors import UnknownType
from postroom.integrations.celery import CeleryOutbox
from postroom.operations import Operations, Selection
from postroom.testing.delivering import deliver
from postroom.webhooks import (
    Endpoint,
    GitHub,
    StandardWebhooks,
    WebhookReceiver,
    WebhookRefused,
    WebhookSender,
    new_secret,
)

begin = sqlite3_transactions("shop.db")


def shop():
    return Postroom(Settings(store="sqlite:///shop.db"), observers=[])


async def sending():
    requests, secrets = [], [new_secret()]
    statuses = {"/old": 500, "/new": 200}

    def respond(request):
        requests.append(request)
        if request.url.path == "/slow":
            raise httpx.ReadTimeout("no response")
        return httpx.Response(statuses[request.url.path], text="Z" * 500)

    async def lookup(name):
        path = name if name == "slow" else ["old", "new"][len(secrets) - 1]
        return Endpoint(name, f"https://crm.example/{path}", secrets[-1])

    app = shop()
    # The transport is a mock, so no address is ever connected to.
    sender = WebhookSender(
        app,
        begin=begin,
        lookup=lookup,
        allow_private=True,
        resolver=lambda _host: ["192.0.2.1"],
        transport=lambda: httpx.MockTransport(respond),
        retry=RetryPolicy(max_attempts=2, backoff=Backoff(initial="1ms", maximum="1ms")),
        poll="10ms",
    )
    async with app:
        await app.store.migrate()
        operations = Operations(app)
        with begin() as connection:
            (first,) = sender.send(connection, {"n": 1}, type="order", to=["crm"])
            sender.send(connection, {"n": 2}, type="order", to=["crm"])
            sender.send(connection, {"n": 3}, type="order", to=["slow"])

        async def two_are_dead():
            return (await operations.dead_letters()).total == 2

        async with app.running_consumer(sender.consumer):
            await eventually(two_are_dead)
            (entry,) = await operations.message(first.id)
            print("kept of the response:", max(map(len, re.findall("Z*", entry.error))))
            print("stored:", [text in repr(entry.message) for text in [secrets[0], "crm.example"]])
            secrets.append(new_secret())
            await operations.replay_dead(Selection(consumer="webhooks", key="crm")).apply(actor="a")
            await eventually(lambda: len(requests) == 6)
    for request in sorted(requests, key=lambda request: request.url.path):
        number = json.loads(request.content)["data"]["n"]
        print(" ", request.url.path, number, request.headers["webhook-id"] == first.id)
    last = requests[-1]
    print("the new secret:", StandardWebhooks(secrets[1]).verify(last.headers, last.content).type)


class Token:
    unique_ids = False

    def verify(self, headers, body):
        if headers.get("x-token") != "open":
            raise WebhookRefused("wrong token", 403)
        return Message(id="1", type="event", payload=body) if body else None


async def receiving():
    secret, app = new_secret(), shop()
    scheme = StandardWebhooks(secret)
    small = WebhookReceiver(app, "small", scheme, begin=begin, max_body_bytes=10)
    own = WebhookReceiver(app, "own", Token(), begin=begin)
    github = WebhookReceiver(app, "github", GitHub("secret"), begin=begin)
    no_tables = sqlite3_transactions("empty.db")
    failing = WebhookReceiver(app, "failing", scheme, begin=no_tables)
    async with app:
        for size in [10, 11]:
            body = b'"' + b"x" * (size - 2) + b'"'
            print(f"{size} bytes:", small.receive(scheme.sign(f"w{size}", body), body).status)
        print("a changed body:", small.receive(scheme.sign("w1", b"{}"), b"[]").status)
        print(
            "a changed id:",
            small.receive(scheme.sign("w1", b"{}") | {"webhook-id": "w2"}, b"{}").status,
        )
        print("the database fails:", failing.receive(scheme.sign("w1", b"{}"), b"{}").status)
        headers = {"x-github-delivery": "g1", "x-github-event": "push"}
        wrong = headers | {"x-hub-signature-256": "sha256=" + "0" * 64}
        print("GitHub:", [github.receive(one, b"{}").status for one in [headers, wrong]])
        cases = [("open", b"1"), ("open", b"1"), ("open", b"2"), ("open", b""), ("shut", b"3")]
        print("own:", [own.receive({"X-Token": token}, body).status for token, body in cases])
        stored = await app.store.find(Query(route="inbox:own"), limit=9)
        print("  stored:", [(entry.message.payload, entry.message.key) for entry in stored])


async def celery_tasks():
    celery, app = Celery("shop", broker="memory://", fixups=[]), shop()
    celery.conf.task_routes = {"shop.ship": {"queue": "shipping"}}
    tasks = CeleryOutbox(app, celery, begin=begin, poll="10ms")
    async with app:
        with begin() as connection:
            tasks.send(connection, celery.signature("shop.ship", ["42"]), expires=3600, priority=3)
            moved = tasks.send(connection, celery.signature("shop.ship", ["43"]), countdown=3600)
            app.move(connection, moved, deliver_at=datetime.now(UTC))

        async def are_sent():
            return not await app.store.find(Query(route="inbox:celery"), limit=1)

        async with app.running_consumer(tasks.consumer):
            await eventually(are_sent)
    with celery.connection_for_read() as connection:
        published = [connection.default_channel.basic_get("shipping") for _ in range(2)]
    for task in sorted(published, key=lambda task: task.payload[0]):
        expires = task.headers["expires"] and datetime.fromisoformat(task.headers["expires"])
        hours = expires and round((expires - datetime.now(UTC)) / timedelta(hours=1))
        print("Celery:", task.payload[0], task.properties["priority"], hours, task.headers["eta"])


@message("stock", key="product", version="version")
@dataclass
class Stock:
    product: str
    version: int


def stock(message_id, version, **fields):
    payload = json.dumps({"product": "tea", "version": version}).encode()
    return Message(**{"id": message_id, "type": "stock", "payload": payload} | fields)


def no_field(_delivery):
    raise KeyError("id")


async def rules():
    by_body = {"key_from": ids.body("product"), "version_from": ids.body("version")}
    unknown = stock("b", 2, type="counted")
    cases = {
        "the class's version": ({"versions": IgnoreStale()}, [stock("a", 2), stock("b", 1)]),
        "the producer's own key": (
            {"versions": IgnoreStale()},
            [stock("a", 2, key="shelf"), stock("b", 1, key="shelf")],
        ),
        "and key_from": (
            {"versions": IgnoreStale(), "key_from": ids.body("product")},
            [stock("a", 2, key="shelf"), stock("b", 1, key="shelf")],
        ),
        "version_from": (
            {"versions": IgnoreStale(), "version_from": ids.header("Seq")},
            [stock("a", 1, headers={"seq": "9"}), stock("b", 2, headers={"seq": "8"})],
        ),
        "first=0": ({"versions": ParkGaps(first=0)}, [stock("a", 0), stock("b", 2)]),
        "first=None": ({"versions": ParkGaps(first=None)}, [stock("a", 7), stock("b", 8)]),
        "an ignored type leaves no gap": (
            {"versions": ParkGaps(), "errors": {UnknownType: "ignore"}} | by_body,
            [stock("a", 1), unknown, stock("c", 3)],
        ),
        "an unknown type blocks its key": (by_body, [unknown, stock("c", 3)]),
        "but no unknown key": ({}, [unknown, stock("c", 3)]),
        "a rule raises, Exception": ({"ids": no_field, "errors": {Exception: "ignore"}}, [unknown]),
        "a rule raises, its base": (
            {"ids": no_field, "errors": {LookupError: "ignore"}},
            [unknown],
        ),
        "key_from raises": ({"key_from": no_field}, [stock("a", 1)]),
        "type_from raises": ({"type_from": no_field}, [stock("a", 1)]),
        "a copied id": ({}, [stock("copied", 1)]),
    }
    for title, (options, messages) in cases.items():
        async with Postroom(Settings(store="memory:", broker="memory:"), observers=[]) as app:
            consumer = app.consumer("stock", begin=app.store.begin, **options)
            consumer.on(Stock)(lambda _stock: None)
            with app.store.begin() as transaction:
                Inbox(app.store, "stock").first(transaction, "copied")
            results = await deliver(consumer, *messages)
            dead = await app.store.find(Query(states=[State.DEAD]), limit=9)
            print(f"{title}:", *results, f"({len(dead)} dead)")


for part in [sending, receiving, celery_tasks, rules]:
    asyncio.run(part())
