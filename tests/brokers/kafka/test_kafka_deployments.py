"""Kafka as it is deployed: large and compressed records, null headers, OAuth."""

import base64
import json
import random
import threading
import time
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer

from postroom.errors import BrokerUnavailable, RefusedForGood
from postroom.testing.conformance.broker_stage import drain, receive
from tests.brokers.kafka.fixtures import everything, kinds, make_topic, message, outcome, put

NOISE = random.Random(1).randbytes(2_000_000)  # noqa: S311 - test data
LARGE = {"max.message.bytes": "5000000"}


async def rejected(broker, log, value, *, config=None, header=b"7"):
    """Reject one gzip-compressed record; return the records of the dead-letter topic."""
    topic = make_topic(log.servers, f"{log.prefix}orders", config=config)
    await broker.open()
    await broker.apply_topology({"billing": [topic]})
    producer = Producer(
        {"bootstrap.servers": log.servers, "compression.type": "gzip", "message.max.bytes": 10**7}
    )
    producer.produce(topic, value, b"k", headers=[("tenant", header)])
    assert producer.flush(30) == 0
    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        await (await receive(box)).reject("never")
    return everything(log.servers, f"{log.prefix}billing.dead")


@pytest.mark.soak
@pytest.mark.parametrize(
    ("value", "config"), [(b"x" * 2_000_000, None), (NOISE, LARGE)], ids=["gzip", "large topic"]
)
async def test_a_large_record_is_dead_lettered_whole(kafka_client, log, value, config):
    [letter] = await rejected(kafka_client(), log, value, config=config)

    assert (letter.key(), letter.value(), letter.headers()[0]) == (b"k", value, ("tenant", b"7"))


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize(
    "header",
    [pytest.param(b"7", id="value"), pytest.param(NOISE, id="header")],
)
async def test_a_record_over_the_dead_letter_limit_is_split(kafka_client, log, header):
    make_topic(log.servers, f"{log.prefix}billing.dead", config={"max.message.bytes": "300000"})

    *parts, letter = await rejected(kafka_client(), log, NOISE, config=LARGE, header=header)

    headers = dict(letter.headers())
    assert b"".join(part.value() for part in parts) == NOISE
    assert {part.key() for part in parts} == {f"{log.prefix}orders/0/0".encode()}
    assert (headers["postroom-parts"], headers["postroom-reason"]) == (b"10", b"never")
    assert ("postroom-truncated" in headers) is (header is NOISE)
    assert ("tenant" in headers) is (header is not NOISE)


async def test_with_compression_the_compressed_size_counts(kafka_client, log):
    topic = make_topic(log.servers, f"{log.prefix}orders")
    broker = kafka_client(f"{log.url}?linger.ms=1&acks=all", compression="zstd")
    await broker.open()
    payloads = (b"{}", bytes(2_000_000), NOISE, b"{}")

    sent = [message("a", topic=topic, payload=payload) for payload in payloads]
    results = await outcome(broker, *sent, timeout=timedelta(seconds=60))

    assert kinds(results) == [None, None, RefusedForGood, None]


async def test_a_null_header_is_absent(kafka_client, log):
    topic = make_topic(log.servers, f"{log.prefix}orders")
    nulls = [(name, None) for name in ("request-id", "postroom-type", "postroom-topic")]
    put(log.servers, topic, b"{}", headers=[*nulls, ("empty", b"")])
    broker = kafka_client()
    await broker.open()

    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        found = (await receive(box)).message

    assert (found.type, found.topic, found.headers["empty"]) == (topic, topic, "")
    assert found.headers.keys() == {"empty", "postroom-fields"}


async def test_a_missing_topic_is_reported_and_not_created(kafka_client, log):
    topics = [make_topic(log.servers, f"{log.prefix}orders"), f"{log.prefix}new"]
    broker = kafka_client()
    await broker.open()

    await broker.check_subscription("billing", topics, repair=True)
    [found] = await broker.check_subscription("billing", topics, repair=False)

    assert topics[1] in found.problem
    assert "--apply" in found.fix


def token(_config=None):
    now = int(time.time())
    parts = ({"alg": "none"}, {"sub": "admin", "iat": now - 5, "exp": now + 600})
    encoded = (base64.urlsafe_b64encode(json.dumps(part).encode()).decode() for part in parts)
    return "".join(f"{part.rstrip('=')}." for part in encoded), now + 600.0


async def test_a_slow_token_callback_does_not_block_the_loop(kafka_client):
    go = threading.Event()
    config = {"oauth_cb": lambda _: go.wait(60) and token()}
    broker = kafka_client(config=config, connect_timeout=timedelta(seconds=0.1))
    await broker.open()

    try:
        with pytest.raises(BrokerUnavailable, match="oauth_cb returned no token"):
            await broker.ping()
    finally:
        go.set()


class TokenEndpoint(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        known = base64.b64decode(self.headers["Authorization"].split()[1]) == b"shop:s3cr3t"
        self.send_response(200 if known else 401)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps({"access_token": token()[0]}).encode())


@pytest.fixture
def token_url(monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with HTTPServer(("127.0.0.1", 0), TokenEndpoint) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}/token"
        server.shutdown()


@pytest.mark.soak
@pytest.mark.parametrize("source", ["callback", "oidc"])
async def test_login_with_oauthbearer(kafka_client, own_kafka, token_url, monkeypatch, source):
    topic = make_topic(own_kafka.servers, f"oauth-{source}")
    monkeypatch.setenv("POSTROOM_KAFKA_PASSWORD", "s3cr3t")
    config = {"sasl.oauthbearer.token.endpoint.url": token_url}
    broker = kafka_client(
        f"kafka://shop@127.0.0.1:{own_kafka.server.sasl_port}",
        sasl="OAUTHBEARER",
        config=config if source == "oidc" else {"oauth_cb": token},
    )
    await broker.open()

    assert await outcome(broker, message("a", topic=topic)) == [None]
    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        assert await drain(box, 1) == ["a"]


@pytest.mark.parametrize(
    ("option", "cause"),
    [
        ("linger.ms=30000", "linger.ms is 30000, but must be less than the publish timeout"),
        ("acks=all", "no memory"),
    ],
)
async def test_a_producer_that_cannot_be_created_is_an_outage(
    kafka_client, log, monkeypatch, option, cause
):
    def fail(_config):
        raise KafkaException(KafkaError(KafkaError._FAIL, cause))

    if "linger" not in option:
        monkeypatch.setattr("postroom.brokers.kafka.producer.Producer", fail)
    topic = make_topic(log.servers, f"{log.prefix}orders")
    await (broker := kafka_client(f"{log.url}?{option}")).open()

    [result] = await outcome(broker, message("a", topic=topic), timeout=timedelta(seconds=30))

    assert isinstance(result, BrokerUnavailable)
    assert cause in result.reason
