"""What a consumer is told when entries, its group, its wire or its Redis are gone."""

import signal
from collections.abc import Callable
from datetime import timedelta

import pytest

from postroom.brokers.redis import RedisBroker
from postroom.brokers.redis.consumer import GroupMissing
from postroom.errors import BrokerUnavailable, DeliveryLost
from postroom.lab.servers.proxy import Proxy
from postroom.lab.servers.redis import RedisServer
from postroom.testing.conformance.broker_stage import drain
from tests.brokers.redis.fixtures import (
    SOON,
    TOPIC,
    Client,
    Serve,
    ask,
    billing,
    broker,
    forgotten_scripts,
    freeze,
    heartbeat,
    holders,
    message,
    outcome,
    prepared,
    receive,
    receive_all,
)
from tests.support.waiting import until

__all__ = ["broker", "forgotten_scripts"]


async def recreate(broker: RedisBroker) -> None:
    with pytest.raises(BrokerUnavailable, match="recreated"):
        async with billing(broker):
            pass


async def test_what_was_trimmed_before_it_was_done_is_reported(
    client: Client, redis_url: str, prefix: str
) -> None:
    frozen, broker = await prepared(client, redis_url), await prepared(client, redis_url)
    async with billing(frozen) as box:
        assert await outcome(frozen, message("a")) == [None]
        await receive(box)
        await freeze(frozen)
        [entry] = await ask(redis_url, "XRANGE", f"{prefix}:{TOPIC}", "-", "+")
        await ask(redis_url, "XTRIM", f"{prefix}:{TOPIC}", "MAXLEN", 0)

        async with billing(broker):
            [letter] = await until(lambda: broker.dead_letters("billing"))

    assert "trimmed or deleted" in letter.reason
    assert letter.message.topic == TOPIC
    [[_, fields]] = await ask(redis_url, "XRANGE", f"{prefix}.dead:billing", "-", "+")
    assert entry[0] in fields
    assert await broker.replay_dead("billing") == 0
    assert await broker.discard_dead("billing") == 1


@pytest.mark.parametrize("answer", ["retry", "reject"])
async def test_what_was_trimmed_while_we_had_it_is_kept_as_a_dead_letter(
    broker: RedisBroker, redis_url: str, prefix: str, answer: str
) -> None:
    async with billing(broker) as box:
        assert await outcome(broker, message("a")) == [None]
        delivery = await receive(box)
        await ask(redis_url, "XTRIM", f"{prefix}:{TOPIC}", "MAXLEN", 0)

        if answer == "retry":
            await delivery.retry(SOON, "no stock")
        else:
            await delivery.reject("no stock")

    [letter] = await broker.dead_letters("billing")
    assert letter.message == message("a")
    assert "no stock" in letter.reason
    assert await holders(redis_url, prefix) == {}


_LOSSES: dict[str, Callable[[str], tuple[str, ...]]] = {
    "flushed": lambda _: ("FLUSHALL",),
    "stream deleted": lambda stream: ("DEL", stream),
    "group destroyed": lambda stream: ("XGROUP", "DESTROY", stream, "billing"),
}


@pytest.mark.parametrize("loss", _LOSSES)
async def test_a_group_that_is_gone_is_told_and_made_again(
    client: Client, serve: Serve, prefix: str, loss: str
) -> None:
    server = serve()
    broker = await prepared(client, server.url)
    stream = f"{prefix}:{TOPIC}"
    async with billing(broker) as box:
        assert await outcome(broker, message("a")) == [None]
        delivery = await receive(box)
        await ask(server.url, *_LOSSES[loss](stream))

        with pytest.raises(BrokerUnavailable, match="deleted, flushed"):
            await receive(box)
        with pytest.raises(DeliveryLost):
            await delivery.ack()
    await recreate(broker)

    assert await outcome(broker, message("b")) == [None]
    async with billing(broker) as box:
        names = await drain(box, 2 if loss == "group destroyed" else 1)
        assert names[-1] == "b"


async def come_back_empty(server: RedisServer, broker: RedisBroker) -> None:
    """Let the server lose its data while nobody listens, and a consumer find out."""
    server.stop()
    server.start()
    with pytest.raises(BrokerUnavailable, match="recreated"):
        async with billing(broker):
            pass


async def test_a_group_that_went_while_nobody_listened_is_told_and_made_again(
    client: Client, serve: Serve
) -> None:
    """As when a server comes back without its data."""
    server = serve()
    broker = await prepared(client, server.url)
    async with billing(broker):
        pass

    await come_back_empty(server, broker)

    async with billing(broker) as box:
        assert await outcome(broker, message("a")) == [None]
        assert await drain(box, 1) == ["a"]


@pytest.mark.parametrize("listening", [True, False])
async def test_a_group_that_is_away_misses_nothing_after_a_loss(
    client: Client, serve: Serve, listening: bool
) -> None:
    """Who is there makes its group again, and must not delete what it alone has handled."""
    server = serve()
    broker = await prepared(client, server.url, delete_acked=True)
    await broker.apply_topology({"shipping": [TOPIC]})
    async with billing(broker) as box:
        if listening:
            await ask(server.url, "FLUSHALL")
            with pytest.raises(BrokerUnavailable, match="deleted, flushed"):
                await receive(box)
    await (recreate(broker) if listening else come_back_empty(server, broker))

    async with billing(broker) as box:
        assert await outcome(broker, *map(message, "abc")) == [None] * 3
        assert await drain(box, 3) == ["a", "b", "c"]
    later = client(server.url, delete_acked=True)
    await later.open()
    async with later.subscribe([TOPIC], group="shipping", prefetch=10) as box:
        assert await drain(box, 3) == ["a", "b", "c"]


@pytest.mark.parametrize("by", ["us", "another process"])
async def test_a_group_that_was_dropped_stays_away_after_a_loss(
    client: Client, serve: Serve, by: str
) -> None:
    server = serve()
    broker, other = await prepared(client, server.url), await prepared(client, server.url)
    await broker.apply_topology({"shipping": [TOPIC]})
    async with billing(broker) as box:
        if by == "us":
            await broker.drop_group("shipping")
        else:
            await other.drop_group("shipping")
            await heartbeat(broker)
        await ask(server.url, "FLUSHALL")
        with pytest.raises(BrokerUnavailable, match="deleted, flushed"):
            await receive(box)
    await recreate(broker)

    async with billing(broker):
        assert {one.group for one in await broker.queues()} == {"billing"}


async def test_a_script_that_lists_consumers_reports_a_missing_stream(
    client: Client, redis_url: str
) -> None:
    broker = await prepared(client, redis_url)

    with pytest.raises(GroupMissing):
        await broker._consumer("billing").delete_idle_consumers("deleted", 1)


async def test_without_its_group_a_consumer_is_told_what_to_do(
    client: Client, redis_url: str
) -> None:
    broker = client(redis_url)
    await broker.open()

    with pytest.raises(BrokerUnavailable, match="postroom topology MODULE:CONSUMER --apply"):
        async with billing(broker):
            pass


async def test_a_lost_connection_is_told_and_what_was_out_comes_again_at_once(
    client: Client, serve: Serve, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def is_reading() -> bool:
        return b"blocked_clients:1" in await ask(server.url, "INFO", "clients")

    # A connection that breaks between two reads loses no reply, and is replaced silently.
    monkeypatch.setattr("postroom.brokers.redis.subscription._BLOCK", 60)
    server = serve()
    with Proxy("127.0.0.1", server.port) as proxy:
        url = f"redis://127.0.0.1:{proxy.port}"
        broker = await prepared(client, url, lease=timedelta(hours=1))
        async with billing(broker) as box:
            assert await outcome(broker, message("a"), message("b")) == [None] * 2
            await receive(box)
            await until(is_reading)
            proxy.reset()

            with pytest.raises(BrokerUnavailable, match="connection lost"):
                await receive_all(box)

        async with billing(broker) as box:
            first = await receive(box)
            assert (first.message.id, first.redelivered, first.attempt) == ("a", True, 1)
            assert (await receive(box)).message.id == "b"


async def test_a_cut_wire_is_told_in_time(client: Client, serve: Serve) -> None:
    server = serve()
    with Proxy("127.0.0.1", server.port) as proxy:
        url = f"redis://127.0.0.1:{proxy.port}"
        broker = await prepared(client, url, connect_timeout=timedelta(seconds=2))
        async with billing(broker) as box:
            proxy.silence()

            with pytest.raises(BrokerUnavailable, match=r"no answer in time|did not answer"):
                await receive(box)


async def test_a_killed_server_comes_back_with_everything(client: Client, serve: Serve) -> None:
    server = serve(persistent=True)
    broker = await prepared(client, server.url, lease=timedelta(hours=1))
    async with billing(broker) as box:
        assert await outcome(broker, *map(message, "abcdef")) == [None] * 6
        await (await receive(box)).ack()
        await (await receive(box)).retry(SOON, "not yet")
        await receive(box)
        server.stop(how=signal.SIGKILL)
        with pytest.raises(BrokerUnavailable):
            await receive_all(box)
    server.start()

    found: dict[str, int | None] = {}
    async with billing(broker) as box:
        while len(found) < 5:
            delivery = await receive(box)
            found[delivery.message.id] = delivery.attempt
            await delivery.ack()

    assert found == {"b": 2, "c": 1, "d": 1, "e": 1, "f": 1}
