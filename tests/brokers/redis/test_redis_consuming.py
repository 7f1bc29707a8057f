"""Consuming from a real Redis and a real Valkey: foreign entries, retries and dead letters."""

import asyncio
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from postroom.broker import ALL_TOPICS, Delivery
from postroom.brokers.redis import RedisBroker
from postroom.errors import BrokerUnavailable
from postroom.testing.conformance.broker_stage import drain
from tests.brokers.producing import text_headers
from tests.brokers.redis.fixtures import (
    SOON,
    TOPIC,
    Box,
    Client,
    ask,
    billing,
    broker,
    forgotten_scripts,
    holders,
    message,
    outcome,
    prepared,
    receive,
)
from tests.brokers.timing import NEVER
from tests.support.waiting import until

__all__ = ["broker", "forgotten_scripts"]


# Foreign entries


_FOREIGN: dict[str, tuple[str | bytes, ...]] = {
    "other fields": ("order", "42", "cents", "990"),
    "one field without a name": ("", ""),
    "an empty id": ("id", "", "payload", "{}"),
    "bytes that are no text": (b"id", b"\xff\xfe", b"\xff", b"\x80", b"payload", bytes(range(256))),
    "a version that is a text": ("id", "x", "version", "three"),
    "a version without an end": ("id", "x", "version", "9" * 5000),
    "a moment no datetime has": ("id", "x", "deliver_at", str(2**62)),
    "a field twice": ("id", "x", "payload", "1", "payload", "2"),
    "thousands of fields": tuple(part for n in range(5000) for part in (f"f{n}", str(n))),
    "our own names": ("postroom-reason", "none", "postroom-attempts", "many", "header:", "h"),
}


@pytest.mark.parametrize("case", _FOREIGN)
async def test_a_foreign_entry_arrives_and_stops_nobody(
    broker: RedisBroker, redis_url: str, prefix: str, case: str
) -> None:
    await ask(redis_url, "XADD", f"{prefix}:{TOPIC}", "*", *_FOREIGN[case])
    assert await outcome(broker, message("next")) == [None]

    async with billing(broker) as box:
        foreign = await receive(box)
        assert foreign.message.topic == TOPIC
        assert foreign.attempt == 1
        await foreign.retry(SOON, "not yet")
        assert (await receive(box)).message.id == "next"
        again = await receive(box)
        assert (again.message, again.attempt) == (foreign.message, 2)
        await again.reject("not ours")

    [letter] = await broker.dead_letters("billing")
    assert (letter.message, letter.reason, letter.attempts) == (foreign.message, "not ours", 2)
    assert await broker.replay_dead("billing") == 1
    async with billing(broker) as box:
        assert await drain(box, 1) == ["next"]
        assert (await receive(box)).message == foreign.message


async def test_an_entry_without_an_id_has_the_empty_id_and_its_topic_for_a_type(
    broker: RedisBroker, redis_url: str, prefix: str
) -> None:
    await ask(redis_url, "XADD", f"{prefix}:{TOPIC}", "*", "order", "42", b"\xff", b"\x80")

    async with billing(broker) as box:
        found = (await receive(box)).message

    assert (found.id, found.type, found.content_type) == ("", TOPIC, "application/octet-stream")
    assert (found.payload, text_headers(found)) == (b"", {"order": "42", "\\xff": "\\x80"})


async def test_names_of_headers_that_mean_something_to_us_are_carried_all_the_same(
    broker: RedisBroker,
) -> None:
    names = ("id", "payload", "header:id", "postroom-only", "postroom-reason", "")
    sent = message("a", headers=dict.fromkeys(names, "mine"))

    async with billing(broker) as box:
        assert await outcome(broker, sent) == [None]
        first = await receive(box)
        assert first.message == sent
        await first.retry(SOON, "not yet")
        assert (await receive(box)).message == sent


# Retries


async def test_a_short_delay_does_not_wait_behind_a_long_one_nor_take_room(
    broker: RedisBroker, redis_url: str, prefix: str
) -> None:
    async with billing(broker, prefetch=1) as box:
        assert await outcome(broker, message("long"), message("short")) == [None] * 2
        await (await receive(box)).retry(timedelta(hours=1), "not today")
        await (await receive(box)).retry(SOON, "not yet")

        assert (await receive(box)).message.id == "short"

    assert await holders(redis_url, prefix) == {"postroom:given-back": 1, "postroom:later": 1}


async def test_a_retry_waits_for_its_time_with_whoever_is_there(
    client: Client, redis_url: str
) -> None:
    """The delay brings it back: no lease expires during the test."""
    one, other = (
        await prepared(client, redis_url, lease=NEVER),
        await prepared(client, redis_url, lease=NEVER),
    )
    loop = asyncio.get_running_loop()
    async with billing(one) as box, billing(other) as elsewhere:
        assert await outcome(one, message("a")) == [None]
        first = await _first(box, elsewhere)
        began = loop.time()
        await first.retry(timedelta(seconds=1.5), "not yet")

        again = await _first(box, elsewhere)

        assert again.attempt == 2
        assert loop.time() - began >= 1.5


async def _first(*boxes: Box) -> Delivery:
    """Return what comes first, to whom it may."""
    waits = [asyncio.ensure_future(anext(box)) for box in boxes]
    done, _ = await asyncio.wait(waits, timeout=15, return_when=asyncio.FIRST_COMPLETED)
    for wait in waits:
        wait.cancel()
    await asyncio.gather(*waits, return_exceptions=True)
    [found] = done
    return found.result()


async def test_delays_that_were_deleted_are_over(
    broker: RedisBroker, redis_url: str, prefix: str
) -> None:
    """The times are in a sorted set of ours; without it nothing waits for ever."""
    async with billing(broker) as box:
        assert await outcome(broker, message("a")) == [None]
        await (await receive(box)).retry(timedelta(hours=1), "not today")
        await ask(redis_url, "DEL", f"{prefix}.delayed:billing:{TOPIC}")

        again = await receive(box)

        assert (again.message.id, again.attempt) == ("a", 2)


async def test_what_expired_is_a_dead_letter(broker: RedisBroker) -> None:
    late = datetime.now(UTC) - timedelta(seconds=1)
    async with billing(broker) as box:
        assert await outcome(broker, message("late", expires_at=late), message("b")) == [None] * 2
        assert await drain(box, 1) == ["b"]

    [letter] = await broker.dead_letters("billing")
    assert (letter.message.id, letter.reason, letter.attempts) == ("late", "expired", 0)


# Dead letters


async def test_a_dead_letter_is_stored_before_its_original_is_acknowledged(
    broker: RedisBroker, redis_url: str, prefix: str
) -> None:
    async with billing(broker) as box:
        assert await outcome(broker, message("a")) == [None]
        delivery = await receive(box)
        await ask(redis_url, "SET", f"{prefix}.dead:billing", "no stream: nothing can be added")

        with pytest.raises(BrokerUnavailable, match="WRONGTYPE"):
            await delivery.reject("no stock")

        assert sum((await holders(redis_url, prefix)).values()) == 1
        await ask(redis_url, "DEL", f"{prefix}.dead:billing")
        await delivery.reject("no stock")

    [letter] = await broker.dead_letters("billing")
    assert (letter.message.id, letter.reason) == ("a", "no stock")


async def test_a_replay_goes_to_its_group_alone(
    client: Client, redis_url: str, prefix: str
) -> None:
    broker = await prepared(client, redis_url)
    await broker.apply_topology({"shipping": [TOPIC]})
    assert await outcome(broker, message("a", key="k")) == [None]
    async with billing(broker) as box:
        await (await receive(box)).reject("no stock")
    [letter] = await broker.dead_letters("billing")

    assert await broker.replay_dead("billing", [letter.position + 1]) == 0
    assert await broker.replay_dead("billing", [letter.position]) == 1
    assert await outcome(broker, message("b")) == [None]

    async with billing(broker) as box:
        again = await receive(box)
        assert (again.message, again.attempt) == (message("a", key="k"), 1)
        await again.ack()
    async with broker.subscribe([TOPIC], group="shipping", prefetch=10) as box:
        assert await drain(box, 2) == ["a", "b"]
    assert await broker.dead_letters("billing") == []
    pending = await ask(redis_url, "XPENDING", f"{prefix}:{TOPIC}", "shipping")
    assert pending[0] == 0


async def test_people_see_what_each_group_has_to_do(client: Client, redis_url: str) -> None:
    broker = await prepared(client, redis_url)
    await broker.apply_topology({"shipping": [TOPIC]})
    assert await outcome(broker, *map(message, "abcdef")) == [None] * 6
    async with billing(broker, prefetch=3) as box:
        await (await receive(box)).reject("no stock")
        await (await receive(box)).retry(timedelta(hours=1), "not today")
        await (await receive(box)).ack()
        await receive(box)

        async def settled() -> Any:
            found = {(one.group, one.topic): one for one in await broker.queues()}
            mine = found["billing", TOPIC]
            return found if (mine.ready, mine.out) == (0, 3) else None

        found = await until(settled)

    mine, theirs = found["billing", TOPIC], found["shipping", TOPIC]
    assert (mine.delayed, mine.dead, mine.consumers) == (1, 0, 1)
    assert found["billing", ALL_TOPICS].dead == 1
    assert (theirs.ready, theirs.out, theirs.delayed, theirs.consumers) == (6, 0, 0, 0)
    assert datetime.now(UTC) - theirs.oldest_at < timedelta(minutes=1)
    assert await broker.drop_group("billing") == 5
    assert {one.group for one in await broker.queues()} == {"shipping"}


@pytest.mark.parametrize("groups", [1, 2])
async def test_what_is_done_is_deleted_only_where_one_group_receives(
    client: Client, redis_url: str, prefix: str, groups: int
) -> None:
    broker = await prepared(client, redis_url, delete_acked=True)
    if groups == 2:
        await broker.apply_topology({"shipping": [TOPIC]})
    assert await outcome(broker, *map(message, "abcd")) == [None] * 4

    async with billing(broker) as box:
        assert await drain(box, 3) == ["a", "b", "c"]
        await (await receive(box)).reject("no stock")

    assert await ask(redis_url, "XLEN", f"{prefix}:{TOPIC}") == (0 if groups == 1 else 4)
    if groups == 2:
        async with broker.subscribe([TOPIC], group="shipping", prefetch=10) as box:
            assert await drain(box, 4) == ["a", "b", "c", "d"]


async def test_topics_read_together_come_in_the_order_of_the_server(
    client: Client, redis_url: str
) -> None:
    broker = await prepared(client, redis_url)
    topics = [TOPIC, "other", "third"]
    await broker.apply_topology({"billing": topics})
    names = [str(n) for n in range(30)]
    for name in names:
        sent = message(name, topic=topics[int(name) % 3], key="k")
        assert await outcome(broker, sent) == [None]
        await next_millisecond(redis_url)  # that is what an id tells

    async with broker.subscribe(topics, group="billing", prefetch=90) as box:
        assert await drain(box, 30) == names


async def next_millisecond(url: str) -> None:
    """Wait until the server's clock has moved on."""

    async def now() -> int:
        seconds, micros = await ask(url, "TIME")
        return int(seconds) * 1000 + int(micros) // 1000

    begun = await now()
    while await now() == begun:
        pass
