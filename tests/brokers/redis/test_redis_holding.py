"""Who holds what in a real Redis: a slow consumer, a killed one, a frozen one, one that stops."""

import asyncio
import signal
from datetime import timedelta

from postroom.brokers.redis.consumer import Consumer
from postroom.errors import DeliveryLost
from postroom.testing.conformance.broker_stage import drain
from tests.brokers.redis.fixtures import (
    LEASE,
    TOPIC,
    Client,
    Serve,
    ask,
    billing,
    broker,
    client_process,
    forgotten_scripts,
    holders,
    message,
    outcome,
    prepared,
    receive,
    said,
)
from tests.support.waiting import until

__all__ = ["broker", "forgotten_scripts"]


async def test_a_slow_consumer_that_lives_is_not_robbed(
    client: Client, redis_url: str, prefix: str
) -> None:
    slow, quick = await prepared(client, redis_url), await prepared(client, redis_url)
    for worker in (slow, quick):
        worker.set_ordered("billing", ordered=False)
    async with billing(slow, prefetch=2) as box:
        assert await outcome(slow, message("a"), message("b"), message("c")) == [None] * 3
        delivery = await receive(box)
        async with billing(quick) as other:
            assert await drain(other, 1) == ["c"]
            waiting = asyncio.ensure_future(anext(other))

            await asyncio.wait((waiting,), timeout=LEASE.total_seconds() * 3)

            assert not waiting.done()
            await delivery.ack()
            await (await receive(box)).ack()
            waiting.cancel()
            await asyncio.gather(waiting, return_exceptions=True)
    assert await holders(redis_url, prefix) in ({}, {"postroom:given-back": 0})


async def test_what_a_killed_process_had_comes_to_another(
    client: Client, redis_url: str, prefix: str
) -> None:
    broker = await prepared(client, redis_url, single_active_consumer=False)
    assert await outcome(broker, message("a"), message("b")) == [None] * 2
    async with client_process(redis_url, prefix) as process:
        assert await said(process) == "a"
        process.kill()
        await process.wait()

        async with billing(broker) as box:
            first = await receive(box)
            assert (first.message.id, first.attempt, first.redelivered) == ("a", 1, True)
            assert (await receive(box)).message.id == "b"


async def test_a_process_that_was_frozen_hands_out_nothing_that_others_have(
    client: Client, redis_url: str, prefix: str
) -> None:
    broker = await prepared(client, redis_url, single_active_consumer=False)
    assert await outcome(broker, *map(message, "abc")) == [None] * 3
    async with client_process(redis_url, prefix) as process:
        assert await said(process) == "a"
        process.send_signal(signal.SIGSTOP)
        async with billing(broker) as box:
            assert await drain(box, 3) == ["a", "b", "c"]

        process.send_signal(signal.SIGCONT)
        assert process.stdin is not None
        process.stdin.write(b"\n")
        await outcome(broker, message("d"))

        assert await said(process) == "d"


async def test_a_single_consumer_hands_over_in_order_when_it_is_killed(
    client: Client, redis_url: str, prefix: str
) -> None:
    broker = await prepared(client, redis_url)
    assert await outcome(broker, *map(message, "abcde")) == [None] * 5
    async with client_process(redis_url, prefix, how="single") as process:
        assert await said(process) == "a"
        async with billing(broker, prefetch=2) as box:
            waiting = asyncio.ensure_future(receive(box))
            await asyncio.wait((waiting,), timeout=LEASE.total_seconds() * 2)
            assert not waiting.done(), "two consumers receive at the same time"

            process.kill()
            first = await waiting
            await first.ack()

            assert first.message.id == "a"
            assert await drain(box, 4) == ["b", "c", "d", "e"]


async def test_a_server_without_memory_hands_out_what_it_has(
    client: Client, serve: Serve, prefix: str
) -> None:
    """Nobody else could make room: the one consumer goes on to be the one that receives."""
    server = serve()
    broker = await prepared(client, server.url)
    assert await outcome(broker, *map(message, "ab")) == [None] * 2
    async with billing(broker, prefetch=1) as box:
        first = await receive(box)
        await ask(server.url, "CONFIG", "SET", "maxmemory", "1")
        least = LEASE // timedelta(milliseconds=2)
        await ask(server.url, "PEXPIRE", f"{prefix}.active:billing", least)

        async def renewed() -> bool:
            left: int = await ask(server.url, "PTTL", f"{prefix}.active:billing")
            return left > least

        await until(renewed)
        await first.ack()

        assert (await receive(box)).message.id == "b"


async def test_what_is_given_back_at_a_stop_comes_to_others_at_once(
    client: Client, redis_url: str
) -> None:
    lease = timedelta(hours=1)
    one, other = (
        await prepared(client, redis_url, lease=lease),
        await prepared(client, redis_url, lease=lease),
    )
    async with billing(one) as box:
        assert await outcome(one, *map(message, "abc")) == [None] * 3
        await receive(box)
        async with billing(other) as elsewhere:
            waiting = asyncio.create_task(drain(elsewhere, 3))
            await asyncio.sleep(0)
            await one.close()

            assert await waiting == ["a", "b", "c"]


async def test_names_of_consumers_do_not_pile_up_and_take_nothing_with_them(
    client: Client, redis_url: str, prefix: str
) -> None:
    broker = await prepared(client, redis_url)
    assert broker._consuming_client is not None
    for _ in range(5):
        async with billing(broker):
            pass
    assert await holders(redis_url, prefix) == {}
    stream = f"{prefix}:{TOPIC}"
    assert await outcome(broker, message("a")) == [None]
    for name in ("gone", "busy"):
        await ask(redis_url, "XGROUP", "CREATECONSUMER", stream, "billing", name)
    await ask(redis_url, "XREADGROUP", "GROUP", "billing", "busy", "STREAMS", stream, ">")
    member = Consumer(
        broker._consuming_client,
        broker._names,
        broker._known_groups,
        broker._layouts(),
        group="billing",
        name="me",
        lease=LEASE.seconds,
        delete=False,
    )

    await member.delete_idle_consumers(TOPIC, 3600)
    assert await holders(redis_url, prefix) == {"gone": 0, "busy": 1}

    async def silent() -> bool:
        found = await ask(redis_url, "XINFO", "CONSUMERS", stream, "billing")
        return all(one[one.index(b"idle") + 1] > 0 for one in found)

    await until(silent)
    await member.delete_idle_consumers(TOPIC, 0)

    assert await holders(redis_url, prefix) == {"busy": 1}
    async with billing(broker) as box:
        assert await drain(box, 1) == ["a"]


async def test_an_acknowledgement_comes_too_late_for_what_another_has(
    client: Client, redis_url: str, prefix: str
) -> None:
    broker = await prepared(client, redis_url)
    async with billing(broker) as box:
        assert await outcome(broker, message("a"), message("b")) == [None] * 2
        first, second = await receive(box), await receive(box)
        [[entry, *_], *_] = await ask(
            redis_url, "XPENDING", f"{prefix}:{TOPIC}", "billing", "-", "+", 10
        )
        await ask(redis_url, "XCLAIM", f"{prefix}:{TOPIC}", "billing", "thief", 0, entry)

        results = await asyncio.gather(first.ack(), second.ack(), return_exceptions=True)

        assert isinstance(results[0], DeliveryLost)
        assert results[1] is None
        assert (await holders(redis_url, prefix))["thief"] == 1
