"""Test consumer groups: every group receives each message, and its consumers share them."""

import asyncio
from datetime import timedelta

import pytest

from postroom.broker import Delivery
from postroom.testing.conformance.broker_stage import (
    RECEIVE_TIMEOUT,
    BrokerHooks,
    Deliveries,
    Stage,
    drain,
    receive,
    receive_any,
)


class GroupTests(BrokerHooks):
    """Groups and topics."""

    async def test_every_group_receives_every_message(self, stage: Stage) -> None:
        await stage.found("billing", "shipping", "audit")
        names = [str(number) for number in range(10)]

        await stage.publish(*(stage.message(name, key="k") for name in names))

        for group in ("billing", "shipping", "audit"):
            async with stage.subscribe(group) as deliveries:
                assert stage.order_of(await drain(deliveries, 10)) == names

    async def test_what_one_group_does_is_nothing_to_the_other(self, stage: Stage) -> None:
        await stage.found("billing", "shipping")
        await stage.publish(stage.message("a", key="k"), stage.message("b", key="k"))

        async with stage.subscribe("billing") as deliveries:
            await (await receive(deliveries)).reject("not ours")
            await drain(deliveries, 1)

        async with stage.subscribe("shipping") as deliveries:
            delivery = await receive(deliveries)
            assert delivery.message.id == "a" or not stage.keeps_order
            assert not (delivery.redelivered and self.reports_redelivery)

    async def test_only_subscribed_topics_are_received(self, stage: Stage) -> None:
        other, wanted = f"{stage.topic}-other", f"{stage.topic}-wanted"
        async with stage.subscribe(topics=[stage.topic, wanted]) as deliveries:
            await stage.found("audit", topics=[other])
            await stage.publish(
                stage.message("not ours", topic=other),
                stage.message("a"),
                stage.message("b", topic=wanted),
            )

            received = []
            for _ in range(2):
                received.append(await receive(deliveries))
                await received[-1].ack()

        assert sorted(delivery.message.id for delivery in received) == ["a", "b"]
        one, two = (delivery.native_id for delivery in received)
        assert one is None or one != two, "the messages of two topics have one native id"

    async def test_each_message_goes_to_one_consumer_of_the_group(self, stage: Stage) -> None:
        clients = [stage.broker, await stage.another(), await stage.another()]
        names = [str(number) for number in range(60)]
        await stage.found()
        await stage.publish(*(stage.message(name) for name in names))
        received: list[str] = []
        complete = asyncio.Event()

        async def consume(deliveries: Deliveries) -> None:
            async for delivery in deliveries:
                received.append(delivery.message.id)
                await delivery.ack()
                if len(received) >= len(names):
                    complete.set()

        async with (
            stage.subscribe(prefetch=2, by=clients[0]) as one,
            stage.subscribe(prefetch=2, by=clients[1]) as two,
            stage.subscribe(prefetch=2, by=clients[2]) as three,
            asyncio.timeout(15),
        ):
            tasks = [asyncio.create_task(consume(deliveries)) for deliveries in (one, two, three)]
            await complete.wait()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

        assert sorted(received) == sorted(names)

    async def test_a_key_is_with_one_consumer_while_others_flow(self, stage: Stage) -> None:
        if not stage.features.ordered_by_key:
            pytest.skip("features.ordered_by_key is False")
        if not stage.features.spreads_keys:
            pytest.skip("features.spreads_keys is False")
        second = await stage.another()
        async with (
            stage.subscribe(prefetch=1) as one,
            stage.subscribe(prefetch=1, by=second) as two,
        ):
            await stage.publish(stage.message("k1", key="k"), stage.message("k2", key="k"))
            first, deliveries = await _first(one, two)
            await stage.publish(stage.message("l1", key="l"))
            other = await receive(deliveries)
            assert [first.message.id, other.message.id] == ["k1", "l1"]
            await first.ack()
            await other.ack()

            assert (await _first(one, two))[0].message.id == "k2"


class PrefetchTests(BrokerHooks):
    """The limit on unacknowledged deliveries."""

    async def test_no_more_than_prefetch_are_out(self, stage: Stage) -> None:
        await stage.found("billing", "audit")
        names = ["a", "b", "c"]
        async with stage.subscribe(prefetch=2) as deliveries:
            await stage.publish(*(stage.message(name) for name in names))
            out = [await receive(deliveries), await receive(deliveries)]
            waiting = asyncio.create_task(receive(deliveries))

            async with stage.subscribe("audit") as audit:
                assert sorted(await drain(audit, 3)) == names
            assert not waiting.done()

            await out[0].ack()
            last = await waiting
            assert sorted(delivery.message.id for delivery in (*out, last)) == names
            assert last.message.id == "c" or self.reorders_unkeyed

    @pytest.mark.parametrize("end", ["ack", "retry", "release", "reject"])
    async def test_every_answer_makes_room(self, stage: Stage, end: str) -> None:
        async with stage.subscribe(prefetch=1) as deliveries:
            await stage.publish(*(stage.message(str(number)) for number in range(3)))
            for _ in range(3):
                delivery = await receive(deliveries)
                match end:
                    case "ack":
                        await delivery.ack()
                    case "retry":
                        await delivery.retry(timedelta(hours=1), "not today")
                    case "release":
                        await delivery.release()
                        await (await receive(deliveries)).ack()
                    case _:
                        await delivery.reject("no")

    async def test_a_shrinking_prefetch_keeps_the_order_of_a_key(self, stage: Stage) -> None:
        if not stage.features.ordered_by_key:
            pytest.skip("features.ordered_by_key is False")
        await stage.found()
        names = [str(number) for number in range(14)]
        await stage.publish(*(stage.message(name, key="k") for name in names))

        for prefetch in (10, 3):
            async with stage.subscribe(prefetch=prefetch, by=await stage.another()) as deliveries:
                assert (await receive(deliveries)).message.id == "0"

        async with stage.subscribe(prefetch=2, by=await stage.another()) as deliveries:
            assert await drain(deliveries, 14) == names

    async def test_a_prefetch_of_nothing_is_refused(self, stage: Stage) -> None:
        with pytest.raises(ValueError, match="prefetch"):
            async with stage.subscribe(prefetch=0):
                pass


async def _first(one: Deliveries, two: Deliveries) -> tuple[Delivery, Deliveries]:
    """Return the next delivery of either subscription, and the other subscription."""
    [(receiver, delivery)] = await receive_any(one, two, within=RECEIVE_TIMEOUT)
    return delivery, two if receiver is one else one
