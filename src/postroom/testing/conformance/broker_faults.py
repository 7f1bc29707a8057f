"""Test outages and refusals, which the optional hooks inject below the driver."""

import asyncio
from contextlib import suppress
from datetime import timedelta

import pytest

from postroom.broker import with_defaults
from postroom.errors import BrokerUnavailable, DeliveryLost, RefusedForNow
from postroom.testing.conformance._deadline import answered_within
from postroom.testing.conformance._unchecked import ReportsUnchecked, skip_unchecked
from postroom.testing.conformance.broker_stage import (
    ANSWERS,
    QUIET,
    RECEIVE_TIMEOUT,
    BrokerHooks,
    Stage,
    ids_of,
    receive,
    receive_all,
    receive_any,
    unconfirmed,
)

_PUBLISH_TIMEOUT = timedelta(seconds=1)


class FaultTests(ReportsUnchecked, BrokerHooks):
    """`simulate_outage` and `refuse_topic`."""

    @pytest.mark.parametrize("silent", [False, True], ids=["reset", "silence"])
    async def test_a_publish_in_an_outage_is_not_confirmed(
        self, stage: Stage, *, silent: bool
    ) -> None:
        _needs(self, "simulate_outage", "a publish in an outage is not confirmed")
        await stage.found()
        before, *batch = [stage.message(str(number), key="k") for number in range(4)]
        batch.append(stage.message("keyless"))
        await stage.publish(before)

        async with self.simulate_outage(stage.broker, silent=silent):
            publishing = stage.broker.publish(batch, timeout=_PUBLISH_TIMEOUT)
            results = await answered_within(3 * _PUBLISH_TIMEOUT, publishing)

            assert unconfirmed(batch, results) == tuple(batch), "a failed publish was confirmed"
            refusals = [result for result in results if isinstance(result, RefusedForNow)]
            assert not any(refusal.count_attempt for refusal in refusals), (
                "an outage counts attempts, so the relay gives the messages up"
            )
            if (broker := with_defaults(stage.broker)).pipelines_keys and not silent:
                results = await broker.publish_pipelined(batch, timeout=_PUBLISH_TIMEOUT)
                assert unconfirmed(batch, results) == tuple(batch), "a failed publish was confirmed"

        await stage.publish_until_confirmed(*batch)
        names = ids_of([before, *batch])
        async with stage.subscribe() as deliveries:
            arrived = await receive_all(deliveries, names)
        keyed = [message.id for message in arrived if message.id != "keyless"]
        assert keyed == names[:-1] or not stage.features.ordered_by_key, "a key was reordered"

    @pytest.mark.parametrize("answer", ANSWERS)
    async def test_an_answer_in_an_outage_loses_nothing(self, stage: Stage, answer: str) -> None:
        _needs(self, "simulate_outage", "settling a delivery in an outage loses nothing")
        if answer == "reject" and not stage.features.dead_letters:
            pytest.skip("features.dead_letters is False")
        await stage.found()
        await stage.publish(stage.message("a"))
        client = await stage.another()

        async with stage.subscribe(by=client) as deliveries:
            delivery = await receive(deliveries)
            async with self.simulate_outage(client, silent=False):
                answering = asyncio.ensure_future(ANSWERS[answer](delivery))
                # The driver may wait for the end of the outage.
                await asyncio.wait([answering], timeout=1)
            with suppress(BrokerUnavailable, DeliveryLost):
                await answering

        # A lost acknowledgement only repeats the message, so it is enough that the group goes on.
        expected = "b" if answer == "ack" else "a"
        await stage.publish_until_confirmed(stage.message("b"))
        assert await _arrives(stage, expected, or_dead=answer == "reject"), "a message was lost"

    async def test_a_subscription_reports_an_outage_or_resumes(self, stage: Stage) -> None:
        _needs(self, "simulate_outage", "a subscription reports an outage or resumes")
        await stage.found()
        client = await stage.another()

        async with stage.subscribe(by=client) as deliveries:
            waiting = asyncio.create_task(receive_any(deliveries, within=_patience(self)))
            try:
                async with self.simulate_outage(client, silent=False):
                    await asyncio.sleep(QUIET)
                await stage.publish_until_confirmed(stage.message("a"))

                with suppress(BrokerUnavailable):
                    assert await waiting, "the subscription hangs after an outage"
            finally:
                waiting.cancel()

        assert await _arrives(stage, "a"), "a message was lost"

    async def test_only_the_messages_of_a_refusing_topic_fail(self, stage: Stage) -> None:
        _needs(self, "refuse_topic", "a refused message is neither confirmed nor given up")
        topics = [stage.topic, refusing := f"{stage.topic}-other"]
        await stage.found(topics=topics)
        batch = [
            stage.message("k1", key="k", topic=refusing),
            stage.message("a"),
            stage.message("k2", key="k", topic=refusing),
            stage.message("keyless", topic=refusing),
            stage.message("b"),
            stage.message("k3", key="k"),
        ]

        async with self.refuse_topic(stage.broker, refusing):
            results = await stage.broker.publish(batch, timeout=5 * _PUBLISH_TIMEOUT)

        failed = unconfirmed(batch, results)
        assert {"k1", "k2", "keyless"} <= set(ids_of(failed)), "a refused message was confirmed"
        features = stage.features
        if features.refusal_stops_key and features.ordered_across_topics:
            assert "k3" in ids_of(failed), "a message overtook a refused one of its key"
        await stage.found(topics=topics)
        await stage.publish_until_confirmed(*failed)
        async with stage.subscribe(topics=topics) as deliveries:
            arrived = ids_of(await receive_all(deliveries, ids_of(batch)))
        if features.ordered_by_key:
            assert arrived.index("k1") < arrived.index("k2"), "a key was reordered"


def _needs(hooks: BrokerHooks, hook: str, guarantee: str) -> None:
    if getattr(type(hooks), hook) is getattr(BrokerHooks, hook):
        skip_unchecked(guarantee, hook=hook)


def _patience(hooks: BrokerHooks) -> float:
    """Return the seconds to wait for a message whose lease may have to expire first."""
    return 2 * RECEIVE_TIMEOUT + (hooks.delivery_lease or timedelta(0)).total_seconds()


async def _arrives(stage: Stage, name: str, *, or_dead: bool = False) -> bool:
    """Return whether a new consumer receives this message or, with `or_dead`, it is dead."""
    clock = asyncio.get_running_loop().time
    deadline = clock() + _patience(stage.hooks)
    async with stage.subscribe(by=await stage.another()) as deliveries:
        while clock() < deadline:
            for _, delivery in await receive_any(deliveries, within=1):
                if delivery.message.id == name:
                    return True
                await delivery.ack()
            if or_dead and await stage.hooks.dead_letters(stage.broker, "billing"):
                return True
    return False
