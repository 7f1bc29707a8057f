"""What a sender does with each response, and what a receiver answers and stores.

docs/guides/webhooks.md: "A 2xx response is a success, and 410 makes a dead letter at once. After
any other response, including a redirect, the webhook is retried for three days."
docs/guides/webhooks.md: "A dead letter disables its endpoint, whose later webhooks wait"
docs/guides/webhooks.md: "Its webhooks are spread over the ordering keys `crm#1` to `crm#8`"
docs/guides/webhooks.md: "A URL from `lookup` is not allowed to reach a private, loopback or
link-local address"
docs/reference/webhooks.md: "A response's `Retry-After` header can lengthen the next delay to at
most a day"
docs/guides/webhooks.md: "The receiver verifies the raw body, stores it under the id that the sender
gave the webhook, commits, and answers 200, also to a duplicate."
docs/reference/webhooks.md: "400 | A header or the id is missing, or the timestamp is off by more
than `tolerance` (5 minutes)."
docs/guides/webhooks.md: "A webhook whose type has no handler becomes a dead letter"
docs/reference/webhooks.md: "The first request is stored under GitHub's id, and a different request
with that id as `ID:DIGEST`."

Expected output:

    keys of an endpoint with concurrency: wide#1 wide#2 wide#3
    a type that no endpoint takes: []
    200: sent [1, 2]
    204: sent [1, 2]
    301: retried soon [1]
    400: retried soon [1]
    401: retried soon [1]
    404: retried soon [1]
    410: dead [1]
    429: retried soon [1]
    500: retried soon [1]
    503: retried soon [1]
    429-7200: retried in 2 h [1]
    429-900000: retried in 24 h [1]
    allowed: sent [3]
    private: retried soon []
    unknown: retried soon []
    behind the dead letter: [True, False]
    POST application/json type timestamp data True
    signed with both secrets: True
    standard, valid: 200
    standard, duplicate: 200
    standard, old secret: 200
    standard, no type: 200
    standard, svix: 200
    standard, 200 s old: 200
    standard, 310 s old: 400
    standard, 400 s ahead: 400
    standard, wrong secret: 401
    standard, no headers: 400
    standard, over 1 MiB: 413
    stripe, valid: 200
    stripe, 310 s old: 400
    github, ping: 200
    github, push: 200
    github, duplicate: 200
    github, other body: 200
    github, over 1 MiB: 200
    standard has w1=paid w2=paid w3=webhook w4=paid w5=paid
    stripe has evt_1=invoice.paid
    github has g1=push g1:DIGEST=push g2=push
    handled: w1 w2 w4 w5 ; dead: w3
    a scheme without its secret: SettingsError
"""

import asyncio
import base64
import hmac
import json
import re
import time
from collections import defaultdict

import httpx
from shell import eventually, raised

from postroom import Postroom, Query, Settings, State, events
from postroom.connections import sqlite3_transactions
from postroom.webhooks import (
    Endpoint,
    GitHub,
    StandardWebhooks,
    Stripe,
    WebhookReceiver,
    WebhookSender,
)

OLD, NEW = b"o" * 32, b"n" * 32
STATUSES = [200, 204, 301, 400, 401, 404, 410, 429, 500, 503]
begin = sqlite3_transactions("shop.db")


def secret(key):
    return "whsec_" + base64.b64encode(key).decode()


def signature(key, webhook_id, timestamp, body):
    digest = hmac.digest(key, f"{webhook_id}.{timestamp}.".encode() + body, "sha256")
    return "v1," + base64.b64encode(digest).decode()


async def sending():
    requests, outcomes = defaultdict(list), {}

    def respond(request):
        name = request.url.path.strip("/")
        requests[name].append(request)
        status, _, retry_after = name.partition("-")
        headers = {"location": "/200"} | ({"retry-after": retry_after} if retry_after else {})
        return httpx.Response(int(status) if status.isdigit() else 200, headers=headers)

    def observe(event):
        match event:
            case events.Committed():
                outcomes.setdefault(event.message.key, "sent")
            case events.DeadLettered():
                outcomes.setdefault(event.message.key, "dead")
            case events.HandlerFailed():
                seconds = event.delay.total_seconds()
                delay = "soon" if seconds <= 5 else f"in {seconds / 3600:.0f} h"
                outcomes.setdefault(event.message.key, f"retried {delay}")

    def endpoint(name, types, **options):
        rotated = f"{secret(OLD)} {secret(NEW)}"
        return Endpoint(name, f"https://crm.example/{name}", rotated, types=types, **options)

    def lookup(name):
        return (
            None
            if name == "unknown"
            else Endpoint(name, f"https://{name}.example/{name}", secret(NEW))
        )

    # The transport is a mock, so no address is ever connected to.
    addresses = {"private.example": ["10.2.0.1"], "allowed.example": ["10.1.0.1"]}
    names = [*map(str, STATUSES), "429-7200", "429-900000"]
    endpoints = [endpoint(name, ["shop.order-*"]) for name in names]
    endpoints.append(endpoint("wide", ["stock.*"], concurrency=3))
    app = Postroom(Settings(store="sqlite:///shop.db", webhooks=tuple(endpoints)), observers=[])
    sender = WebhookSender(
        app,
        begin=begin,
        lookup=lookup,
        allow_private=["10.1.0.0/16"],
        resolver=lambda host: addresses.get(host, ["192.0.2.1"]),
        transport=lambda: httpx.MockTransport(respond),
        observers=[observe],
    )
    customers = ["allowed", "private", "unknown"]
    async with app:
        await app.store.migrate()
        print(
            "keys of an endpoint with concurrency:",
            *sorted(
                {one.key for _ in range(200) for one in sender.messages({}, type="stock.counted")}
            ),
        )
        print("a type that no endpoint takes:", sender.messages({}, type="other"))
        with begin() as connection:
            sent = sender.send(connection, {"n": 1}, type="shop.order-placed")
            sender.send(connection, {"n": 2}, type="shop.order-paid")
            sender.send(connection, {"n": 3}, type="other", to=customers)
        async with app.running_consumer(sender.consumer):
            await eventually(lambda: len(outcomes) == len(names + customers))
            await eventually(lambda: len(requests["200"] + requests["204"]) == 4)
        left = await app.store.find(Query(key="410"), limit=9)
    for name in names + customers:
        numbers = sorted({json.loads(one.content)["data"]["n"] for one in requests[name]})
        print(f"{name}: {outcomes[name]}", numbers)
    print("behind the dead letter:", [entry.state is State.DEAD for entry in left])
    first = requests["200"][0]
    webhook_id, timestamp = first.headers["webhook-id"], first.headers["webhook-timestamp"]
    print(
        first.method,
        first.headers["content-type"],
        *json.loads(first.content),
        webhook_id in {one.id for one in sent},
    )
    expected = {signature(key, webhook_id, timestamp, first.content) for key in [OLD, NEW]}
    print("signed with both secrets:", set(first.headers["webhook-signature"].split()) == expected)


def standard(webhook_id, body, *, key=NEW, age=0):
    timestamp = int(time.time() - age)
    return {
        "webhook-id": webhook_id,
        "webhook-timestamp": str(timestamp),
        "webhook-signature": signature(key, webhook_id, timestamp, body),
    }


def stripe(body, *, age=0):
    timestamp = int(time.time() - age)
    digest = hmac.digest(b"whsec_stripe", f"{timestamp}.".encode() + body, "sha256")
    return {"stripe-signature": f"t={timestamp},v1={digest.hex()}"}


def github(delivery, event, body):
    digest = hmac.digest(b"github", body, "sha256").hex()
    return {
        "x-github-delivery": delivery,
        "x-github-event": event,
        "x-hub-signature-256": f"sha256={digest}",
    }


async def receiving():
    app = Postroom(Settings(store="sqlite:///shop.db"), observers=[])
    schemes = {
        "standard": StandardWebhooks(secret(OLD), secret(NEW)),
        "stripe": Stripe("whsec_stripe"),
        "github": GitHub("github"),
    }
    receivers = {
        name: WebhookReceiver(app, name, scheme, begin=begin) for name, scheme in schemes.items()
    }
    handled = []
    receivers["standard"].on("paid", into=dict)(
        lambda _event, context: handled.append(context.message.id)
    )
    paid, event = b'{"type": "paid"}', b'{"id": "evt_1", "type": "invoice.paid"}'
    large = b'"' + b"x" * 2**20 + b'"'
    svix = {name.replace("webhook", "svix"): text for name, text in standard("w4", paid).items()}
    cases = [
        ("standard", "valid", paid, standard("w1", paid)),
        ("standard", "duplicate", paid, standard("w1", paid)),
        ("standard", "old secret", paid, standard("w2", paid, key=OLD)),
        ("standard", "no type", b"{}", standard("w3", b"{}")),
        ("standard", "svix", paid, svix),
        ("standard", "200 s old", paid, standard("w5", paid, age=200)),
        ("standard", "310 s old", paid, standard("w6", paid, age=310)),
        ("standard", "400 s ahead", paid, standard("w6", paid, age=-400)),
        ("standard", "wrong secret", paid, standard("w7", paid, key=b"x" * 32)),
        ("standard", "no headers", paid, {}),
        ("standard", "over 1 MiB", large, standard("w8", large)),
        ("stripe", "valid", event, stripe(event)),
        ("stripe", "310 s old", event, stripe(event, age=310)),
        ("github", "ping", b"{}", github("g0", "ping", b"{}")),
        ("github", "push", b"{}", github("g1", "push", b"{}")),
        ("github", "duplicate", b"{}", github("g1", "push", b"{}")),
        ("github", "other body", b"[]", github("g1", "push", b"[]")),
        ("github", "over 1 MiB", large, github("g2", "push", large)),
    ]
    async with app:
        for name, title, body, headers in cases:
            async with httpx.AsyncClient(transport=httpx.ASGITransport(receivers[name])) as client:
                response = await client.post("http://shop/", content=body, headers=headers)
            print(f"{name}, {title}: {response.status_code}")
        for name in receivers:
            stored = [
                entry.message
                for entry in await app.store.find(Query(route=f"inbox:{name}"), limit=9)
            ]
            print(
                f"{name} has", *(f"{re.sub(':.+', ':DIGEST', one.id)}={one.type}" for one in stored)
            )
        dead = Query(route="inbox:standard", states=[State.DEAD])
        async with app.running_consumer(receivers["standard"].consumer):
            (letter,) = await eventually(lambda: app.store.find(dead, limit=9))
            await eventually(lambda: len(handled) == 4)
    print("handled:", *sorted(handled), "; dead:", letter.message.id)
    print("a scheme without its secret:", raised(WebhookReceiver, app, "bad", Stripe, begin=begin))


asyncio.run(sending())
asyncio.run(receiving())
