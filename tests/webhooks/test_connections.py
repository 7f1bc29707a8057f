"""The sender's own connections, with real TLS, a fake resolver and a fake connect."""

import asyncio
import re
import socket
import ssl
from contextlib import aclosing

import httpx
import pytest

from postroom import Query, RetryAfter, State
from postroom.errors import SettingsError
from postroom.testing.harness import Harness
from postroom.webhooks import Endpoint, WebhookSender
from postroom.webhooks.errors import WebhookFailed
from tests.consumer.conftest import SHORT
from tests.support.certificates import certificates
from tests.support.waiting import until
from tests.support.webhooks import NEW, deliver, running, send
from tests.webhooks.network import OK, Network

ALLOWED, PRIVATE = "127.0.1.1", "127.0.2.1"
CLOSING = b"HTTP/1.1 204 OK\r\nconnection: close\r\n\r\n"


@pytest.fixture(scope="module")
def tls():
    with certificates("DNS:crm.test,DNS:proxy.test") as folder, pytest.MonkeyPatch.context() as env:
        env.setenv("SSL_CERT_FILE", str(folder / "ca.pem"))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(folder / "server.pem", folder / "server.key")
        yield context


@pytest.fixture
async def network(tls, monkeypatch):
    loop = asyncio.get_running_loop()
    async with aclosing(Network(loop)) as fake:
        monkeypatch.setattr(loop, "create_connection", fake.create_connection)
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [])
        for address in (ALLOWED, PRIVATE, "crm.test"):
            await fake.listen(address, fake.endpoint, tls)
        yield fake


@pytest.fixture
def app(make_app, network):  # noqa: ARG001 - no sender runs without the fake connect
    return make_app(webhooks=[Endpoint("own", "https://crm.test/own", NEW)])


def sender(app, **options):
    defaults = {
        "lookup": lambda name: Endpoint(name, f"https://crm.test/{name}", NEW),
        "resolver": lambda _: [ALLOWED],
        "allow_private": ["127.0.1.0/24", "::1/128"],
        "retry": SHORT,
    }
    return WebhookSender(app, **defaults | options)


@pytest.mark.parametrize(
    ("response", "connects"),
    [
        pytest.param(OK, 1, id="plain"),
        pytest.param(b"HTTP/1.1 103 Hints\r\n\r\n" + OK, 1, id="hints"),
        pytest.param(CLOSING, 2, id="closing"),
        pytest.param(OK[:-1], 2, id="unfinished"),
        pytest.param(OK + OK, 2, id="answers-twice"),
    ],
)
async def test_a_connection_is_reused_after_one_whole_response(app, network, response, connects):
    network.respond = lambda _: response

    await deliver(app, sender(app), to=["a", "b"])

    assert (len(network.requests), len(network.connects)) == (2, connects)


async def test_a_connection_that_the_server_closed_costs_no_attempt(app, network):
    responses = [OK, None, OK]
    network.respond = lambda _: responses.pop(0)

    await deliver(app, sender(app), to=["a", "b"])

    assert network.requests[1] == network.requests[2]


def content_length(head):
    return int(re.search(rb"content-length: (\d+)", head)[1])


class EarlyEndpoint:
    """Answers after the request's head, and reads the body later, if at all."""

    def __init__(self, response, *, rest=b"", reads_body=True):
        self.response = response
        self.rest = rest
        self.reads_body = reads_body
        self.bodies = []

    async def serve(self, reader, writer):
        head = await reader.readuntil(b"\r\n\r\n")
        writer.transport.pause_reading()
        writer.write(self.response)
        await asyncio.sleep(0.15)  # a slow endpoint
        if self.reads_body:
            writer.write(self.rest)
            writer.transport.resume_reading()
            self.bodies.append(await reader.readexactly(content_length(head)))


async def deliver_large(app, network, endpoint, tls):
    """Return the body of a webhook that was posted to the endpoint, with TLS unless it is None."""
    await network.listen(ALLOWED, endpoint.serve, tls)
    url = "https://crm.test" if tls else "http://crm.test"
    webhooks = sender(app, lookup=lambda name: Endpoint(name, url, NEW))
    with Harness(app) as outbox:
        with app.begin() as session:
            (message,) = webhooks.send(session, {"text": "x" * 900_000}, type="report", to="crm")
        await outbox.drain_async()
    return message.payload


@pytest.mark.soak_except("closing-https", "late-body-http")
@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize(
    ("response", "rest"),
    [
        pytest.param(CLOSING, b"", id="closing"),
        pytest.param(OK, b"", id="keep-alive"),
        pytest.param(OK[:-1], OK[-1:], id="late-body"),
    ],
)
async def test_an_endpoint_that_answers_early_gets_the_whole_body(
    app, network, tls, monkeypatch, scheme, response, rest
):
    monkeypatch.setattr("postroom.webhooks.pool._IDLE_SECONDS", 0)
    endpoint = EarlyEndpoint(response, rest=rest)

    body = await deliver_large(app, network, endpoint, tls if scheme == "https" else None)

    await until(lambda: not network.open_connections)
    assert endpoint.bodies == [body]


class StreamingEndpoint:
    """Has the whole request in its buffers, as behind a proxy, and streams while it uses it."""

    def __init__(self):
        self.bodies = []

    async def serve(self, reader, writer):
        head = await reader.readuntil(b"\r\n\r\n")
        body = await reader.readexactly(content_length(head))
        writer.write(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")
        for _ in range(6):
            await asyncio.sleep(0.05)  # slow work
            writer.write(b"1\r\n.\r\n")
            await writer.drain()
        self.bodies.append(body)
        writer.write(b"0\r\n\r\n")


async def test_an_endpoint_that_streams_its_response_is_not_cut_off(app, network):
    endpoint = StreamingEndpoint()

    body = await deliver_large(app, network, endpoint, None)

    assert endpoint.bodies == [body]


async def test_an_early_success_does_not_count_if_the_body_never_arrives(app, network):
    endpoint = EarlyEndpoint(CLOSING, reads_body=False)

    with pytest.raises(httpx.WriteError, match="must read the body"):
        await deliver_large(app, network, endpoint, None)


async def test_an_early_refusal_counts_although_the_body_never_arrives(app, network):
    endpoint = EarlyEndpoint(OK.replace(b"200 OK", b"413 Too Large"), reads_body=False)

    with pytest.raises(RetryAfter, match="HTTP 413"):
        await deliver_large(app, network, endpoint, None)


@pytest.mark.soak
@pytest.mark.parametrize("limit", ["_IDLE_SECONDS", "_MAX_AGE_SECONDS", "_MAX_IDLE"])
async def test_connections_are_closed_at_each_limit(app, network, monkeypatch, limit):
    monkeypatch.setattr("postroom.webhooks.pool._IDLE_SECONDS", 3600)
    monkeypatch.setattr(f"postroom.webhooks.pool.{limit}", 0)

    await deliver(app, sender(app))

    await until(lambda: not network.open_connections)


@pytest.mark.soak
async def test_silent_addresses_do_not_hide_a_good_one(app, network):
    silent = ["127.0.1.2", "127.0.1.3", "127.0.1.4", "::1"]

    await deliver(app, sender(app, resolver=lambda _: [*silent, ALLOWED]))

    assert network.connects == ["127.0.1.2", "::1", "127.0.1.3", "127.0.1.4", ALLOWED]
    assert len(network.requests) == 1


@pytest.mark.parametrize("options", [{}, {"proxy": "http://proxy.test"}])
async def test_each_new_connection_is_checked(app, network, options):
    answers = [[ALLOWED], [PRIVATE]]
    network.respond = lambda _: CLOSING
    await network.listen("proxy.test", network.proxy)

    with pytest.raises(WebhookFailed, match="not public"):
        await deliver(app, sender(app, resolver=lambda _: answers.pop(0), **options), to=["a", "b"])

    assert PRIVATE not in network.connects
    assert len(network.requests) == 1


async def test_a_customer_does_not_get_an_unchecked_connection(app, network):
    with pytest.raises(WebhookFailed, match="not public"):
        await deliver(app, sender(app, resolver=lambda _: [PRIVATE]), to=["own", "customer"])

    assert len(network.requests) == 1


@pytest.mark.parametrize("options", [{}, {"proxy": "http://proxy.test"}])
async def test_each_name_at_an_address_needs_its_certificate(app, network, options):
    await network.listen("proxy.test", network.proxy)
    webhooks = sender(app, lookup=lambda name: Endpoint(name, f"https://{name}", NEW), **options)

    with pytest.raises(httpx.ConnectError, match=r"not valid for 'other\.test'"):
        await deliver(app, webhooks, to=["crm.test", "other.test"])

    assert len(network.requests) == 1


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_a_proxy_gets_the_checked_address_and_its_login(app, network, tls, scheme):
    await network.listen("proxy.test", network.proxy, tls if scheme == "https" else None)

    await deliver(app, sender(app, proxy=f"{scheme}://ann:pass%40word@proxy.test"), to=["a", "b"])

    (tunnel,) = network.tunnels
    assert tunnel.startswith(f"CONNECT {ALLOWED}:443 ")
    assert "proxy-authorization: Basic YW5uOnBhc3NAd29yZA==" in tunnel
    assert ["authorization" in head for head in network.requests] == [False, False]


async def test_a_proxy_resolves_the_names_that_need_no_check(app, network):
    await network.listen("proxy.test", network.proxy)

    await deliver(app, WebhookSender(app, proxy="http://proxy.test"), to="own")

    assert network.tunnels[0].startswith("CONNECT crm.test:443 ")


async def test_a_proxys_refusal_is_named(app, network):
    await network.listen("proxy.test", network.proxy)

    with pytest.raises(httpx.ProxyError, match=r"HTTP 403 to CONNECT \[::1\]:443"):
        await deliver(app, sender(app, proxy="http://proxy.test", resolver=lambda _: ["::1"]))


@pytest.mark.parametrize(
    "options", [{"proxy": "socks5://a:hunter2@b"}, {"proxy": "http://b", "transport": print}]
)
def test_a_proxy_that_would_not_be_used_is_refused(make_app, options):
    with pytest.raises(SettingsError, match="proxy") as raised:
        WebhookSender(make_app(), **options)

    assert "hunter2" not in str(raised.value)


async def test_the_status_delay_and_body_of_a_refusal_are_read(app, network):
    network.respond = lambda _: OK.replace(b"200 OK", b"429 Slow\r\nRetry-After: 60")

    with pytest.raises(RetryAfter, match="HTTP 429\nok") as raised:
        await deliver(app, sender(app))

    assert raised.value.delay.seconds == 60


@pytest.mark.soak
async def test_only_2xx_is_a_success_and_no_failure_stops_another_endpoint(app, network):
    responses = {
        "closes": None,
        "silent": b"",
        "only-continues": b"HTTP/1.1 100 Continue\r\n\r\n",
        "half-a-head": b"HTTP/1.1 200 OK\r\n",
        "no-http": b"220 mail\r\n\r\n",
        "upgrades": b"HTTP/1.1 101 Switching\r\n\r\n",
        "redirects": OK.replace(b"200 OK", b"302 Found\r\nlocation: /well"),
        "binary": b"HTTP/1.1 500 X\r\nretry-after: \xff\r\ncontent-length: 2\r\n\r\n\0\xff",
    }
    endpoints = {name: Endpoint(name, f"https://crm.test/{name}", NEW) for name in responses}
    endpoints |= {
        "deleted": None,
        "bad-secret": Endpoint("bad-secret", "https://crm.test", "short"),
        "bad-url": Endpoint("bad-url", "https://crm.test/\0", NEW),
        "no-dns": Endpoint("no-dns", "https://unknown.test", NEW),
    }
    failing = {*endpoints, "lookup-raises"}
    network.respond = lambda head: responses.get(head.split()[1][1:], OK)
    resolver = {"crm.test": [ALLOWED]}.__getitem__
    webhooks = sender(app, lookup=endpoints.__getitem__, resolver=resolver, timeout=1)

    async def only_the_failing_are_left():
        rows = {(row.message.key, row.state) for row in await app.store.find(Query(), limit=100)}
        return rows == {(name, State.DEAD) for name in failing}

    async with running(app):
        send(app, webhooks, to=[*failing, "own"])
        await until(only_the_failing_are_left)

    assert any(head.startswith("POST /own ") for head in network.requests)
