"""Test that dead letters stay intact and in order, and that a deploy loses no topic."""

import asyncio
import random
from dataclasses import replace

import pytest

from postroom.broker import HasDeadLetters, with_defaults
from postroom.testing.conformance.broker_stage import (
    SOON,
    BrokerHooks,
    Stage,
    drain,
    receive,
)


class DeadLetterTests(BrokerHooks):
    """Listing and replaying."""

    async def test_looking_at_dead_letters_changes_nothing(self, stage: Stage) -> None:
        keeper = _keeper(stage)
        names = await _dead(stage, 3)

        for _ in range(25):  # more than RabbitMQ's default delivery limit
            await keeper.queues()
            letters = await keeper.dead_letters("billing")

            assert [(one.message.id, one.attempts) for one in letters] == [(n, 1) for n in names]

    async def test_many_dead_letters_are_replayed_oldest_first(self, stage: Stage) -> None:
        keeper = _keeper(stage)
        names = await _dead(stage, 250)
        listed = await keeper.dead_letters("billing", limit=100)

        counts = [await keeper.replay_dead("billing", limit=limit) for limit in (40, 1000)]

        assert [letter.message.id for letter in listed] == names[:100]
        assert counts == [40, 210]
        async with stage.subscribe(prefetch=50) as deliveries:
            assert stage.order_of(await drain(deliveries, len(names))) == stage.order_of(names)

    @pytest.mark.parametrize("action", ["replay_dead", "discard_dead"])
    async def test_only_the_selected_dead_letter_is_taken(self, stage: Stage, action: str) -> None:
        keeper = _keeper(stage)
        await _dead(stage, 3)
        first, selected, last = await keeper.dead_letters("billing")

        count = await getattr(keeper, action)("billing", [selected.position])

        remaining = [letter.message for letter in await keeper.dead_letters("billing")]
        assert (count, remaining) == (1, [first.message, last.message])
        if action == "replay_dead":
            async with stage.subscribe() as deliveries:
                assert (await receive(deliveries)).message == selected.message

    async def test_concurrent_replays_keep_the_order(self, stage: Stage) -> None:
        keeper, other = _keeper(stage), await stage.another()
        assert isinstance(other, HasDeadLetters)
        names = await _dead(stage, 20)
        await other.dead_letters("billing")  # connects, so that the replays start together

        await asyncio.gather(*(client.replay_dead("billing") for client in (keeper, other, keeper)))

        arrived: list[str] = []
        async with stage.subscribe(prefetch=50) as deliveries:
            while len(set(arrived)) < len(names):
                arrived += await drain(deliveries, 1)
        first_copies = list(dict.fromkeys(arrived))  # an inbox drops duplicates
        assert stage.order_of(first_copies) == stage.order_of(names)

    async def test_the_largest_message_survives_retry_and_dead_letter(self, stage: Stage) -> None:
        if not stage.features.dead_letters:
            pytest.skip("features.dead_letters is False")
        size = min(stage.features.max_message_bytes or 100_000, 2**24)
        payload = random.Random(1).randbytes(size)  # noqa: S311 - test data
        message = replace(stage.message("a", key="k"), payload=payload, headers={"tenant": "ä"})
        async with stage.subscribe() as deliveries:
            await stage.publish(message)

            await (await receive(deliveries)).retry(SOON, "long " * 1000)
            await (await receive(deliveries)).reject("long " * 1000)

            [(dead, _)] = await stage.hooks.dead_letters(stage.broker, "billing")
            assert dead == message
            if isinstance(stage.broker, HasDeadLetters):
                await stage.broker.replay_dead("billing")
                assert (await receive(deliveries)).message == message


class DeployTests(BrokerHooks):
    """Old and new versions of a consumer in one group."""

    async def test_an_old_consumer_does_not_remove_a_new_topic(self, stage: Stage) -> None:
        old, new = [stage.topic], [stage.topic, f"{stage.topic}-new"]
        for topics in (old, new, old):
            check = with_defaults(stage.broker).check_subscription
            assert not await check("billing", topics, repair=True)
            await stage.found(topics=topics)

        await stage.publish(stage.message("a", topic=new[1]))

        async with stage.subscribe(topics=new) as deliveries:
            assert await drain(deliveries, 1) == ["a"]


def _keeper(stage: Stage) -> HasDeadLetters:
    if not (stage.features.dead_letters and isinstance(stage.broker, HasDeadLetters)):
        pytest.skip("the broker lacks the part HasDeadLetters")
    return stage.broker


async def _dead(stage: Stage, count: int) -> list[str]:
    """Reject that many messages of one key; return their ids in order."""
    names = []
    async with stage.subscribe(prefetch=50) as deliveries:
        for number in range(count):
            await stage.publish(stage.message(str(number), key="k"))
        for _ in range(count):
            delivery = await receive(deliveries)
            names.append(delivery.message.id)
            await delivery.reject("poison")
    return names
