"""Test that settling a delivery affects exactly its own message in its own group."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from postroom.broker import DeliveryFacts, HasDeadLetters
from postroom.testing.conformance.broker_stage import (
    ANSWERS,
    SOON,
    BrokerHooks,
    Deliveries,
    Stage,
    drain,
    ids_of,
    receive,
    receive_all,
)


class SettlementTests(BrokerHooks):
    """No answer loses, changes or copies a message."""

    @pytest.mark.parametrize("answer", ["ack", "retry", "reject"])
    async def test_an_answer_settles_no_earlier_delivery(self, stage: Stage, answer: str) -> None:
        """A cumulative acknowledgement or a committed offset would do that."""
        async with stage.subscribe() as deliveries:
            await stage.publish(stage.message("a"), stage.message("b"))
            earlier = await receive(deliveries)
            later = await receive(deliveries)
            await ANSWERS[answer](later)

        async with stage.subscribe() as deliveries:
            assert earlier.message in await receive_all(deliveries, [earlier.message.id])

    @pytest.mark.parametrize("answer", ["retry", "release", "reject"])
    async def test_an_answer_leaves_no_copy_in_its_group(self, stage: Stage, answer: str) -> None:
        async with stage.subscribe() as deliveries:
            await stage.publish(stage.message("a", key="k"))
            await _finish_after(answer, deliveries)

        await stage.publish(stage.message("b", key="k"))

        async with stage.subscribe() as deliveries:
            assert await drain(deliveries, 1) == ["b"], "a settled message was repeated"

    @pytest.mark.parametrize("answer", ["retry", "release", "reject"])
    async def test_an_answer_sends_no_copy_to_another_group(
        self, stage: Stage, answer: str
    ) -> None:
        await stage.found("billing", "shipping")
        await stage.publish(stage.message("a", key="k"))
        async with stage.subscribe("billing") as deliveries:
            await _finish_after(answer, deliveries)
        if stage.features.dead_letters and isinstance(stage.broker, HasDeadLetters):
            await stage.broker.replay_dead("billing")

        await stage.publish(stage.message("b", key="k"))

        async with stage.subscribe("shipping") as deliveries:
            assert sorted(await drain(deliveries, 2)) == ["a", "b"], "another group got a copy"

    async def test_every_field_survives_every_answer(self, stage: Stage) -> None:
        message = replace(
            stage.message("a", key="k"),
            payload=bytes(range(256)),
            content_type="application/octet-stream",
            version=7,
            headers={"tenant": "ä", "empty": ""},
            deliver_at=datetime(2001, 2, 3, tzinfo=UTC),
            expires_at=datetime(2101, 2, 3, tzinfo=UTC),
        )
        async with stage.subscribe() as deliveries:
            await stage.publish(message)
            await (await receive(deliveries)).release()
            released = await receive(deliveries)
            await released.retry(SOON, "not yet")
            retried = await receive(deliveries)
            await retried.reject("poison")

            copies = [released.message, retried.message]
            if stage.features.dead_letters:
                [(dead, _)] = await self.dead_letters(stage.broker, "billing")
                copies.append(dead)

        assert copies == [message] * len(copies), "the message was changed"

    @pytest.mark.parametrize(("answer", "times"), [("release", 25), ("retry", 11)])
    async def test_a_message_outlasts_many_redeliveries(
        self, stage: Stage, answer: str, times: int
    ) -> None:
        """Servers have default limits of 5 to 20 deliveries, and a consumer makes 10 attempts."""
        async with stage.subscribe() as deliveries:
            await stage.publish(stage.message("a"))
            for _ in range(times):
                delivery = await receive(deliveries)
                if DeliveryFacts(delivery).delivery_count is not None:
                    limit = DeliveryFacts(delivery).delivery_limit
                    if limit is None or limit <= times:
                        pytest.skip("the delivery reports a delivery limit")
                if answer == "release":
                    await delivery.release()
                else:
                    await delivery.retry(timedelta(milliseconds=1), "not yet")

            assert ids_of(await receive_all(deliveries, ["a"])) == ["a"]

    @pytest.mark.parametrize("error", [RuntimeError, asyncio.CancelledError])
    async def test_leaving_with_an_error_loses_nothing(
        self, stage: Stage, error: type[BaseException]
    ) -> None:
        with suppress(error):
            async with stage.subscribe() as deliveries:
                await stage.publish(stage.message("a"), stage.message("b"))
                await receive(deliveries)
                raise error

        async with stage.subscribe() as deliveries:
            assert sorted(ids_of(await receive_all(deliveries, ["a", "b"]))) == ["a", "b"]

    async def test_a_delayed_retry_outlasts_its_client(self, stage: Stage) -> None:
        client = await stage.another()
        async with stage.subscribe(by=client) as deliveries:
            await stage.publish(stage.message("a"))
            await (await receive(deliveries)).retry(timedelta(seconds=0.3), "not yet")
        await client.close()
        await stage.broker.open()  # it may be the same object

        async with stage.subscribe() as deliveries:
            assert ids_of(await receive_all(deliveries, ["a"])) == ["a"]


async def _finish_after(answer: str, deliveries: Deliveries) -> None:
    """Give the next delivery this answer, and acknowledge its redelivery if there is one."""
    await ANSWERS[answer](await receive(deliveries))
    if answer != "reject":
        await drain(deliveries, 1)
