"""Redis as it is deployed: failover, new topics, server limits, old versions."""

from dataclasses import replace

import pytest

from postroom.brokers.redis import client as redis_client
from postroom.errors import BrokerUnavailable, RefusedForGood
from postroom.lab.servers.proxy import Proxy
from postroom.testing.conformance.broker_stage import drain
from tests.brokers.redis.fixtures import (
    TOPIC,
    ask,
    billing,
    kinds,
    message,
    opened,
    outcome,
    prepared,
    receive,
)
from tests.support.waiting import until

NEW = "shop.order-paid"


@pytest.mark.soak_cases("uvloop")
@pytest.mark.both_loops
async def test_both_sides_follow_a_failover_behind_one_endpoint(client, serve):
    async def says(server, text):
        return text in await ask(server.url, "INFO", "replication")

    old, new = serve(repl_diskless_sync_delay="0"), serve()
    await ask(new.url, "REPLICAOF", "127.0.0.1", old.port)
    await until(lambda: says(old, b"state=online"))
    with Proxy("127.0.0.1", old.port) as endpoint:
        broker = await prepared(client, f"redis://127.0.0.1:{endpoint.port}")
        broker.set_ordered("billing", ordered=False)  # an only reader may follow without an error
        await outcome(broker, message("a"))
        async with billing(broker) as box:
            await receive(box)

            endpoint._target = ("127.0.0.1", new.port)  # open connections stay where they are
            await ask(old.url, "FAILOVER")
            await until(lambda: says(old, b"no-failover"))
            with pytest.raises(BrokerUnavailable) as caught:
                await receive(box)

        assert "deleted" not in caught.value.reason
        assert kinds(await outcome(broker, message("b"))) == [BrokerUnavailable]
        assert await outcome(broker, message("b")) == [None]
        broker.set_ordered("billing", ordered=True)
        async with billing(broker) as box:
            assert await drain(box, 2) == ["a", "b"]


async def test_an_outdated_lag_is_no_backlog(client, redis_url, prefix):
    """Redis 7.0 does not replicate `entries-read`, so it is too low after a promotion."""
    broker, stream = await prepared(client, redis_url), f"{prefix}:{TOPIC}"
    await outcome(broker, message("a"), message("b"), message("c"))
    assert [queue.ready for queue in await broker.queues() if queue.topic == TOPIC] == [3]

    await ask(redis_url, "XGROUP", "SETID", stream, "billing", "$", "ENTRIESREAD", 1)

    assert [queue.ready for queue in await broker.queues() if queue.topic == TOPIC] == [0]


async def test_a_missing_topic_is_reported_and_repaired(client, redis_url):
    broker = await prepared(client, redis_url)
    await broker.apply_topology({"audit": [NEW]})
    await outcome(broker, message("a", topic=NEW))

    for _ in range(2):
        [found] = await broker.check_subscription("billing", [TOPIC, NEW], repair=False)
    assert await broker.check_subscription("billing", [TOPIC, NEW], repair=True) == []

    assert NEW in found.problem
    async with broker.subscribe([TOPIC, NEW], group="billing", prefetch=1) as box:
        assert await drain(box, 1) == ["a"]


async def test_a_repair_creates_no_new_group_and_no_stream_to_delete_from(client, redis_url):
    broker = await prepared(client, redis_url, delete_acked=True)

    assert await broker.check_subscription("unknown", [TOPIC], repair=True) == []
    [found] = await broker.check_subscription("billing", [TOPIC, NEW], repair=True)

    assert "--apply" in found.fix
    assert [(one.group, one.topic) for one in await broker.queues()] == [("billing", TOPIC)]
    [refusal] = await outcome(broker, message("a", topic=NEW))
    assert refusal.no_subscribers


async def test_a_message_over_the_query_buffer_limit_is_refused_for_good(client, serve):
    broker = await opened(client, serve(client_query_buffer_limit="1mb").url)

    results = await outcome(broker, replace(message("a"), payload=bytes(2**21)), message("b"))

    assert kinds(results) == [RefusedForGood, None]


@pytest.mark.parametrize("right", ["+info", "-info"])
async def test_an_old_server_is_refused_with_both_versions(client, serve, monkeypatch, right):
    monkeypatch.setattr(redis_client, "_MINIMUM", (99, 1), raising=False)
    server = serve()
    await ask(server.url, "ACL", "SETUSER", "default", right)
    broker = await opened(client, server.url)

    with pytest.raises(BrokerUnavailable, match=r"Redis \d+\.\d+\.\d+, .* 99\.1 or newer"):
        await broker.ping()

    assert kinds(await outcome(broker, message("a"))) == [BrokerUnavailable]
