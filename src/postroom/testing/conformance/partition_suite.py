"""The contract of the option `partitions` as tests, for brokers that build partitions themselves.

Example:
    class TestMyPartitions(PartitionSuite):
        def make_partitioned(self, directory, partitions): ...
        async def sever(self, broker): ...
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from itertools import count
from pathlib import Path
from uuid import uuid4

import pytest

from postroom.broker import Broker, Delivery, HasDeadLetters, HasTopology
from postroom.errors import BrokerUnavailable, DeliveryLost, SettingsError
from postroom.message import Message
from postroom.store.lane import lane_of
from postroom.testing.conformance.broker_stage import (
    RECEIVE_TIMEOUT,
    SOON,
    TIMEOUT,
    BrokerHooks,
    Deliveries,
    Stage,
    drain,
    receive,
)

PARTITIONS = 4
KEYS = [
    next(f"key-{n}" for n in count() if lane_of(f"key-{n}", "") % PARTITIONS == partition)
    for partition in range(PARTITIONS)
]
"""One key of each partition."""


class PartitionHooks(BrokerHooks):
    """The hooks and helpers of the partition tests. The broker has topology and dead letters."""

    def make_partitioned(self, directory: Path, partitions: int | None) -> Broker:
        """Like `make_broker`, with this value of `partitions` and without `declare`."""
        raise NotImplementedError

    def make_broker(self, directory: Path) -> Broker:
        """Return a client with the suite's number of partitions."""
        return self.make_partitioned(directory, PARTITIONS)

    @asynccontextmanager
    async def client(self, stage: Stage, partitions: int | None) -> AsyncIterator[Broker]:
        """Yield an open client with this value of `partitions`."""
        broker = self.make_partitioned(stage.directory, partitions)
        await broker.open()
        try:
            yield broker
        finally:
            await broker.close()


class SpreadTests(PartitionHooks):
    """Dividing the partitions, and the prefetch."""

    async def test_partitions_spread_evenly_and_few_move(self, stage: Stage) -> None:
        await _apply(stage)
        assert stage.features.ordered_by_key
        assert stage.features.spreads_keys
        async with AsyncExitStack() as stack:
            members = [await stack.enter_async_context(_member(stage)) for _ in range(2)]
            two = await _settled(stage, members, [2, 2])

            async with _member(stage) as third:
                three = await _settled(stage, [*members, third], [2, 1, 1])
                status = await _keeper(stage.broker).queues()
            again = await _settled(stage, members, [2, 2])

        assert sum(two[key] != three[key] for key in KEYS) == 1
        assert sum(three[key] != again[key] for key in KEYS) == 1
        assert {one.consumers for one in status if one.group == "billing"} == {3}

    async def test_a_subscription_beyond_the_partitions_is_a_standby(self, stage: Stage) -> None:
        async with self.client(stage, 1) as first, self.client(stage, 1) as second:
            await _apply(stage, by=first)
            async with AsyncExitStack() as later:
                async with stage.subscribe(by=first) as active:
                    await stage.publish(stage.message("a"), by=first)
                    assert await drain(active, 1) == ["a"]
                    standby = await later.enter_async_context(stage.subscribe(by=second))
                    await stage.publish(stage.message("b"), stage.message("c"), by=first)
                    assert await drain(active, 1) == ["b"]

                assert await drain(standby, 1) == ["c"]

    async def test_one_partition_may_fill_the_prefetch_and_none_starves(self, stage: Stage) -> None:
        await _apply(stage)
        await stage.publish(*_series(stage, range(200), KEYS[:1]))
        async with stage.subscribe(prefetch=5) as deliveries:
            held = [await receive(deliveries) for _ in range(5)]
            await stage.publish(stage.message("other", key=KEYS[1]))
            waiting = asyncio.ensure_future(receive(deliveries))
            await _keeper(stage.broker).queues()
            assert not waiting.done()

            await held[0].ack()
            delivery = await waiting
            for _ in range(150):
                await delivery.ack()
                if delivery.message.id == "other":
                    break
                delivery = await receive(deliveries)

            assert delivery.message.id == "other"


class HandoverTests(PartitionHooks):
    """Order and attempts when a partition changes its owner."""

    async def test_a_live_owner_finishes_before_it_hands_over(self, stage: Stage) -> None:
        await _apply(stage)
        await stage.publish(*_series(stage, [0]))
        async with stage.subscribe(prefetch=PARTITIONS) as first:
            held = [await receive(first) for _ in KEYS]
            await stage.publish(*_series(stage, [1, 2]))
            async with stage.subscribe(by=await stage.another()) as second:
                waiting = asyncio.ensure_future(receive(second))
                await _keeper(stage.broker).queues()
                assert not waiting.done()

                for delivery in held:
                    await delivery.ack()
                moved = [await waiting, *[await receive(second) for _ in range(3)]]
                kept = await drain(first, 4)

        names = [one.message.id for one in moved] + kept
        assert _by_key(names) == {key: [1, 2] for key in KEYS}
        assert {one.attempt for one in moved} <= {1, None}

    async def test_a_successor_starts_at_the_oldest_unacknowledged(self, stage: Stage) -> None:
        await _apply(stage)
        await stage.publish(*_series(stage, range(10)))
        async with stage.subscribe(prefetch=6) as deliveries:
            done = await drain(deliveries, 7)
            for _ in range(6):
                await receive(deliveries)

        async with stage.subscribe(prefetch=3, by=await stage.another()) as deliveries:
            rest = await _finish(deliveries, 33)

        assert _by_key(done + rest) == {key: list(range(10)) for key in KEYS}

    async def test_a_shrinking_prefetch_keeps_the_order_of_each_key(self, stage: Stage) -> None:
        await _apply(stage)
        await stage.publish(*_series(stage, range(14)))
        for prefetch in (10, 3):
            async with stage.subscribe(prefetch=prefetch, by=await stage.another()) as deliveries:
                for _ in range(prefetch):
                    await receive(deliveries)

        async with stage.subscribe(prefetch=2, by=await stage.another()) as deliveries:
            names = await _finish(deliveries, 14 * PARTITIONS)

        assert _by_key(names) == {key: list(range(14)) for key in KEYS}

    async def test_a_frozen_owner_loses_its_partitions_in_order(self, stage: Stage) -> None:
        await _apply(stage)
        frozen = await stage.another()
        await stage.publish(*_series(stage, [0, 1]))
        async with stage.subscribe(by=frozen, prefetch=8) as stale:
            held = [await receive(stale) for _ in range(8)]
            await stage.hooks.sever(frozen)
            await stage.publish(*_series(stage, range(2, 20)))

            async with stage.subscribe(prefetch=3) as deliveries:
                names = await _finish(deliveries, 80)

            with pytest.raises(DeliveryLost):
                await held[0].ack()
        assert _by_key(names) == {key: list(range(20)) for key in KEYS}

    async def test_a_waiting_retry_does_not_hold_up_a_successor(self, stage: Stage) -> None:
        if stage.features.retry_holds_key:
            pytest.skip("features.retry_holds_key is True: later messages must wait for the retry")
        await _apply(stage)
        await stage.publish(*_series(stage, range(3), KEYS[1:2]))
        async with stage.subscribe() as deliveries:
            await (await receive(deliveries)).retry(timedelta(hours=1), "not today")
            await receive(deliveries)

        async with stage.subscribe() as deliveries:
            assert _by_key(await _finish(deliveries, 2)) == {KEYS[1]: [1, 2]}


class OperatingTests(PartitionHooks):
    """Retries, dead letters, status and dropping."""

    async def test_a_dead_letter_is_replayed_to_its_partition(self, stage: Stage) -> None:
        await _apply(stage)
        keeper, [message] = _keeper(stage.broker), _series(stage, [0], KEYS[2:3])
        await stage.publish(message)
        async with stage.subscribe() as deliveries:
            await (await receive(deliveries)).retry(SOON, "not yet")
            second = await receive(deliveries)
            await second.reject("poison")
        [letter] = await keeper.dead_letters("billing")
        await stage.publish(*_series(stage, range(1, 9), KEYS[2:3]))

        assert await keeper.replay_dead("billing") == 1

        async with stage.subscribe() as deliveries:
            assert _by_key(await _finish(deliveries, 9)) == {KEYS[2]: [*range(1, 9), 0]}
        assert second.attempt in {2, None}
        assert (letter.message, letter.reason) == (message, "poison")

    async def test_status_and_drop_cover_all_partitions(self, stage: Stage) -> None:
        await _apply(stage, "billing", "audit")
        keeper = _keeper(stage.broker)
        await stage.publish(*_series(stage, range(3)))

        before = [(one.group, one.ready, one.consumers) for one in await keeper.queues()]
        dropped = await keeper.drop_group("billing")

        assert sorted(before) == [("audit", 12, 0), ("billing", 12, 0)]
        assert dropped == 12
        assert [(one.group, one.ready) for one in await keeper.queues()] == [("audit", 12)]


_PAIRS = [(None, PARTITIONS), (PARTITIONS, 3), (PARTITIONS, None)]


class MovingTests(PartitionHooks):
    """Clients that disagree with the topology, and changing it."""

    @pytest.mark.parametrize(("applied", "used"), _PAIRS)
    async def test_other_partitions_work_in_order_or_are_refused(
        self, stage: Stage, applied: int | None, used: int | None
    ) -> None:
        async with self.client(stage, applied) as right, self.client(stage, used) as wrong:
            await _apply(stage, by=right)
            await stage.publish(*_series(stage, range(5)), by=right)

            results = await wrong.publish(_series(stage, [5]), timeout=TIMEOUT)
            with pytest.raises((BrokerUnavailable, SettingsError)) as refused:
                async with stage.subscribe(by=wrong) as deliveries:
                    await receive(deliveries)

            if any(results):
                assert all(isinstance(one, BrokerUnavailable) for one in results)
                await stage.publish(*_series(stage, [5]), by=right)
            for error in filter(None, [refused.value, *results]):
                assert all(str(value) in str(error) for value in (applied, used) if value)
                assert "postroom topology" in str(error)
            async with stage.subscribe(by=right) as deliveries:
                assert _by_key(await _finish(deliveries, 24)) == {key: [*range(6)] for key in KEYS}

    @pytest.mark.parametrize(("before", "after"), _PAIRS)
    async def test_a_group_moves_only_when_it_has_finished(
        self, stage: Stage, before: int | None, after: int | None
    ) -> None:
        async with self.client(stage, before) as old, self.client(stage, after) as new:
            await _apply(stage, by=old)
            await stage.publish(*_series(stage, range(3)), by=old)
            with pytest.raises(SettingsError, match=r"\b12\b"):
                await _apply(stage, by=new)
            async with stage.subscribe(by=old) as deliveries:
                await (await receive(deliveries)).reject("poison")
                await drain(deliveries, 11)

            for _ in range(2):
                await _apply(stage, by=new)

            await stage.publish(*_series(stage, [3, 4]), by=new)
            async with stage.subscribe(by=new) as deliveries:
                assert _by_key(await _finish(deliveries, 8)) == {key: [3, 4] for key in KEYS}
                [letter] = await _keeper(new).dead_letters("billing")
                assert await _keeper(new).replay_dead("billing") == 1
                assert await drain(deliveries, 1) == [letter.message.id]

    async def test_a_waiting_retry_prevents_a_move(self, stage: Stage) -> None:
        await _apply(stage)
        await stage.publish(stage.message("a", key=KEYS[3]))
        async with stage.subscribe() as deliveries:
            await (await receive(deliveries)).retry(timedelta(hours=1), "not today")

        async with self.client(stage, 2) as new:
            with pytest.raises(SettingsError, match=r"\b1\b"):
                await _apply(stage, by=new)

    async def test_a_group_that_has_not_moved_misses_nothing(self, stage: Stage) -> None:
        async with self.client(stage, None) as plain:
            await _apply(stage, "billing", "audit", by=plain)

            refusal = None
            try:
                await _apply(stage)
            except SettingsError as error:
                refusal = error.reason

            assert refusal is None or "audit" in refusal
            await stage.publish(*_series(stage, [0, 1]), by=plain if refusal else stage.broker)
            async with stage.subscribe("audit", by=plain) as deliveries:
                received = [(await receive(deliveries)).message for _ in range(8)]
        assert _by_key([one.id for one in received]) == {key: [0, 1] for key in KEYS}
        assert {one.topic for one in received} == {stage.topic}


class PartitionSuite(SpreadTests, HandoverTests, OperatingTests, MovingTests):
    """Every test of the option `partitions`; subclass it and define its two hooks."""


async def _apply(stage: Stage, *groups: str, by: Broker | None = None) -> None:
    broker = by or stage.broker
    assert isinstance(broker, HasTopology)
    await broker.apply_topology({group: [stage.topic] for group in groups or ("billing",)})


def _keeper(broker: Broker) -> HasDeadLetters:
    assert isinstance(broker, HasDeadLetters)
    return broker


def _series(stage: Stage, numbers: Sequence[int], keys: Sequence[str] = KEYS) -> list[Message]:
    return [stage.message(f"{key}/{number}", key=key) for number in numbers for key in keys]


def _by_key(names: Sequence[str]) -> dict[str, list[int]]:
    found: dict[str, list[int]] = {}
    for key, _, number in (name.partition("/") for name in names):
        found.setdefault(key, []).append(int(number))
    return found


async def _finish(deliveries: Deliveries, number: int) -> list[str]:
    """Like `drain`, and assert that no attempt was counted."""
    names = []
    for _ in range(number):
        delivery = await receive(deliveries)
        assert delivery.attempt in {1, None}
        names.append(delivery.message.id)
        await delivery.ack()
    return names


@asynccontextmanager
async def _member(stage: Stage) -> AsyncIterator[set[str]]:
    """Subscribe and acknowledge everything; yield the ids that have arrived."""
    received: set[str] = set()

    async def consume(deliveries: AsyncIterator[Delivery]) -> None:
        async for delivery in deliveries:
            with suppress(DeliveryLost):
                await delivery.ack()
                received.add(delivery.message.id)

    async with stage.subscribe(by=await stage.another()) as deliveries:
        task = asyncio.ensure_future(consume(deliveries))
        try:
            yield received
        finally:
            task.cancel()
            await asyncio.wait((task,))


async def _settled(
    stage: Stage, members: Sequence[set[str]], shares: Sequence[int]
) -> Mapping[str, int]:
    """Send to all partitions until the members have these shares; return each key's member."""
    async with asyncio.timeout(RECEIVE_TIMEOUT):
        while True:
            probes = [replace(one, id=uuid4().hex) for one in _series(stage, [0])]
            await stage.publish(*probes)
            owners: dict[str, int] = {}
            while len(owners) < PARTITIONS:
                await asyncio.sleep(0.01)
                owners = {
                    key: rank
                    for key, probe in zip(KEYS, probes, strict=True)
                    for rank, received in enumerate(members)
                    if probe.id in received
                }
            if sorted(Counter(owners.values()).values(), reverse=True) == list(shares):
                return owners
