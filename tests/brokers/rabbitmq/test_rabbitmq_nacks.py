"""A quorum queue without its majority counts no attempt, and a full queue does.

RabbitMQ nacks for both alike, so a queue that rejects everything stands in for the first.
"""

import asyncio
import signal
import socket
import tempfile
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from pamqp import commands

from postroom.brokers.rabbitmq import nacks
from postroom.errors import BrokerUnavailable, OutcomeUnknown, RefusedForNow
from postroom.lab.brokers.rabbitmq.cluster import RabbitmqCluster
from tests.brokers.rabbitmq.fixtures import TOPIC, clients, do, exchange, message, outcome
from tests.support.waiting import until

__all__ = ["exchange"]

FAILOVER_SECONDS = "postroom.brokers.rabbitmq.client._FAILOVER_SECONDS"
REJECTING = {"x-max-length": 0, "x-overflow": "reject-publish"}


async def replace_queue(url, exchange, arguments=None, topic=TOPIC):
    queue = f"{exchange}.{topic}"
    await do(
        url,
        commands.Exchange.Declare(exchange=exchange, exchange_type="direct", durable=True),
        commands.Queue.Delete(queue=queue),
        commands.Queue.Declare(queue=queue, durable=True, arguments=arguments),
        commands.Queue.Bind(queue=queue, exchange=exchange, routing_key=topic),
    )


async def publish(broker, topic=TOPIC):
    (result,) = await outcome(broker, message("a", topic=topic))
    return result


def counts_attempt(result):
    return isinstance(result, RefusedForNow) and result.count_attempt


async def interrupt(broker, *, timed_out=False):
    channel = await broker._publishing().confirms(copies=False)
    channel.timed_out = timed_out
    channel.connection.abort("cut by the test")


@pytest.fixture
async def broker(rabbit, exchange):
    """A broker that has published once."""
    await replace_queue(rabbit.url, exchange)
    async with clients(rabbit.url, exchange=exchange) as client:
        broker = client()
        await broker.open()
        assert await publish(broker) is None
        yield broker


@pytest.fixture
def end_failover_time(monkeypatch):
    """Ends the time after an interruption in which every nack is an outage."""
    now = nacks._now
    monkeypatch.setattr(FAILOVER_SECONDS, 300)
    return lambda: monkeypatch.setattr(nacks, "_now", lambda: now() + 300)


@pytest.mark.parametrize("timed_out", [True, False])
async def test_nacks_that_begin_with_an_interruption_count_nothing_until_a_confirm(
    rabbit, exchange, broker, end_failover_time, timed_out
):
    await replace_queue(rabbit.url, exchange, REJECTING)
    await replace_queue(rabbit.url, exchange, REJECTING, topic="rare")
    await interrupt(broker, timed_out=timed_out)

    results = [await publish(broker)]
    end_failover_time()
    results += [await publish(broker), await publish(broker, "rare")]

    assert all(results)
    assert not any(map(counts_attempt, results))
    assert isinstance(results[-1], BrokerUnavailable) == timed_out
    await replace_queue(rabbit.url, exchange)
    assert await publish(broker) is None
    await replace_queue(rabbit.url, exchange, REJECTING)
    assert counts_attempt(await publish(broker))


@pytest.mark.parametrize("filled", ["before", "after"])
async def test_a_queue_that_is_full_around_an_interruption_counts_attempts(
    rabbit, exchange, broker, end_failover_time, filled
):
    await replace_queue(rabbit.url, exchange, REJECTING | {"x-max-length": int(filled == "after")})
    if filled == "before":
        assert counts_attempt(await publish(broker))
    await interrupt(broker, timed_out=True)

    await publish(broker)
    await publish(broker)
    end_failover_time()

    assert counts_attempt(await publish(broker))


@pytest.mark.parametrize(("stopped", "expected"), [(1, RefusedForNow), (2, BrokerUnavailable)])
async def test_a_new_relay_asks_how_many_nodes_are_down(rabbit, exchange, stopped, expected):
    await replace_queue(rabbit.url, exchange, REJECTING)
    running = f"127.0.0.1:{urlsplit(rabbit.url).port}"
    with ExitStack() as stack:
        nodes = [running]
        for number in range(2):
            other = stack.enter_context(socket.socket())
            other.bind(("127.0.0.1", 0))
            if number >= stopped:
                other.listen()
            nodes.append(f"127.0.0.1:{other.getsockname()[1]}")
        url = rabbit.url.replace(urlsplit(rabbit.url).netloc.rpartition("@")[2], ",".join(nodes))
        async with clients(url, exchange=exchange) as client:
            broker = client()
            await broker.open()

            assert isinstance(await publish(broker), expected)


@pytest.fixture
def cluster():
    # Not under `tmp_path`, which the server's own user cannot enter.
    with tempfile.TemporaryDirectory(prefix="postroom-cluster-") as home:
        cluster = RabbitmqCluster(Path(home))
        try:
            cluster.start()
            yield cluster
        finally:
            for node in reversed(cluster.nodes):
                node.remove()


@pytest.mark.soak
@pytest.mark.timeout(400)
async def test_a_real_cluster_without_its_majority_counts_no_attempt(
    cluster, exchange, monkeypatch
):
    monkeypatch.setattr(FAILOVER_SECONDS, 1.0)
    leader, follower, survivor = cluster.nodes
    await replace_queue(leader.url.partition("?")[0], exchange, {"x-queue-type": "quorum"})
    for node in cluster.nodes:
        node.flush()
    async with clients(survivor.url.partition("?")[0], exchange=exchange) as client:
        running = client()
        await running.open()
        assert await publish(running) is None
        for node in (leader, follower):
            node.stop(how=signal.SIGKILL)
        started_later = client(cluster.url.partition("?")[0])
        await started_later.open()

        results = []
        for broker in [running, started_later] * 4:
            results += await outcome(broker, message("a"), timeout=timedelta(seconds=3))
            await asyncio.sleep(0.5)
        await asyncio.to_thread(leader.start)

        async def is_confirmed():
            results.append(await publish(running))
            return results[-1] is None

        await until(is_confirmed, within=120)

    assert all(isinstance(result, BrokerUnavailable | OutcomeUnknown) for result in results[:-1])
