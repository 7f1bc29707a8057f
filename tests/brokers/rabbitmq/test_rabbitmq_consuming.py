"""Consuming from a real RabbitMQ: retries, dead letters, and lost queues."""

import asyncio
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import urlsplit

import pytest
from pamqp import commands

from postroom.brokers.rabbitmq import RabbitmqBroker
from postroom.brokers.rabbitmq.frames import text_value
from postroom.brokers.rabbitmq.topology import MAX_DELAY, UNIT, Names, QueueType, delay_route
from postroom.errors import BrokerUnavailable, DeliveryLost, RefusedForNow
from postroom.lab.servers.proxy import Proxy
from tests.brokers.rabbitmq.fixtures import (
    SOON,
    TOPIC,
    Client,
    at_port,
    bound_queue,
    broker,
    client,
    count,
    do,
    exchange,
    message,
    outcome,
    put,
    queue_type,
    raw,
    receive,
)
from tests.brokers.timing import NEVER
from tests.support.rabbitmq import Sandbox

__all__ = ["broker", "client", "exchange", "queue_type"]


# Retries


async def test_a_short_delay_does_not_wait_behind_a_long_one(broker: RabbitmqBroker) -> None:
    loop = asyncio.get_running_loop()
    async with broker.subscribe([TOPIC], group="billing", prefetch=10) as box:
        await outcome(broker, message("long"), message("short"))
        first, second = await receive(box), await receive(box)
        await first.retry(NEVER, "not yet")
        await second.retry(SOON, "not yet")

        again = await receive(box)
        assert again.message.id == "short"

        begun = loop.time()
        await again.retry(timedelta(seconds=1), "not yet")
        assert (await receive(box)).message.id == "short"
        assert loop.time() - begun >= 1


@pytest.mark.parametrize("seconds", [0, 0.05, 0.1, 1, 37.3, 300, 6553.5])
def test_a_delay_is_the_sum_of_its_queues(seconds: float, queue_type: QueueType) -> None:
    names = Names(exchange="e", queue_type=queue_type, single_active=True)
    wanted = timedelta(seconds=seconds)

    _, key = delay_route(names, "billing", wanted)

    bits = key.split(".")[:-1]
    total = sum(
        (UNIT * 2**level for level, bit in enumerate(reversed(bits)) if bit == "1"), SOON * 0
    )
    assert wanted <= total < wanted + UNIT or total == UNIT


async def test_a_delay_beyond_the_longest_goes_round_again(
    broker: RabbitmqBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The longest pass is made short here; the message is handed out only when it is due."""
    longest = timedelta(milliseconds=200)
    monkeypatch.setattr("postroom.brokers.rabbitmq.subscription.MAX_DELAY", longest)
    loop = asyncio.get_running_loop()
    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        await outcome(broker, message("a"))
        delivery = await receive(box)
        begun = loop.time()
        await delivery.retry(timedelta(seconds=0.7), "not yet")
        again = await receive(box)

        assert loop.time() - begun >= 0.68
        assert again.attempt == 2
        await again.ack()
    assert longest < MAX_DELAY


async def test_giving_back_often_buries_nothing(broker: RabbitmqBroker) -> None:
    """It is no failure, however often it happens; a quorum queue's own limit must not count it."""
    await outcome(broker, message("a"))
    for _ in range(30):
        async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
            await (await receive(box)).release()

    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        assert (await receive(box)).attempt == 1


async def test_a_copy_that_cannot_be_kept_leaves_the_delivery_open(
    broker: RabbitmqBroker, rabbit: Sandbox, exchange: str
) -> None:
    """Nothing is acknowledged before its copy is confirmed."""
    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        await outcome(broker, message("a"))
        delivery = await receive(box)
        await do(rabbit.url, commands.Queue.Delete(queue=f"{exchange}.billing.dead"))

        with pytest.raises(BrokerUnavailable, match="the copy could not be stored"):
            await delivery.reject("poison")
        await delivery.retry(SOON, "then later")

        assert (await receive(box)).attempt == 2


async def test_what_is_too_large_for_a_reason_is_buried_as_it_came(
    broker: RabbitmqBroker, rabbit: Sandbox, exchange: str
) -> None:
    """Its properties fill a frame; RabbitMQ moves it itself, without our reason."""
    headers = {b"filler": text_value("x" * 130_950)}
    await put(rabbit.url, exchange, TOPIC, b"body", headers=headers)

    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        await (await receive(box)).reject("a reason that does not fit")

    [letter] = await until_dead(broker, 1)
    assert letter.message.payload == b"body"
    assert letter.message.topic == TOPIC
    assert "rejected" in letter.reason


# Losing


async def test_a_deleted_queue_ends_the_subscription(
    broker: RabbitmqBroker, rabbit: Sandbox, exchange: str
) -> None:
    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        waiting = asyncio.create_task(receive(box))
        await asyncio.sleep(0)
        await do(rabbit.url, commands.Queue.Delete(queue=f"{exchange}.billing"))

        with pytest.raises(BrokerUnavailable, match="deleted"):
            await waiting


async def test_a_reset_connection_ends_the_subscription_and_loses_nothing(
    client: Client, broker: RabbitmqBroker, rabbit: Sandbox
) -> None:
    with Proxy("127.0.0.1", urlsplit(rabbit.url).port or 0) as proxy:
        other = client(at_port(rabbit.url, proxy.port))
        await other.open()
        await outcome(broker, message("a"))
        async with other.subscribe([TOPIC], group="billing", prefetch=1) as box:
            held = await receive(box)
            proxy.reset()
            with pytest.raises(BrokerUnavailable):
                await receive(box)
            with pytest.raises(DeliveryLost):
                await held.ack()

        async with other.subscribe([TOPIC], group="billing", prefetch=1) as box:
            again = await receive(box)
            assert (again.message.id, again.redelivered, again.attempt) == ("a", True, 1)


async def test_a_silent_wire_is_noticed_by_the_heartbeat(
    client: Client, broker: RabbitmqBroker, rabbit: Sandbox
) -> None:
    del broker
    with Proxy("127.0.0.1", urlsplit(rabbit.url).port or 0) as proxy:
        other = client(at_port(rabbit.url, proxy.port), heartbeat=timedelta(seconds=1))
        await other.open()
        async with other.subscribe([TOPIC], group="billing", prefetch=1) as box:
            proxy.silence()
            async with asyncio.timeout(15):
                with pytest.raises(BrokerUnavailable, match="no heartbeat"):
                    await anext(box)


async def test_one_consumer_of_a_group_is_active_and_another_takes_over(
    client: Client, broker: RabbitmqBroker, rabbit: Sandbox, exchange: str
) -> None:
    """In order, and what the first had in its hands comes first."""
    other = client()
    await other.open()
    async with (
        broker.subscribe([TOPIC], group="billing", prefetch=2) as first,
        other.subscribe([TOPIC], group="billing", prefetch=10) as second,
    ):
        await outcome(broker, *(message(str(number), key="k") for number in range(6)))
        mine = [await receive(first), await receive(first)]
        # The queue has seen them all, and keeps what the first has no room for.
        assert await count(rabbit.url, f"{exchange}.billing") == 4
        assert [one.message.id for one in mine] == ["0", "1"]
        await mine[0].ack()
        await broker.close()

        names = [(await receive(second)).message.id for _ in range(5)]

    assert names == ["1", "2", "3", "4", "5"]


async def test_what_expires_before_it_is_handed_out_becomes_a_dead_letter(
    broker: RabbitmqBroker,
) -> None:
    late = message("late", expires_at=datetime.now(UTC) - timedelta(seconds=1))
    await outcome(broker, late, message("next"))

    async with broker.subscribe([TOPIC], group="billing", prefetch=5) as box:
        assert (await receive(box)).message.id == "next"

    [letter] = await until_dead(broker, 1)
    assert (letter.message, letter.reason, letter.attempts) == (late, "expired", 0)


async def test_the_rights_that_the_page_names_are_enough(
    client: Client, broker: RabbitmqBroker, rabbit: Sandbox, exchange: str
) -> None:
    """For a relay, and for a consumer; neither may configure anything."""
    name = exchange.replace("-", "[-]")
    rights = {
        "relay": {"configure": "^$", "write": f"^{name}$", "read": "^$"},
        "consumer": {
            "configure": "^$",
            "write": r"^(amq\.default|postroom\.delay\..*)$",
            "read": rf"^{name}\.billing.*$",
        },
    }
    clients = {}
    for role, allowed in rights.items():
        user = f"{exchange}-{role}"
        rabbit.api("PUT", f"/users/{user}", {"password": "pw", "tags": ""})
        rabbit.api("PUT", f"/permissions/{{vhost}}/{user}", allowed)
        port = urlsplit(rabbit.url).port or 0
        clients[role] = client(at_port(rabbit.url, port, user=f"{user}:pw"))
        await clients[role].open()
    relay, consumer = clients["relay"], clients["consumer"]

    await relay.ping()
    assert await outcome(relay, message("a"), message("b")) == [None, None]
    async with consumer.subscribe([TOPIC], group="billing", prefetch=1) as box:
        await (await receive(box)).retry(SOON, "not yet")
        await (await receive(box)).reject("poison")
        await (await receive(box)).ack()
    assert [letter.reason for letter in await until_dead(consumer, 1)] == ["poison"]
    assert await consumer.replay_dead("billing") == 1
    for role in rights:
        rabbit.api("DELETE", f"/users/{exchange}-{role}")
    del broker


# Dead letters and queues


async def until_dead(broker: RabbitmqBroker, count: int) -> list[Any]:
    """Wait until a group has so many dead letters: RabbitMQ moves them in its own time."""
    async with asyncio.timeout(15):
        while len(letters := await broker.dead_letters("billing")) < count:
            await asyncio.sleep(0.05)
    return list(letters)


async def test_dead_letters_are_shown_replayed_and_discarded(broker: RabbitmqBroker) -> None:
    names = ["a", "b", "c", "d"]
    await outcome(broker, *(message(name, key=name) for name in names))
    async with broker.subscribe([TOPIC], group="billing", prefetch=10) as box:
        for _ in names:
            delivery = await receive(box)
            await delivery.reject(f"{delivery.message.id} is poison")

    letters = await until_dead(broker, 4)
    assert await broker.dead_letters("billing") == letters
    assert [letter.message.id for letter in letters] == names
    assert [letter.attempts for letter in letters] == [1] * 4
    assert letters[0].reason == "a is poison"
    assert abs(letters[0].died_at - datetime.now(UTC)) < timedelta(minutes=1)
    assert len(await broker.dead_letters("billing", limit=2)) == 2

    assert await broker.discard_dead("billing", [letters[1].position]) == 1
    assert await broker.replay_dead("billing", [letters[2].position, 1]) == 1
    assert await broker.replay_dead("billing", limit=1) == 1
    assert [one.message.id for one in await until_dead(broker, 1)] == ["d"]

    [status] = await broker.queues()
    assert (status.group, status.topic, status.ready, status.dead) == ("billing", "*", 2, 1)
    async with broker.subscribe([TOPIC], group="billing", prefetch=10) as box:
        again = [await receive(box), await receive(box)]
        assert [one.message for one in again] == [message("c", key="c"), message("a", key="a")]
        assert [one.attempt for one in again] == [1, 1]


async def test_a_group_without_queues_has_nothing(broker: RabbitmqBroker) -> None:
    assert await broker.dead_letters("nobody") == []
    assert await broker.replay_dead("nobody") == 0
    assert await broker.discard_dead("nobody") == 0
    assert await broker.drop_group("nobody") == 0


async def test_dropping_a_group_deletes_its_queues(
    broker: RabbitmqBroker, rabbit: Sandbox, exchange: str
) -> None:
    await broker.apply_topology({"audit": [TOPIC]})
    await outcome(broker, message("a"), message("b"))

    assert await broker.drop_group("billing") == 2

    assert await count(rabbit.url, f"{exchange}.audit") == 2
    with pytest.raises(BrokerUnavailable, match="does not exist"):
        async with broker.subscribe([TOPIC], group="billing", prefetch=1):
            pass


async def test_dropping_a_topic_leaves_the_others(
    broker: RabbitmqBroker, rabbit: Sandbox, exchange: str
) -> None:
    await broker.apply_topology({"billing": [TOPIC, "other"]})
    await outcome(broker, message("a"), message("b", topic="other"), message("c"))
    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        for _ in range(2):
            await (await receive(box)).reject("poison")
    await until_dead(broker, 2)

    assert await broker.drop_group("billing", [TOPIC]) == 1

    assert [letter.message.id for letter in await until_dead(broker, 1)] == ["b"]
    assert await count(rabbit.url, f"{exchange}.billing") == 1
    late = await outcome(broker, message("d"), message("e", topic="other"))
    assert [type(one) for one in late] == [RefusedForNow, type(None)]


async def test_a_channel_closes_while_its_consume_is_unanswered(rabbit: Sandbox, exchange: str):
    queue = await bound_queue(rabbit.url, exchange, TOPIC)

    async with raw(rabbit.url) as first, asyncio.timeout(15):
        for _ in range(10):
            channel = await first.connection.channel()
            channel.begin(commands.Basic.Consume(queue=queue))

            assert isinstance(await channel.drop(), commands.Channel.CloseOk)
