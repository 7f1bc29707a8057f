"""Consuming from a real JetStream: retries, attempts, and what is lost."""

import asyncio
import time
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import urlsplit

import pytest

from postroom.broker import Delivery
from postroom.brokers.nats import NatsBroker
from postroom.errors import BrokerUnavailable, DeliveryLost
from postroom.lab.servers.proxy import Proxy
from tests.brokers.nats.fixtures import (
    LEASES,
    SOON,
    Client,
    broker,
    client,
    message,
    outcome,
    receive,
    topic,
)
from tests.brokers.timing import NEVER
from tests.support.nats import Sandbox
from tests.support.waiting import until

__all__ = ["broker", "client", "topic"]


async def nothing(box: AsyncIterator[Delivery], seconds: float) -> None:
    """Insist that nothing comes for a while."""
    with pytest.raises(TimeoutError):
        await receive(box, within=seconds)


async def kept(delivery: Any, *, longer_than: float) -> None:
    """Wait until the server was told, so many seconds later, that it is still worked on."""
    begun = delivery._extended_at
    await until(lambda: delivery._extended_at > begun + longer_than)


# Retries and attempts


async def test_a_short_delay_does_not_wait_behind_a_long_one(
    broker: NatsBroker, topic: str
) -> None:
    loop = asyncio.get_running_loop()
    async with broker.subscribe([topic], group="billing", prefetch=10) as box:
        await outcome(broker, message("long", topic=topic), message("short", topic=topic))
        first, second = await receive(box), await receive(box)
        await first.retry(NEVER, "not yet")
        await second.retry(SOON, "not yet")

        again = await receive(box)
        assert again.message.id == "short"

        begun = loop.time()
        await again.retry(timedelta(seconds=1), "not yet")
        assert (await receive(box)).message.id == "short"
        assert loop.time() - begun >= 1


async def test_attempts_are_counted_across_processes_and_giving_back_is_not(
    client: Client, broker: NatsBroker, topic: str
) -> None:
    """However often it was delivered: only failures count, whoever had them."""
    other = client()
    await other.open()
    await outcome(broker, message("a", topic=topic))

    for turn in range(12):
        by = (broker, other)[turn % 2]
        async with by.subscribe([topic], group="billing", prefetch=1) as box:
            delivery = await receive(box)
            assert delivery.attempt == turn // 3 + 1
            assert delivery.redelivered is (turn > 0)
            if turn % 3 == 2:
                await delivery.retry(SOON, "not yet")


async def test_a_count_is_dropped_when_its_message_is_done(
    broker: NatsBroker, jetstream: Sandbox, topic: str
) -> None:
    await outcome(broker, message("a", topic=topic), message("b", topic=topic))
    async with broker.subscribe([topic], group="billing", prefetch=2) as box:
        for _ in range(2):
            await (await receive(box)).retry(SOON, "not yet")
        assert await jetstream.count(f"{jetstream.stream}-tries") == 2 + LEASES
        await (await receive(box)).ack()
        await (await receive(box)).reject("never")

    assert await jetstream.count(f"{jetstream.stream}-tries") == LEASES


async def test_a_count_of_a_stream_that_is_no_more_means_nothing(
    broker: NatsBroker, jetstream: Sandbox, topic: str
) -> None:
    """Numbers begin anew in a stream that was deleted and made again; names do not."""
    await outcome(broker, message("a", topic=topic))
    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        old = await receive(box)
        await old.retry(SOON, "not yet")
    async with jetstream.jetstream() as context:
        await context.delete_stream(jetstream.stream)
    await broker.apply_topology({"billing": [topic]})
    await outcome(broker, message("b", topic=topic))
    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        await receive(box)

    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        again = await receive(box)

    assert (again.message.id, again.redelivered, again.attempt) == ("b", True, 1)
    assert again.native_id != old.native_id


async def test_nothing_is_let_go_of_before_it_is_kept(
    broker: NatsBroker, jetstream: Sandbox, topic: str
) -> None:
    """Neither a failure without its count nor a dead letter that no stream took."""
    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        await outcome(broker, message("a", topic=topic))
        delivery = await receive(box)
        async with jetstream.jetstream() as context:
            await context.delete_stream(f"{jetstream.stream}-dead")
            await context.delete_stream(f"{jetstream.stream}-tries")

        with pytest.raises(BrokerUnavailable, match="no stream stores"):
            await delivery.reject("poison")
        with pytest.raises(BrokerUnavailable, match="no stream stores"):
            await delivery.retry(SOON, "not yet")
        [status] = await broker.queues()
        assert status.out == 1

        await broker.apply_topology({"billing": [topic]})
        await delivery.retry(SOON, "then later")
        assert (await receive(box)).attempt == 2


async def test_no_more_are_asked_for_than_there_is_room_for(client: Client, topic: str) -> None:
    """Told by the server, also after its patience; and what is acknowledged is done at once."""
    broker = client(ack_wait=timedelta(seconds=2))
    await broker.open()
    await broker.apply_topology({"billing": [topic]})
    await outcome(broker, *(message(str(number), topic=topic) for number in range(10)))
    async with broker.subscribe([topic], group="billing", prefetch=4) as box:
        held = [await receive(box), await receive(box)]
        await kept(held[0], longer_than=2)
        [status] = await broker.queues()
        assert (status.ready, status.out) == (6, 4)

        for one in held:
            await one.ack()
        await kept(await receive(box), longer_than=2)
        [status] = await broker.queues()
        assert (status.ready, status.out) == (4, 4)


async def test_a_message_is_kept_while_its_handler_works_on(
    client: Client, jetstream: Sandbox, topic: str
) -> None:
    """Twice as long as the server waits; those behind it in the process are kept too."""
    brokers = [client(ack_wait=timedelta(seconds=2)), client()]
    for one in brokers:
        await one.open()
    await brokers[0].apply_topology({"billing": [topic]})
    await outcome(brokers[0], message("a", topic=topic), message("b", topic=topic))
    async with (
        brokers[0].subscribe([topic], group="billing", prefetch=2) as box,
        brokers[1].subscribe([topic], group="billing", prefetch=2) as other,
    ):
        held = await receive(box)
        await nothing(other, 4)
        await held.ack()
        behind = await receive(box)
        assert (behind.message.id, behind.redelivered) == ("b", False)
        await behind.ack()
        await nothing(other, 2.3)
    [status] = await brokers[0].queues()
    assert (status.ready, status.out) == (0, 0)
    del jetstream


async def test_who_was_frozen_does_not_answer_for_what_others_have(
    client: Client, topic: str
) -> None:
    """The whole process stands still for longer than the server waits."""
    brokers = [client(ack_wait=timedelta(seconds=0.5)), client()]
    for one in brokers:
        await one.open()
    await brokers[0].apply_topology({"billing": [topic]})
    await outcome(brokers[0], message("a", topic=topic))
    async with brokers[0].subscribe([topic], group="billing", prefetch=2) as box:
        late = await receive(box)
        time.sleep(0.8)  # noqa: ASYNC251 - that is what is tested

        with pytest.raises(DeliveryLost):
            await late.ack()
    async with brokers[1].subscribe([topic], group="billing", prefetch=1) as box:
        again = await receive(box)
        assert (again.message.id, again.redelivered, again.attempt) == ("a", True, 1)
        await again.ack()


async def test_what_expires_before_it_is_handed_out_becomes_a_dead_letter(
    broker: NatsBroker, topic: str
) -> None:
    late = message("late", topic=topic, expires_at=datetime.now(UTC) - timedelta(seconds=1))
    await outcome(broker, late, message("next", topic=topic))

    async with broker.subscribe([topic], group="billing", prefetch=5) as box:
        assert (await receive(box)).message.id == "next"

    [letter] = await broker.dead_letters("billing")
    assert (letter.message, letter.reason, letter.attempts) == (late, "expired", 0)


async def test_leaving_gives_everything_back_at_once_and_in_order(
    client: Client, broker: NatsBroker, topic: str
) -> None:
    """This includes prefetched messages, without waiting for the ack timeout of 30 seconds."""
    names = [f"{number:02}" for number in range(20)]
    await outcome(broker, *(message(name, topic=topic, key="k") for name in names))
    async with broker.subscribe([topic], group="billing", prefetch=20) as box:
        assert [(await receive(box)).message.id for _ in range(3)] == names[:3]

    other = client()
    await other.open()
    async with other.subscribe([topic], group="billing", prefetch=20) as box:
        again = [await receive(box) for _ in names]

    assert [one.message.id for one in again] == names
    assert {one.attempt for one in again} == {1}


async def test_a_released_message_comes_before_what_came_after_it(
    broker: NatsBroker, topic: str
) -> None:
    await outcome(broker, *(message(name, topic=topic, key="k") for name in "abcd"))
    async with broker.subscribe([topic], group="billing", prefetch=10) as box:
        first, second = await receive(box), await receive(box)
        await second.release()
        await first.release()

        again = [await receive(box) for _ in range(4)]

    assert [one.message.id for one in again] == ["a", "b", "c", "d"]
    assert [one.redelivered for one in again] == [True, True, False, False]


# Losing


async def test_a_deleted_consumer_ends_the_subscription(
    broker: NatsBroker, jetstream: Sandbox, topic: str
) -> None:
    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        waiting = asyncio.create_task(receive(box))
        await outcome(broker, message("a", topic=topic))
        held = await waiting
        waiting = asyncio.create_task(receive(box))
        async with jetstream.jetstream() as context:
            await context.delete_consumer(jetstream.stream, "billing")

        with pytest.raises(DeliveryLost, match="deleted"):
            await held.ack()
        with pytest.raises(BrokerUnavailable, match=r"Consumer Deleted|does not exist"):
            await waiting
    with pytest.raises(BrokerUnavailable, match="postroom topology MODULE:CONSUMER --apply"):
        async with broker.subscribe([topic], group="billing", prefetch=1):
            pass


async def test_a_deleted_stream_ends_the_subscription(
    broker: NatsBroker, jetstream: Sandbox, topic: str
) -> None:
    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        waiting = asyncio.create_task(receive(box))
        async with jetstream.jetstream() as context:
            await context.delete_stream(jetstream.stream)

        with pytest.raises(BrokerUnavailable, match=r"Consumer Deleted|does not exist"):
            await waiting


async def test_a_reset_connection_loses_nothing_and_keeps_the_order(
    client: Client, broker: NatsBroker, jetstream: Sandbox, topic: str
) -> None:
    """What was done is acknowledged over another connection; the rest comes again, and first."""
    with Proxy("127.0.0.1", urlsplit(jetstream.url).port or 0) as proxy:
        other = client(f"nats://127.0.0.1:{proxy.port}")
        await other.open()
        await outcome(broker, *(message(name, topic=topic, key="k") for name in "abc"))
        async with other.subscribe([topic], group="billing", prefetch=2) as box:
            done, held = await receive(box), await receive(box)
            assert held.message.id == "b"
            proxy.reset()
            with pytest.raises(BrokerUnavailable):
                await receive(box)
            await done.ack()

        async with other.subscribe([topic], group="billing", prefetch=5) as box:
            again = [await receive(box) for _ in range(2)]

    assert [one.message.id for one in again] == ["b", "c"]
    assert [one.redelivered for one in again] == [True, False]


async def test_a_silent_wire_is_noticed(
    client: Client, broker: NatsBroker, jetstream: Sandbox, topic: str
) -> None:
    del broker
    with Proxy("127.0.0.1", urlsplit(jetstream.url).port or 0) as proxy:
        other = client(
            f"nats://127.0.0.1:{proxy.port}",
            heartbeat=timedelta(seconds=1),
            connect_timeout=timedelta(seconds=2),
        )
        await other.open()
        async with other.subscribe([topic], group="billing", prefetch=1) as box:
            proxy.silence()
            # A request may be under way, whose timeout then comes first.
            with pytest.raises(BrokerUnavailable, match=r"heartbeat|did not answer"):
                await receive(box)


@pytest.mark.both_loops
async def test_an_ack_just_after_the_socket_closed_is_an_outage(broker: NatsBroker, topic: str):
    """The socket closes a few loop iterations before the client reports it."""
    await outcome(broker, *(message(str(number), topic=topic) for number in range(5)))
    async with broker.subscribe([topic], group="billing", prefetch=5) as box:
        deliveries = [await receive(box) for _ in range(5)]
        broker._consuming().current._socket.abort()
        acks = []
        for delivery in deliveries:
            acks.append(asyncio.create_task(delivery.ack()))
            await asyncio.sleep(0)

        results = await asyncio.gather(*acks, return_exceptions=True)

    assert isinstance(results[0], BrokerUnavailable)
    assert [one for one in results if not isinstance(one, BrokerUnavailable | None)] == []


async def test_a_replay_arrives_within_the_duplicate_window_but_its_resend_does_not(broker, topic):
    original = message("a", topic=topic)
    first, second = (original.with_headers({"postroom-replay": seq}) for seq in "78")

    assert not any(await outcome(broker, original, first, first, second))

    assert [queue.ready for queue in await broker.queues()] == [3]
    async with broker.subscribe([topic], group="billing", prefetch=5) as box:
        assert [(await receive(box)).message for _ in range(3)] == [original, first, second]
