"""Incoming webhooks, signed by their senders' own libraries."""

import asyncio
import json
import subprocess
import sys
import time
from contextlib import contextmanager
from datetime import UTC, datetime
from urllib.parse import urlencode

import flask
import httpx
import pytest
from fastapi import FastAPI
from flask_sqlalchemy import SQLAlchemy
from standardwebhooks import Webhook

from postroom import Query, State
from postroom.errors import SettingsError
from postroom.integrations.flask import FlaskPostroom
from postroom.testing.harness import Harness
from postroom.webhooks import (
    Endpoint,
    GitHub,
    StandardWebhooks,
    Stripe,
    WebhookReceiver,
    WebhookSender,
    new_secret,
)
from tests.support.waiting import until
from tests.support.webhooks import BODY, SECRET, github, stripe


def standard(body=BODY, age=0, message_id="evt_1"):
    at = int(time.time() - age)
    signature = Webhook(SECRET).sign(message_id, datetime.fromtimestamp(at, UTC), body)
    return {
        "Webhook-Id": message_id,
        "webhook-timestamp": str(at),
        "webhook-signature": f"v2,x {signature}",
    }


SIGNERS = {StandardWebhooks: standard, Stripe: stripe, GitHub: github}


def client_of(receiver):
    api = FastAPI()
    api.add_route("/hook", receiver)
    return httpx.AsyncClient(transport=httpx.ASGITransport(api), base_url="http://localhost")


@pytest.mark.parametrize("driver", ["sqlite", "sqlite+aiosqlite"])
@pytest.mark.parametrize("scheme", SIGNERS)
async def test_duplicates_are_answered_and_handled_once(make_app, scheme, driver):
    app, handled = make_app(driver), []
    receiver = WebhookReceiver(app, "source", scheme(new_secret(), SECRET))

    async def handle(event):
        handled.append(event)

    receiver.on("paid", into=dict)(handled.append if driver == "sqlite" else handle)
    async with app, client_of(receiver) as client:

        async def post():
            return (await client.post("/hook", content=BODY, headers=SIGNERS[scheme]())).status_code

        assert await post() == 503  # no tables yet
        await app.store.migrate()
        assert await asyncio.gather(post(), post()) == [200, 200]
        (row,) = await app.store.find(Query(), limit=100)
        assert (row.message.id, row.message.payload) == ("evt_1", BODY.encode())
        async with app.running_consumer(receiver.consumer):
            await until(lambda: handled)
        assert await post() == 200
        assert not await app.store.find(Query(), limit=100)

    assert handled == [json.loads(BODY)]


@pytest.mark.parametrize("scheme", SIGNERS)
async def test_a_refused_request_stores_nothing(make_app, scheme):
    async def endless():
        while True:
            yield b"x" * 50

    app, sign = make_app(), SIGNERS[scheme]
    requests = [(401, BODY + " ", sign()), (400, BODY, {}), (413, "x" * 101, sign("x" * 101))]
    requests += [(400, BODY, sign() | {name: b"\xff"}) for name in sign()]
    if scheme is not GitHub:
        requests += [(400, BODY, sign(age=age)) for age in (400, -400)]
    if scheme is Stripe:
        requests += [(400, body, sign(body)) for body in ("[]", '{"id": "\\u0000", "type": "a"}')]
    receiver = WebhookReceiver(app, "source", scheme(SECRET), max_body_bytes=100)
    async with app, client_of(receiver) as client:
        await app.store.migrate()
        for status, body, headers in (*requests, (413, endless(), sign())):
            assert (await client.post("/hook", content=body, headers=headers)).status_code == status
        assert (await client.get("/hook")).status_code == 405
        assert not await app.store.find(Query(), limit=100)


async def test_a_type_without_a_handler_is_a_dead_letter(make_app):
    app = make_app()
    receiver = WebhookReceiver(app, "source", Stripe(SECRET))
    receiver.on("other")(print)
    async with app:
        await app.store.migrate()
        receiver.receive(stripe(), BODY.encode())
        async with app.running_consumer(receiver.consumer):
            (row,) = await until(lambda: app.store.find(Query(states=[State.DEAD]), limit=100))

    assert "no handler takes paid" in row.error


async def test_a_commit_that_begin_hides_is_not_answered_with_200(make_app):
    @contextmanager
    def begin():
        try:
            with app.begin() as session:
                yield session
                session.commit_that_fails()
        except Exception:  # noqa: BLE001, S110
            pass

    async with make_app() as app:
        await app.store.migrate()
        receiver = WebhookReceiver(app, "source", Stripe(SECRET), begin=begin)

        assert receiver.receive(stripe(), BODY.encode()).status == 503


def test_each_harness_handles_the_same_id_once(make_app):
    app, handled = make_app(), []
    receiver = WebhookReceiver(app, "source", Stripe(SECRET))
    receiver.on("paid")(lambda message: handled.append(message.id))
    for _ in range(2):
        with Harness(app) as outbox:
            for _ in range(3):
                receiver.receive(stripe(), BODY.encode())
                outbox.drain()

    assert handled == ["evt_1"] * 2


def events_from(app, verifier, headers, body):
    handled = []
    receiver = WebhookReceiver(app, "source", verifier)
    receiver.on("paid", into=dict)(handled.append)
    with Harness(app) as outbox:
        assert receiver.receive(headers, body.encode()).status == 200
        outbox.drain()
    return handled


@pytest.mark.parametrize("size", [1_400_000, pytest.param(25_000_000, marks=pytest.mark.soak)])
async def test_a_large_github_event_is_handled(make_app, size):
    app, sizes = make_app(), []
    body = json.dumps({"text": "x" * size})
    receiver = WebhookReceiver(app, "source", GitHub(SECRET))
    receiver.on("paid", into=dict)(lambda event: sizes.append(len(event["text"])))
    async with app:
        await app.store.migrate()
        assert receiver.receive(github(body), body.encode()).status == 200
        async with app.running_consumer(receiver.consumer):
            await until(lambda: sizes)

    assert sizes == [size]


def test_the_header_names_of_svix(make_app):
    headers = {name.lower().replace("webhook", "svix"): text for name, text in standard().items()}

    assert events_from(make_app(), StandardWebhooks(SECRET), headers, BODY) == [json.loads(BODY)]


def test_only_half_an_emoji_is_replaced(make_app):
    body = r'{"\udc00": ["\ud83d", "\uD83Da", "\ud83d\ud83d\ude00", "\\ud83d\ude00", "\\\ud83d"]}'

    (event,) = events_from(make_app(), GitHub(SECRET), github(body), body)

    assert event == {"\ufffd": ["\ufffd", "\ufffda", "\ufffd😀", "\\ud83d\ufffd", "\\\ufffd"]}


def test_githubs_form_encoding_and_ping():
    form = urlencode({"payload": BODY})

    assert GitHub(SECRET).verify(github(form), form.encode()).payload == BODY.encode()
    assert GitHub(SECRET).verify(github(event="ping"), BODY.encode()) is None


@pytest.mark.parametrize("secret", ["", " ", None])
@pytest.mark.parametrize("scheme", SIGNERS)
def test_an_empty_secret_is_refused(scheme, secret):
    with pytest.raises(SettingsError, match="secret"):
        scheme(secret)


@pytest.mark.parametrize("reads_first", [False, True])
def test_flask_sends_to_itself(tmp_path, reads_first):
    web, handled = flask.Flask("shop"), []
    web.config.update(
        SQLALCHEMY_DATABASE_URI=f"sqlite:///{tmp_path}/shop.db", POSTROOM_BROKER="memory:"
    )
    postroom = FlaskPostroom(db := SQLAlchemy(web), web)
    receiver = WebhookReceiver(postroom, "source", StandardWebhooks(SECRET))
    receiver.on("paid", into=dict)(lambda event: handled.append(event["data"]))
    web.post("/hook")(receiver.flask_view)
    web.before_request(lambda: (reads_first and flask.request.get_data() and None) or None)

    def forward(request):
        reply = web.test_client().post(
            "/hook", data=request.content, headers=standard(request.content.decode())
        )
        return httpx.Response(reply.status_code)

    webhooks = WebhookSender(
        postroom,
        lookup=lambda name: Endpoint(name, f"http://{flask.current_app.name}.test", SECRET),
        transport=lambda: httpx.MockTransport(forward),
        resolver=lambda _: ["192.0.2.1"],
        allow_private=True,
    )
    with Harness(postroom.for_app(web)) as outbox, web.app_context():
        webhooks.send(db.session, {"cents": 1}, type="paid", to="self")
        db.session.commit()
        outbox.drain()
        db.engine.dispose()

    assert handled == [{"cents": 1}]


DJANGO = """
import django, httpx
from django.conf import settings

settings.configure(
    ALLOWED_HOSTS=["*"],
    DATABASES={"default": {
        "ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db", "ATOMIC_REQUESTS": True
    }},
    INSTALLED_APPS=["postroom.integrations.django"],
    MIDDLEWARE=["django.middleware.csrf.CsrfViewMiddleware"],
    POSTROOM={"consumers": ["__main__:receiver.consumer", "__main__:webhooks.consumer"]},
    ROOT_URLCONF="__main__",
    SECRET_KEY="test",
)
django.setup()

from django.core.management import call_command
from django.db import connection
from django.test import Client
from django.urls import path
from postroom.integrations.django import DjangoPostroom, put
from postroom.webhooks import *

def lookup(name):
    connection.cursor().execute("select 1")
    return Endpoint(name, "http://crm.test", secret)

secret, body = new_secret(), b'{"type": "paid"}'
transport = httpx.MockTransport(lambda request: print(request.content) or httpx.Response(200))
webhooks = WebhookSender(
    DjangoPostroom(), lookup=lookup, transport=lambda: transport,
    resolver=lambda _: ["192.0.2.1"], allow_private=True,
)
receiver = WebhookReceiver(DjangoPostroom(), "source", StandardWebhooks(secret))
receiver.on("paid")(lambda _: put(*webhooks.messages({}, type="forwarded", to="crm")))
urlpatterns = [path("hook", receiver.django_view)]

call_command("migrate", verbosity=0)
client, headers = Client(enforce_csrf_checks=True), StandardWebhooks(secret).sign("1", body)
for content in (body, body, b"{}", bytes(2**20 + 1)):
    print(client.post("/hook", content, "application/json", headers=headers).status_code)
call_command("postroom", "run", "--until-empty")
"""


@pytest.mark.slow
def test_django_receives_and_forwards(tmp_path):
    command = [sys.executable, "-c", DJANGO]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert result.stdout.split()[:4] == ["200", "200", "401", "413"], result.stderr
    assert result.stdout.count("forwarded") == 1, result.stderr
