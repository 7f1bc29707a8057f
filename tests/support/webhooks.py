"""Send webhooks, and sign those of Stripe and GitHub."""

import hmac
import time
from contextlib import asynccontextmanager

import httpx
from stripe import WebhookSignature

from postroom.testing.harness import Harness
from postroom.webhooks import Endpoint, WebhookSender, new_secret
from tests.consumer.conftest import SHORT, OrderPlaced

SECRET = new_secret()
BODY = '{"id": "evt_1",  "type": "paid", "name": "ü"}'
OLD, NEW = new_secret(), new_secret()
PUBLIC = "93.184.216.34"


def stripe(body=BODY, age=0):
    at = int(time.time() - age)
    header = f"t={at},v1=00,v1={WebhookSignature._compute_signature(f'{at}.{body}', SECRET)}"
    assert WebhookSignature.verify_header(body, header, SECRET, tolerance=None)
    return {"Stripe-Signature": header}


def github(body=BODY, event="paid"):
    signature = "sha256=" + hmac.digest(SECRET.encode(), body.encode(), "sha256").hex()
    return {"x-hub-signature-256": signature, "x-github-event": event, "x-github-delivery": "evt_1"}


def endpoint(name, **options):
    return Endpoint(
        name, f"https://ann:pass%40word@{name}.test:8443/token?a=b", f"{OLD} {NEW}", **options
    )


def sender(app, respond, **options):
    defaults = {"resolver": lambda _: [PUBLIC], "lookup": endpoint, "retry": SHORT}
    return WebhookSender(app, transport=lambda: httpx.MockTransport(respond), **defaults | options)


def send(app, webhooks, number=1, to="crm"):
    with app.begin() as session:
        return webhooks.send(session, OrderPlaced("ü", number), to=to)


async def deliver(app, webhooks, **options):
    with Harness(app) as outbox:
        messages = send(app, webhooks, **options)
        await outbox.drain_async()
    return messages


@asynccontextmanager
async def running(app):
    async with app:
        await app.store.migrate()
        async with app.running_consumer(app.consumers[0]):
            yield
