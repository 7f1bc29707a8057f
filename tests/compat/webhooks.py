"""Queue outgoing webhooks and store received ones, in a SQLite database. Nothing connects."""

import hmac
import json
from base64 import b64encode
from functools import partial
from unittest.mock import patch

import httpx

from postroom.webhooks import (
    Endpoint,
    GitHub,
    StandardWebhooks,
    Stripe,
    WebhookReceiver,
    WebhookSender,
)
from tests.compat import data, databases

KEY = b"a key for compatibility tests"
SECRET = "whsec_" + b64encode(KEY).decode()
ENDPOINT = Endpoint("Zürich", "http://127.0.0.1/hook", SECRET)
EVENT_TYPE = "invoice.paid"
_SIGNED_AT = int(data.START.timestamp())
_FOREVER = "36500d"
VERIFIERS = {
    "standard": StandardWebhooks(SECRET, tolerance=_FOREVER),
    "stripe": Stripe(SECRET, tolerance=_FOREVER),
    "github": GitHub(SECRET),
}
_QUERIES = {
    "ids and first bodies": (
        "select consumer, message_key, message_id from postroom_inbox "
        "where message_id like 'postroom:webhook-%' order by message_id"
    )
}


def signed_request(scheme, event_id, city="Köln"):
    """Return the headers and body that the scheme's sender would post."""
    body = json.dumps({"id": event_id, "type": EVENT_TYPE, "city": city}, ensure_ascii=False)
    if scheme == "standard":
        with patch("time.time", return_value=_SIGNED_AT):
            headers = StandardWebhooks(SECRET).sign(event_id, body.encode())
    elif scheme == "stripe":
        digest = hmac.digest(SECRET.encode(), f"{_SIGNED_AT}.{body}".encode(), "sha256")
        headers = {"Stripe-Signature": f"t={_SIGNED_AT},v1={digest.hex()}"}
    else:
        digest = hmac.digest(SECRET.encode(), body.encode(), "sha256")
        headers = {
            "X-Hub-Signature-256": f"sha256={digest.hex()}",
            "X-GitHub-Event": EVENT_TYPE,
            "X-GitHub-Delivery": event_id,
        }
    return {"headers": headers, "body": body}


def receiver(app, begin, scheme, handled, **options):
    """Return a receiver that appends the id of each event that it handles to `handled`."""
    made = WebhookReceiver(app, scheme, VERIFIERS[scheme], begin=begin, **options)
    made.on(EVENT_TYPE, into=dict)(lambda event, _context: handled.append(event["id"]))
    return made


def sender(app, begin, requests):
    """Return a sender that appends its requests to `requests`."""

    def answer(request):
        requests.append(request)
        return httpx.Response(200)

    return WebhookSender(
        app,
        begin=begin,
        lookup={ENDPOINT.name: ENDPOINT}.get,
        allow_private=True,
        transport=partial(httpx.MockTransport, answer),
    )


def post(to, request):
    return to.receive(request["headers"], request["body"].encode()).status


async def fill(path):
    """Each receiver has handled one webhook and stored another; two wait to be sent."""
    requests = {}
    async with data.application(path) as (app, begin):
        for scheme in VERIFIERS:
            handled = []
            receiving = receiver(app, begin, scheme, handled)
            requests[scheme] = {name: signed_request(scheme, name) for name in ("old", "pending")}
            assert post(receiving, requests[scheme]["old"]) == 200
            await data.consume_until(receiving.consumer)
            assert post(receiving, requests[scheme]["pending"]) == 200
            assert handled == ["old"]
        sending = sender(app, begin, [])
        with begin() as connection:
            sending.send(connection, data.ORDER, to=ENDPOINT.name)
            sending.send(connection, {"city": "Köln"}, type="shop.shipped", to=ENDPOINT.name)
        stored = await data.stored_messages(app.store)
        return {"received": requests, "stored": stored} | databases.read_rows(begin, _QUERIES)
