"""NATS as it is deployed: new topics, server limits, clusters, credentials, old versions."""

import asyncio
import base64
import json
import random

import nkeys
import pytest

from postroom.brokers.nats import NatsBroker
from postroom.errors import BrokerUnavailable, RefusedForGood
from postroom.lab.servers.proxy import Proxy
from postroom.testing.conformance.broker_stage import drain
from tests.brokers.nats.fixtures import SOON, kinds, message, outcome, receive
from tests.brokers.nats.own_server import TOPIC, client, opened, own, running, server
from tests.support.nats import Sandbox
from tests.support.waiting import until

__all__ = ["client", "own", "server"]
pytestmark = [pytest.mark.server, pytest.mark.usefixtures("own")]

NEW = "shop.order-paid"


def billing(broker):
    return broker.subscribe([TOPIC], group="billing", prefetch=64)


def account(settings):
    config = f"accounts {{ A {{ users: [{{user: ann, password: pw}}], {settings} }} }}"
    return running(config, user="ann:pw")


@pytest.mark.parametrize("others", [{}, {"audit": [NEW]}])
async def test_a_missing_topic_is_reported_and_repaired(client, server, others):
    broker = await opened(client(server.url))
    await broker.apply_topology(others)

    for _ in range(2):
        [found] = await broker.check_subscription("billing", [TOPIC, NEW], repair=False)
    assert await broker.check_subscription("billing", [NEW], repair=True) == []

    assert NEW in found.problem
    assert "--apply" in found.fix
    await outcome(broker, message("a", topic=TOPIC), message("b", topic=NEW))
    async with billing(broker) as box:
        assert await drain(box, 2) == ["a", "b"]


async def test_simultaneous_repairs_keep_all_topics(client, server):
    broker = await opened(client(server.url))
    topics = [f"new.{number}" for number in range(3)]

    await asyncio.gather(*(broker.check_subscription("billing", [t], repair=True) for t in topics))

    assert await broker.check_subscription("billing", [TOPIC, *topics], repair=False) == []


async def test_a_forbidden_repair_is_a_problem_and_the_rest_is_received(client):
    denied = '{publish: {deny: ["$JS.API.CONSUMER.CREATE.>", "$JS.API.STREAM.INFO.postroom"]}}'
    users = f"{{user: ann, password: pw}}, {{user: bob, password: pw, permissions: {denied}}}"
    with running(f"authorization {{ users: [{users}] }}", user="ann:pw") as made:
        admin = await opened(client(made.url))
        broker = client(made.url.replace("ann:", "bob:"))
        await broker.open()

        [found] = await broker.check_subscription("billing", [TOPIC, NEW], repair=True)

        assert "no permission" in found.problem
        await outcome(admin, message("a", topic=TOPIC))
        async with billing(broker) as box:
            assert await drain(box, 1) == ["a"]


@pytest.mark.parametrize(
    "limit",
    [
        "max_request_batch: 25",
        "max_request_batch: 1",
        "max_ack_pending: 100",
        'duplicate_window: "10s"',
    ],
)
async def test_server_limits_are_kept(client, tmp_path, limit):
    with running(f'jetstream {{ store_dir: "{tmp_path}", limits {{ {limit} }} }}') as made:
        await fills_its_prefetch(await opened(client(made.url)))


@pytest.mark.parametrize(
    "limit",
    [
        "max_bytes_required: true, max_file: 10M",
        "max_bytes_required: true, disk_max_stream_bytes: 1M",
        "max_ack_pending: 100",
    ],
)
async def test_account_limits_are_kept(client, limit):
    with account(f"jetstream {{ {limit} }}") as made:
        await opened(client(made.url))

        await fills_its_prefetch(await opened(client(made.url)))


@pytest.mark.parametrize(
    "limit", [{"max_expires": 10**9}, {"max_waiting": 1, "max_batch": 8}, {"max_bytes": 4096}]
)
async def test_consumer_limits_are_kept(client, server, limit):
    broker = await opened(client(server.url))
    api = await broker._consuming().api()
    config = (await api.consumer("postroom", "billing"))["config"]
    await api.delete_consumer("postroom", "billing")
    await api.upsert_consumer("postroom", config | limit)

    await fills_its_prefetch(broker)


async def fills_its_prefetch(broker):
    async with billing(broker) as box:
        for name in map(str, range(64)):
            assert await outcome(broker, message(name, topic=TOPIC)) == [None]
            delivery = await receive(box)
            assert delivery.message.id == name
        await delivery.retry(SOON, "not yet")
        await (await receive(box)).reject("never")


async def test_a_nearly_full_stream_is_reported(client, server):
    broker = await opened(client(server.url, max_bytes=10_000))
    assert await broker.diagnose() == []

    await outcome(broker, message("a", topic=TOPIC, payload=bytes(9000)))

    [found] = await broker.diagnose()
    assert "of 10000 bytes" in found.problem


async def test_a_message_over_the_accounts_limit_is_refused_for_good(client):
    with account("jetstream: enabled, limits { max_payload: 4096 }") as made:
        broker = await opened(client(made.url))

        results = await outcome(
            broker, message("a", topic=TOPIC, payload=bytes(5000)), message("b", topic=TOPIC)
        )

        assert kinds(results) == [RefusedForGood, None]


async def test_a_long_reason_gives_way_to_the_payload(client):
    with running("max_payload: 4096") as made:
        broker = await opened(client(made.url))
        sent = message("a", topic=TOPIC, payload=bytes(3000))
        await outcome(broker, sent)

        async with billing(broker) as box:
            await (await receive(box)).retry(SOON, "世" * 4000)
            await (await receive(box)).reject("世" * 4000)

        assert [letter.message for letter in await broker.dead_letters()] == [sent]


async def test_a_letter_too_large_for_its_stream_is_replayed_from_the_original(client, server):
    broker = await opened(client(server.url))
    api = await broker._consuming().api()
    await api.update_stream((await api.stream("postroom-dead"))["config"] | {"max_msg_size": 2000})
    sent = message("a", topic=TOPIC, key="k", payload=bytes(3000), headers={"tenant": "7"})
    await outcome(broker, sent)

    async with billing(broker) as box:
        await (await receive(box)).reject("never")
        await broker.replay_dead("billing")

        assert (await receive(box)).message == sent


async def test_a_message_with_a_huge_id_can_be_dead_lettered(client, server):
    broker = await opened(client(server.url))
    await Sandbox(server.url, "postroom", TOPIC).put(b"{}", headers={"Nats-Msg-Id": "%" * 60_000})

    async with billing(broker) as box:
        await (await receive(box)).reject("never")

    assert len(await broker.dead_letters()) == 1


async def test_the_senders_conditions_do_not_apply_to_copies(client, server):
    broker = await opened(client(server.url))
    headers = {
        "Nats-Msg-Id": "a",
        "Nats-Expected-Stream": "postroom",
        "Nats-Expected-Last-Sequence": "0",
        "Nats-Expected-Last-Subject-Sequence": "0",
    }
    await Sandbox(server.url, "postroom", TOPIC).put(b"{}", headers=headers)

    async with billing(broker) as box:
        for _ in range(2):
            await (await receive(box)).reject("Nats-Rollup: all")
            assert await broker.replay_dead("billing") == 1

        assert await drain(box, 1) == ["a"]


@pytest.mark.parametrize("fault", ["silence", "refuse"])
async def test_the_next_server_of_a_list_takes_over(client, server, monkeypatch, fault):
    monkeypatch.setattr(random, "sample", lambda servers, _: list(servers))
    with Proxy("127.0.0.1", server.port) as first:
        broker = await opened(client(f"nats://127.0.0.1:{first.port},{server.url}"))
        getattr(first, fault)()

        assert await outcome(broker, message("a", topic=TOPIC)) == [None]


async def test_an_old_server_is_refused_with_both_versions(client):
    async def greet(reader, writer):
        writer.write(b'INFO {"version": "2.9.10", "headers": true, "max_payload": 1048576}\r\n')
        await reader.readuntil(b"PING\r\n")
        writer.write(b"PONG\r\n")
        sent.append(await reader.read())
        writer.close()

    sent = []
    async with await asyncio.start_server(greet, "127.0.0.1", 0) as old:
        broker = client(f"nats://127.0.0.1:{old.sockets[0].getsockname()[1]}")

        with pytest.raises(BrokerUnavailable, match=r"NATS 2\.9\.10.* 2\.10 or newer"):
            await opened(broker)

        assert b"PUB" not in (await until(lambda: sent))[0]


def key_pair(prefix, number=0):
    return nkeys.from_seed(nkeys.encode_seed(bytes([prefix + number]) * 32, prefix))


def jwt(issuer, subject, **claims):
    def encoded(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    body = {"iss": issuer.public_key.decode(), "sub": subject.public_key.decode(), "iat": 1}
    parts = ({"typ": "JWT", "alg": "ed25519-nkey"}, {**body, "nats": {"version": 2, **claims}})
    signed = b".".join(encoded(json.dumps(part).encode()) for part in parts)
    return (signed + b"." + encoded(issuer.sign(signed))).decode()


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
async def test_login_with_a_credentials_file(client, tmp_path, newline):
    operator, user = key_pair(nkeys.PREFIX_BYTE_OPERATOR), key_pair(nkeys.PREFIX_BYTE_USER)
    system, shop = (key_pair(nkeys.PREFIX_BYTE_ACCOUNT, number) for number in (1, 2))
    free = {"subs": -1, "data": -1, "payload": -1, "conn": -1}
    tier = {"disk_storage": 10**7, "streams": 10, "consumer": 10, "max_bytes_required": True}
    limits = {**free, "tiered_limits": {"R1": tier}}
    config = f"""
        operator: "{jwt(operator, operator, type="operator")}"
        system_account: {system.public_key.decode()}
        resolver: MEMORY
        resolver_preload {{
            {system.public_key.decode()}: "{jwt(operator, system, type="account", limits=free)}"
            {shop.public_key.decode()}: "{jwt(operator, shop, type="account", limits=limits)}"
        }}
    """
    parts = {"NATS USER JWT": jwt(shop, user, type="user", **free)}
    parts["USER NKEY SEED"] = user.seed.decode()
    text = "".join(f"-----BEGIN {n}-----\n{v}\n------END {n}------\n" for n, v in parts.items())
    (tmp_path / "user.creds").write_text(text, newline=newline)

    with running(config) as made:
        broker = await opened(client(made.url, creds=str(tmp_path / "user.creds")))

        assert await outcome(broker, message("a", topic=TOPIC)) == [None]


async def test_a_rotated_seed_file_is_used_by_the_next_connection(client, tmp_path):
    stale, user = (key_pair(nkeys.PREFIX_BYTE_USER, number) for number in (1, 2))
    path = tmp_path / "user.nk"
    path.write_bytes(stale.seed)
    with running(f"authorization {{ users: [{{nkey: {user.public_key.decode()}}}] }}") as made:
        broker = client(made.url, creds=str(path))
        with pytest.raises(BrokerUnavailable, match="Authorization"):
            await opened(broker)

        path.write_bytes(user.seed)

        await opened(broker)


def test_a_bad_credentials_file_is_refused_without_its_content(tmp_path):
    (tmp_path / "bad").write_text("s3cr3t")

    for name, cause in (("bad", "no user NKey seed"), ("s3cr3t", "No such file")):
        with pytest.raises(ValueError, match=cause) as caught:
            NatsBroker(creds=str(tmp_path / name))

        assert "s3cr3t" not in str(caught.value)
