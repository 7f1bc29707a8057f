"""Outages of a real JetStream, and what a publish says of its messages meanwhile."""

import asyncio
from urllib.parse import urlsplit

import pytest

from postroom.errors import BrokerUnavailable, NotAttempted, OutcomeUnknown
from postroom.lab.servers.proxy import Proxy
from tests.brokers.nats.fixtures import SHORT, Client, client, kinds, message, outcome, topic
from tests.brokers.timing import publish_in_time
from tests.support.nats import Sandbox
from tests.support.waiting import until

__all__ = ["client", "topic"]


async def test_nobody_listening_is_unavailable(client: Client, topic: str) -> None:
    with Proxy("127.0.0.1", 1) as proxy:
        port = proxy.port
    broker = client(f"nats://ann:s3cr3t@127.0.0.1:{port}")
    await broker.open()

    [result] = await outcome(broker, message("a", topic=topic))

    assert isinstance(result, BrokerUnavailable)
    assert "cannot connect" in result.reason
    assert "s3cr3t" not in str(result) + repr(broker) + repr(broker._options)


async def test_one_of_several_servers_is_enough(
    client: Client, jetstream: Sandbox, topic: str
) -> None:
    await jetstream.make()
    with Proxy("127.0.0.1", 1) as proxy:
        gone = proxy.port
    broker = client(f"nats://127.0.0.1:{gone},127.0.0.1:{urlsplit(jetstream.url).port}")
    await broker.open()

    assert await outcome(broker, message("a", topic=topic)) == [None]


async def test_a_server_that_says_nothing_is_unavailable_in_time(
    client: Client, jetstream: Sandbox, topic: str
) -> None:
    """It accepts connections and hangs: the whole handshake is within the time-out."""
    with Proxy("127.0.0.1", urlsplit(jetstream.url).port or 0) as proxy:
        proxy.silence()
        broker = client(f"nats://127.0.0.1:{proxy.port}")
        await broker.open()

        results = await publish_in_time(broker, message("a", topic=topic), timeout=SHORT)

        assert kinds(results) == [BrokerUnavailable]


@pytest.mark.usefixtures("cached_layouts")
async def test_a_wire_that_goes_silent_leaves_the_outcome_unknown_in_time(
    client: Client, jetstream: Sandbox, topic: str
) -> None:
    """Cut without a word, as by a firewall; nothing of it is sent later."""
    await jetstream.make()
    with Proxy("127.0.0.1", urlsplit(jetstream.url).port or 0) as proxy:
        broker = client(f"nats://127.0.0.1:{proxy.port}")
        await broker.open()
        assert await outcome(broker, message("a", topic=topic)) == [None]
        proxy.silence()

        results = await publish_in_time(
            broker,
            message("b", topic=topic, key="k"),
            message("c", topic=topic, key="k"),
            timeout=SHORT,
        )

        assert kinds(results) == [OutcomeUnknown, NotAttempted]
        unknown = results[0]
        assert isinstance(unknown, OutcomeUnknown)
        assert unknown.timed_out
        assert unknown.error_reply is None
        proxy.restore()
        await broker.ping()
        assert await outcome(broker, message("d", topic=topic)) == [None]
    assert await jetstream.ids() == ["a", "d"]


@pytest.mark.usefixtures("cached_layouts")
async def test_a_reset_in_the_middle_of_a_batch_leaves_the_rest_unknown(
    client: Client, jetstream: Sandbox, topic: str
) -> None:
    await jetstream.make()
    with Proxy("127.0.0.1", urlsplit(jetstream.url).port or 0) as proxy:
        broker = client(f"nats://127.0.0.1:{proxy.port}")
        await broker.open()
        assert await outcome(broker, message("first", topic=topic)) == [None]
        before = proxy.passed
        proxy.silence(after=1)
        batch = [message(str(number), topic=topic) for number in range(50)]
        publishing = asyncio.create_task(outcome(broker, *batch))
        await until(lambda: proxy.passed > before)
        proxy.restore()

        results = await publishing

        assert set(kinds(results)) == {OutcomeUnknown}
        assert not any(isinstance(one, OutcomeUnknown) and one.timed_out for one in results)
        assert await outcome(broker, message("again", topic=topic)) == [None]


@pytest.mark.usefixtures("cached_layouts")
async def test_no_more_are_in_flight_than_allowed(
    client: Client, jetstream: Sandbox, topic: str
) -> None:
    """On a silent wire those beyond the window were never sent, and are known to be so."""
    await jetstream.make()
    with Proxy("127.0.0.1", urlsplit(jetstream.url).port or 0) as proxy:
        broker = client(f"nats://127.0.0.1:{proxy.port}", max_in_flight=10)
        await broker.open()
        many = [message(str(number), topic=topic) for number in range(95)]
        assert await outcome(broker, *many) == [None] * 95
        proxy.silence()

        results = await outcome(broker, *many, timeout=SHORT)

    assert kinds(results) == [OutcomeUnknown] * 10 + [BrokerUnavailable] * 85
