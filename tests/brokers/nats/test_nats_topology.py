"""Groups in a real JetStream: how they are made and dropped, and their dead letters."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from nats.js.api import ConsumerConfig

from postroom.brokers.nats import NatsBroker
from postroom.brokers.nats.jetstream import JetStream
from postroom.errors import RefusedForNow, SettingsError
from tests.brokers.nats.fixtures import (
    SOON,
    Client,
    broker,
    client,
    kinds,
    message,
    outcome,
    receive,
    topic,
)
from tests.support.nats import Sandbox

__all__ = ["broker", "client", "topic"]


async def test_dead_letters_are_shown_replayed_and_discarded(
    broker: NatsBroker, topic: str
) -> None:
    await broker.apply_topology({"audit": [topic]})
    names = ["a", "b", "c", "d"]
    await outcome(broker, *(message(name, topic=topic, key=name) for name in names))
    async with broker.subscribe([topic], group="billing", prefetch=10) as box:
        for _ in names:
            delivery = await receive(box)
            await delivery.reject(f"{delivery.message.id} is poison")

    letters = await broker.dead_letters("billing")
    assert await broker.dead_letters() == letters
    assert await broker.dead_letters("audit") == []
    assert [letter.message.id for letter in letters] == names
    assert [letter.attempts for letter in letters] == [1] * 4
    assert [letter.group for letter in letters] == ["billing"] * 4
    assert letters[0].reason == "a is poison"
    assert abs(letters[0].died_at - datetime.now(UTC)) < timedelta(minutes=1)
    assert len(await broker.dead_letters("billing", limit=2)) == 2

    assert await broker.discard_dead("billing", [letters[1].position]) == 1
    assert await broker.replay_dead("billing", [letters[2].position, 10_000]) == 1
    assert await broker.replay_dead("billing", limit=1) == 1
    assert [one.message.id for one in await broker.dead_letters("billing")] == ["d"]

    found = {one.group: (one.ready, one.out, one.dead) for one in await broker.queues()}
    assert found == {"audit": (4, 0, 0), "billing": (2, 0, 1)}
    async with broker.subscribe([topic], group="billing", prefetch=10) as box:
        again = [await receive(box), await receive(box)]
        expected = [message("c", topic=topic, key="c"), message("a", topic=topic, key="a")]
        assert [one.message for one in again] == expected
        assert [one.attempt for one in again] == [1, 1]
        await again[0].reject("still poison")
    assert [one.message.id for one in await broker.dead_letters("billing")] == ["d", "c"]


async def test_a_group_without_a_consumer_has_nothing(broker: NatsBroker) -> None:
    assert await broker.dead_letters("nobody") == []
    assert await broker.replay_dead("nobody") == 0
    assert await broker.discard_dead("nobody") == 0
    assert await broker.drop_group("nobody") == 0


async def test_dropping_a_group_ends_it_and_no_other(broker: NatsBroker, topic: str) -> None:
    await broker.apply_topology({"audit": [topic]})
    await outcome(broker, *(message(name, topic=topic) for name in "abc"))
    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        await (await receive(box)).reject("poison")

    assert await broker.drop_group("billing") == 3

    assert [one.group for one in await broker.queues()] == ["audit"]
    async with broker.subscribe([topic], group="audit", prefetch=5) as box:
        assert [(await receive(box)).message.id for _ in range(3)] == ["a", "b", "c"]


async def test_dropping_a_topic_leaves_the_others(broker: NatsBroker, topic: str) -> None:
    other = f"{topic}-other"
    await broker.apply_topology({"billing": [other]})
    await outcome(broker, message("a", topic=topic), message("b", topic=other))
    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        for _ in range(2):
            await (await receive(box)).reject("poison")

    assert await broker.drop_group("billing", [topic]) == 1

    assert [letter.message.id for letter in await broker.dead_letters("billing")] == ["b"]
    await outcome(broker, message("c", topic=topic), message("d", topic=other))
    async with broker.subscribe([topic], group="billing", prefetch=1) as box:
        assert (await receive(box)).message.id == "d"


@pytest.mark.parametrize("group", ["shop.billing", "a b", "größe", "a*b>c", "a/b\\c", "%2E"])
async def test_any_name_can_be_a_group(broker: NatsBroker, topic: str, group: str) -> None:
    await broker.apply_topology({group: [topic]})
    await outcome(broker, message("a", topic=topic))

    async with broker.subscribe([topic], group=group, prefetch=1) as box:
        await (await receive(box)).retry(SOON, "not yet")
        await (await receive(box)).reject("poison")

    assert group in {one.group for one in await broker.queues()}
    [letter] = await broker.dead_letters(group)
    assert (letter.group, letter.message.id, letter.attempts) == (group, "a", 2)


async def test_applying_a_topology_adds_and_never_removes(
    broker: NatsBroker, jetstream: Sandbox, topic: str
) -> None:
    more = f"{topic}-more"
    for _ in range(2):
        await broker.apply_topology({"billing": [more]})

    async with jetstream.jetstream() as context:
        stream = await context.stream_info(jetstream.stream)
        consumer = await context.consumer_info(jetstream.stream, "billing")
    again = f"{jetstream.stream}.again"
    assert set(stream.config.subjects or []) == {f"{again}.>", topic, more}
    assert set(consumer.config.filter_subjects or []) == {f"{again}.billing", topic, more}
    assert consumer.config.max_deliver == -1
    assert consumer.config.ack_policy == "explicit"


async def test_a_stream_of_somebody_elses_making_is_kept_as_it_is(
    client: Client, jetstream: Sandbox, topic: str
) -> None:
    """It takes the topics already, by a pattern; only what the driver needs is added."""
    await jetstream.make(f"{topic}.>", max_msgs=1000, description="theirs")
    broker = client()
    await broker.open()

    await broker.apply_topology({"billing": [f"{topic}.paid"]})

    async with jetstream.jetstream() as context:
        config = (await context.stream_info(jetstream.stream)).config
    assert config.subjects == [f"{topic}.>", f"{jetstream.stream}.again.>"]
    assert (config.max_msgs, config.description) == (1000, "theirs")


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"ack_wait": timedelta(seconds=7)}, "ack_wait is 30000000000"),
        ({"replicas": 3}, "num_replicas is 1, not 3"),
        ({"max_age": timedelta(days=1)}, "max_age is 0"),
        ({"duplicate_window": timedelta(minutes=1)}, "duplicate_window is 120000000000"),
    ],
)
async def test_what_is_made_differently_is_said_and_left(
    client: Client, broker: NatsBroker, topic: str, options: dict[str, Any], said: str
) -> None:
    del broker
    other = client(**options)
    await other.open()

    with pytest.raises(SettingsError, match=said):
        await other.apply_topology({"billing": [topic]})


@pytest.mark.parametrize(
    ("config", "said"),
    [
        ({"max_deliver": 5}, "drops a message after 5 deliveries"),
        ({"ack_policy": "all"}, "does not use ack_policy explicit"),
        ({"deliver_subject": "somewhere"}, "is a push consumer"),
    ],
)
async def test_a_consumer_that_would_lose_messages_is_refused(
    client: Client, jetstream: Sandbox, topic: str, config: dict[str, Any], said: str
) -> None:
    await jetstream.make()
    async with jetstream.jetstream() as context:
        await context.add_consumer(
            jetstream.stream,
            ConsumerConfig(durable_name="billing", **{"ack_policy": "explicit", **config}),
        )
    broker = client()
    await broker.open()

    with pytest.raises(SettingsError, match=said):
        await broker.apply_topology({"billing": [topic]})
    with pytest.raises(SettingsError, match=said):
        async with broker.subscribe([topic], group="billing", prefetch=1):
            pass


async def test_topics_that_another_stream_takes_are_said(
    client: Client, jetstream: Sandbox, topic: str
) -> None:
    async with jetstream.jetstream() as context:
        await context.add_stream(name=f"{jetstream.stream}-dead", subjects=[topic])
    broker = client()
    await broker.open()

    with pytest.raises(SettingsError, match="subjects overlap"):
        await broker.apply_topology({"billing": [topic]})


async def test_a_topic_that_no_group_wants_is_refused(broker: NatsBroker, topic: str) -> None:
    results = await outcome(
        broker, message("a", topic=topic), message("b", topic=f"{topic}-unwanted")
    )

    assert kinds(results) == [None, RefusedForNow]
    assert results[1].no_subscribers


async def test_a_stream_that_a_peer_creates_at_the_same_time_is_used(jetstream, monkeypatch):
    create = JetStream.create_stream

    async def create_after_peer(api, config):
        await create(api, {**config, "description": "of the peer"})
        await create(api, config)

    monkeypatch.setattr(JetStream, "create_stream", create_after_peer)
    broker = NatsBroker(jetstream.url, stream=jetstream.stream)
    await broker.open()
    try:
        await broker.apply_topology({"billing": [jetstream.topic]})

        assert [queue.group for queue in await broker.queues()] == ["billing"]
    finally:
        await broker.close()
