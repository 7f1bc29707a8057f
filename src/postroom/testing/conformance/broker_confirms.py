"""Test that each result of `publish` is true, with failures that need no hook."""

import asyncio
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from postroom.broker import with_defaults
from postroom.codecs.validation import MAX_KEY_BYTES, MAX_TYPE_BYTES
from postroom.errors import NotAttempted, RefusedForGood
from postroom.testing.conformance.broker_stage import (
    TIMEOUT,
    BrokerHooks,
    Stage,
    drain,
    ids_of,
    needs_order,
    receive_all,
    unconfirmed,
)

_OVER_COMMON_LIMITS: dict[str, dict[str, Any]] = {
    "many headers": {"headers": {f"h{number}": "v" for number in range(300)}},
    "long header": {"headers": {"h": "v" * 20_000}},
    "long key": {"key": "k" * MAX_KEY_BYTES},
    "long type": {"type": "t" * MAX_TYPE_BYTES},
    "control characters": {"headers": {"h": " a\r\nb\t\x01 "}},
}


class ConfirmTests(BrokerHooks):
    """What is confirmed arrives, and what was not sent does not."""

    async def test_a_publish_that_times_out_loses_nothing(self, stage: Stage) -> None:
        await stage.found()
        names: list[str] = []

        for microseconds in (1, 1000, 5000):
            batch = [stage.message(f"{microseconds}-{number}", key="k") for number in range(8)]
            names += ids_of(batch)
            timeout = timedelta(microseconds=microseconds)
            results = await stage.broker.publish(batch, timeout=timeout)
            await stage.publish_until_confirmed(*unconfirmed(batch, results))

        async with stage.subscribe() as deliveries:
            arrived = ids_of(await receive_all(deliveries, names))
        assert arrived == names or not stage.features.ordered_by_key, "a key was reordered"

    async def test_a_close_during_a_publish_loses_nothing(self, stage: Stage) -> None:
        await stage.found()
        client = await stage.another()
        await stage.publish(stage.message("connect"), by=client)
        batch = [stage.message(str(number), key="k") for number in range(10)]

        publishing = asyncio.ensure_future(client.publish(batch, timeout=timedelta(seconds=2)))
        await asyncio.sleep(0)
        await client.close()
        results = await publishing
        await stage.broker.open()  # it may be the same object
        await stage.publish_until_confirmed(*unconfirmed(batch, results))

        async with stage.subscribe() as deliveries:
            arrived = await receive_all(deliveries, ids_of(batch))
        assert all(message in arrived for message in batch)

    @pytest.mark.parametrize("case", _OVER_COMMON_LIMITS)
    async def test_an_unusual_message_is_refused_or_arrives_unchanged(
        self, stage: Stage, case: str
    ) -> None:
        await stage.found()
        unusual = replace(stage.message("unusual"), **_OVER_COMMON_LIMITS[case])
        others = [stage.message("a"), stage.message("b")]

        result, *other_results = await stage.broker.publish([unusual, *others], timeout=TIMEOUT)
        await stage.publish_until_confirmed(*unconfirmed(others, other_results))

        confirmed = [unusual, *others] if result is None else others
        async with stage.subscribe() as deliveries:
            arrived = await receive_all(deliveries, ids_of(confirmed))
        assert all(message in arrived for message in confirmed), "the message was changed"

    async def test_a_large_batch_arrives_whole_and_in_order(self, stage: Stage) -> None:
        """It is larger than a relay's default batch, and than one request of most brokers."""
        await stage.found()
        batch = [stage.message(str(number), key=f"key-{number % 20}") for number in range(520)]
        expected: list[type | None] = [None] * len(batch)
        if (limit := stage.features.max_message_bytes) is not None:
            batch.insert(510, replace(stage.message("huge"), payload=b"x" * (limit + 1)))
            expected.insert(510, RefusedForGood)

        results = await stage.broker.publish(batch, timeout=6 * TIMEOUT)

        kinds = [None if result is None else type(result) for result in results]
        assert kinds == expected, "the results do not match the messages"
        keys = {message.id: str(message.key) for message in batch if message.id != "huge"}
        async with stage.subscribe(prefetch=50) as deliveries:
            arrived = await drain(deliveries, len(keys))
        assert set(arrived) == set(keys), "a message was repeated"
        if stage.features.ordered_by_key:
            key_of = keys.__getitem__
            assert sorted(arrived, key=key_of) == sorted(keys, key=key_of), "a key was reordered"

    async def test_concurrent_calls_get_their_own_results(self, stage: Stage) -> None:
        """A relay has several batches in flight on one client."""
        await stage.found()
        batches = [
            [stage.message(f"{key}-{number}", key=key) for number in range(size)]
            for key, size in (("k", 5), ("l", 1), ("m", 3))
        ]

        await asyncio.gather(*(stage.publish(*batch) for batch in batches))

        names = [message.id for batch in batches for message in batch]
        async with stage.subscribe() as deliveries:
            assert sorted(await drain(deliveries, len(names))) == names

    @pytest.mark.parametrize("client", ["new", "used"])
    async def test_a_key_keeps_its_order_across_overlapping_calls(
        self, stage: Stage, client: str
    ) -> None:
        """With `pipelined_keys`, a relay has a key in several batches at once."""
        needs_order(stage)
        if stage.features.refusal_stops_key and not with_defaults(stage.broker).pipelines_keys:
            pytest.skip("with features.refusal_stops_key, a relay has a key in one call at a time")
        await stage.found()
        messages = [stage.message(str(number), key="k") for number in range(15)]
        await stage.publish(messages[0])
        broker = await stage.another() if client == "new" else stage.broker
        publish = with_defaults(broker).publish_pipelined

        earlier, later = await asyncio.gather(
            publish(messages[1:13], timeout=TIMEOUT), publish(messages[13:], timeout=TIMEOUT)
        )

        assert [*earlier, *later] == [None] * 14
        async with stage.subscribe() as deliveries:
            arrived = await receive_all(deliveries, ids_of(messages))
        assert ids_of(arrived) == ids_of(messages), "a later call overtook an earlier one"

    async def test_a_message_behind_a_refusal_is_not_sent(self, stage: Stage) -> None:
        limit = stage.features.max_message_bytes
        if limit is None or not stage.features.refusal_stops_key:
            pytest.skip("features.max_message_bytes is None, or refusal_stops_key is False")
        await stage.found()
        huge = replace(stage.message("huge", key="k"), payload=b"x" * (limit + 1))

        kinds = await stage.attempt(huge, stage.message("behind", key="k"))
        await stage.publish_until_confirmed(stage.message("next", key="k"))

        assert kinds == [RefusedForGood, NotAttempted]
        async with stage.subscribe() as deliveries:
            arrived = ids_of(await receive_all(deliveries, ["next"]))
        assert arrived == ["next"], "a message was sent, but reported as not sent"
