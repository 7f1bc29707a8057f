"""Outgoing webhooks; requests go to a mock transport, or to a server on loopback."""

import asyncio
import json
import threading
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from types import SimpleNamespace

import httpx
import pytest
from pydantic import BaseModel, Field, computed_field
from standardwebhooks import Webhook

from postroom import Query, RetryAfter, RetryPolicy, Settings, State
from postroom.consumer.derived import failure_policy
from postroom.desk.desk import Desk
from postroom.errors import HandlerTimeout, InvalidMessage, SettingsError
from postroom.operations import Operations
from postroom.store.outcome import Dead
from postroom.testing.clock import ManualClock
from postroom.webhooks import Endpoint, WebhookSender
from postroom.webhooks.errors import WebhookFailed
from tests.consumer.conftest import SHORT
from tests.support.waiting import until
from tests.support.webhooks import NEW, OLD, PUBLIC, deliver, endpoint, running, send, sender


async def test_the_reference_library_accepts_either_secret(make_app):
    app, requests = make_app(), []

    async def lookup(name):
        return endpoint(name)

    webhooks = sender(
        app, lambda request: requests.append(request) or httpx.Response(204), lookup=lookup
    )

    (message,) = await deliver(app, webhooks)

    (request,) = requests
    for secret in (OLD, NEW):
        event = Webhook(secret).verify(request.content, dict(request.headers))
        assert (event["type"], event["data"]["customer"]) == ("shop.order-placed", "ü")
    assert request.headers["webhook-id"] == message.id
    assert request.url == f"https://{PUBLIC}:8443/token?a=b"
    assert (request.headers["host"], request.extensions["sni_hostname"]) == (
        "crm.test:8443",
        "crm.test",
    )
    assert request.headers["authorization"] == "Basic YW5uOnBhc3NAd29yZA=="


async def test_the_timeline_has_each_status_and_the_database_no_secret(make_app, tmp_path):
    app, statuses, ids = make_app(), [302, 500, 201], set()

    def respond(request):
        ids.add(request.headers["webhook-id"])
        return httpx.Response(statuses.pop(0), headers={"location": "https://other.test/"})

    webhooks = sender(app, respond)
    async with running(app):
        (message,) = send(app, webhooks)
        await until(lambda: not statuses)
    async with app:
        steps = (await Operations(app).timeline(message.id)).steps

    assert [step.error or step.text for step in steps] == [
        "HTTP 302",
        "HTTP 500",
        "HTTP 201 from crm for shop.order-placed",
        "handled",
    ]
    assert ids == {message.id}
    stored = (tmp_path / "shop.db").read_bytes()
    assert not [text for text in (OLD, "/token", "pass%40") if text.encode() in stored]


async def test_hung_and_gone_endpoints_delay_no_other(make_app):
    app, hosts, repaired = make_app(), [], asyncio.Event()

    async def respond(request):
        hosts.append(host := request.headers["host"].partition(".")[0])
        if host == "hung":
            await repaired.wait()
        return httpx.Response(410 if host == "gone" and not repaired.is_set() else 200)

    webhooks, dead = sender(app, respond, concurrency=2, timeout=None), Query(states=[State.DEAD])
    async with running(app):
        for number in range(5):
            send(app, webhooks, number, to=["hung", "gone", "well"])
        await until(lambda: hosts.count("well") == 5 and app.store.find(dead, limit=100))
        assert (hosts.count("hung"), hosts.count("gone")) == (1, 1)
        repaired.set()
        await Desk(app.store).replay(dead)
        await until(lambda: (hosts.count("hung"), hosts.count("gone")) == (5, 6))


@pytest.mark.parametrize(("header", "seconds"), [("60", 60), ("999999999", 86400), ("soon", 0.005)])
async def test_retry_after(make_app, header, seconds):
    app = make_app()
    webhooks = sender(app, lambda _: httpx.Response(429, headers={"retry-after": header}))

    with pytest.raises(RetryAfter, match="HTTP 429") as raised:
        await deliver(app, webhooks)

    assert raised.value.delay == timedelta(seconds=seconds)


@pytest.mark.parametrize(("held_days", "asked_hours"), [(0, 24), (10, 24), (0, 20)])
async def test_retry_after_does_not_extend_the_three_days(make_app, held_days, asked_hours):
    app, clock, waited = make_app(), ManualClock(), timedelta()
    response = httpx.Response(429, headers={"retry-after": str(asked_hours * 3600)})
    webhooks = sender(app, lambda _: response, retry=RetryPolicy.lasting("3d"), clock=clock)
    (message,) = webhooks.messages({}, type="paid", to="crm")
    (handler,) = webhooks.consumer.handlers
    clock.advance(timedelta(held_days))

    for attempt in range(1, 200):
        with pytest.raises((RetryAfter, WebhookFailed), match="HTTP 429") as raised:
            await handler(message, SimpleNamespace(attempt=attempt, run_sync=asyncio.to_thread))
        outcome = failure_policy(webhooks.consumer).store(raised.value, attempt)
        if isinstance(outcome, Dead):
            break
        clock.advance(outcome.delay)
        waited += outcome.delay

    assert waited == timedelta(days=3)


async def test_a_webhook_is_dead_when_its_period_ends(make_app):
    app = make_app()
    response = httpx.Response(429, headers={"retry-after": "86400"})
    retry = RetryPolicy.lasting("50ms", backoff=SHORT.backoff)
    webhooks = sender(app, lambda _: response, retry=retry)
    async with running(app):
        send(app, webhooks)
        (row,) = await until(lambda: app.store.find(Query(states=[State.DEAD]), limit=100))

    assert row.error.startswith("HTTP 429")


@pytest.mark.parametrize("in_settings", [True, False])
async def test_an_endpoint_gets_its_concurrency_and_no_more(make_app, in_settings):
    wide, hosts, repaired = endpoint("wide", concurrency=3), [], asyncio.Event()
    app = make_app(webhooks=[wide] if in_settings else [])

    async def respond(request):
        hosts.append(host := request.headers["host"].partition(".")[0])
        if host == "wide":
            await repaired.wait()
        return httpx.Response(200)

    webhooks = sender(app, respond, concurrency=5, timeout=None)
    async with running(app):
        for number in range(8):
            send(app, webhooks, number, to=["wide" if in_settings else wide, "well"])
        try:
            await until(lambda: (hosts.count("wide"), hosts.count("well")) == (3, 8))
        finally:
            repaired.set()
        await until(lambda: hosts.count("wide") == 8)


async def test_one_endpoints_hung_lookups_delay_no_other(make_app):
    app, hosts, names, repaired = make_app(), [], [], threading.Event()

    def lookup(name):
        names.append(name)
        if name == "wide":
            repaired.wait()
        return endpoint(name)

    def respond(request):
        hosts.append(request.headers["host"])
        return httpx.Response(200)

    webhooks = sender(app, respond, lookup=lookup, timeout=None)
    async with running(app):
        try:
            for number in range(6):
                send(app, webhooks, number, to=endpoint("wide", concurrency=6))
            await until(lambda: names)
            send(app, webhooks, to="well")
            await until(lambda: hosts == ["well.test:8443"])
        finally:
            repaired.set()


@pytest.mark.parametrize(
    "address",
    [
        *(
            "127.0.0.1",
            "10.0.0.1",
            "169.254.1.1",
            "100.64.0.1",
            "0.0.0.1",
            "224.0.0.1",
            "::1",
            "::",
        ),
        *(
            "fd00::1",
            "fe80::1%eth0",
            "fec0::1",
            "::ffff:10.0.0.1",
            "64:ff9b::a00:1",
            "2002:a00:1::",
        ),
    ],
)
async def test_a_lookup_may_not_reach_a_private_address(make_app, address):
    app, requests = make_app(), []
    options = {"resolver": lambda _: [PUBLIC, address], "allow_private": ["10.1.0.0/16"]}

    with pytest.raises(WebhookFailed, match="not public"):
        await deliver(app, sender(app, requests.append, **options))

    assert not requests


async def test_the_settings_and_allowed_networks_may_be_private(make_app):
    app, hosts = make_app(webhooks=[endpoint("own")]), []

    def respond(request):
        hosts.append(request.url.host)
        if ":" in request.url.host:
            raise httpx.ConnectError("no IPv6")
        return httpx.Response(200)

    resolver = {"own.test": ["fd00::1", "10.0.0.1"], "crm.test": ["10.1.0.1"]}.get
    webhooks = sender(app, respond, resolver=resolver, allow_private=["10.1.0.0/16"])
    await deliver(app, webhooks, to=["own", "crm"])

    assert hosts == ["fd00::1", "10.0.0.1", "10.1.0.1"]


@pytest.mark.parametrize(
    ("head", "timeout", "error"),
    [
        (b"HTTP/1.1 500 X\r\n\r\n", 60, "^HTTP 500\nx{200}$"),
        (b"HTTP/1.1 200 OK\r\na: ", 0.2, "timeout"),
    ],
)
async def test_an_endless_response_is_cut_off(make_app, head, timeout, error):
    async def serve(_reader, writer):
        writer.write(head)
        with suppress(OSError, asyncio.CancelledError):
            while True:
                writer.write(b"x" * 99)
                await writer.drain()
                await asyncio.sleep(0.01)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        app = make_app(webhooks=[Endpoint("crm", url, NEW)])
        with pytest.raises((RetryAfter, HandlerTimeout), match=error):
            await deliver(app, WebhookSender(app, timeout=timeout))


async def test_an_endpoint_gets_only_its_types(make_app):
    app, hosts = make_app(webhooks=[endpoint("tax", types=("billing.*",))]), []

    def lookup(name):
        return endpoint(name, types=("shop.*",) if name == "crm" else ("billing.*",))

    def respond(request):
        hosts.append(request.headers["host"])
        return httpx.Response(204)

    webhooks = sender(app, respond, lookup=lookup)
    messages = await deliver(app, webhooks, to=["tax", "crm", "bank", lookup("ledger")])

    assert [message.key for message in messages] == ["crm", "bank"]
    assert hosts == ["crm.test:8443"]


class Line(BaseModel):
    """A model whose own JSON differs from what it reads."""

    net: int = Field(serialization_alias="netAmount")

    @computed_field
    def gross(self) -> int:
        """The amount with tax."""
        return self.net * 2


@dataclass
class Invoice:
    """Another class with a model in it."""

    line: Line


def test_a_model_is_sent_as_its_own_json(make_app, caplog):
    webhooks, line = sender(make_app(), print), Line(net=5)

    (alone,) = webhooks.messages(line, type="paid", to="crm")
    (nested,) = webhooks.messages(Invoice(line), type="paid", to="crm")

    assert json.loads(alone.payload)["data"] == {"netAmount": 5, "gross": 10}
    assert json.loads(nested.payload)["data"] == {"line": {"netAmount": 5, "gross": 10}}
    assert not caplog.records


async def test_the_settings_choose_the_endpoints(make_app):
    table = {"url": "https://crm.test", "secret_env": "UNSET_SECRET"}
    tables = [
        {"name": "crm", **table},
        {"name": "tax", "types": ["billing.*"], "concurrency": 2, **table},
    ]
    app = make_app(settings=Settings.from_mapping({"webhooks": tables}, environ={}))
    webhooks = sender(app, print, lookup=None)

    assert [message.key for message in webhooks.messages({}, type="shop.paid")] == ["crm"]
    with pytest.raises(InvalidMessage, match="did you mean 'crm'"):
        webhooks.messages({}, type="shop.paid", to="cmr")
    with pytest.raises(WebhookFailed, match="UNSET_SECRET"):
        await deliver(app, webhooks)


@pytest.mark.parametrize(
    "change",
    [{"url": "ftp://hunter2"}, {"secret_env": "A"}, {"secret": ["hunter2"]}, {"concurrency": 0}],
)
def test_a_wrong_endpoint_is_refused_without_its_secret(change):
    table = {"name": "crm", "url": "https://crm.test/hunter2", "secret": "hunter2"} | change

    with pytest.raises(SettingsError, match=r"webhooks\[0\]") as raised:
        Settings.from_mapping({"webhooks": [table]}, environ={})

    assert "hunter2" not in str(raised.value)
