"""In which order deliveries are worked on, alone and in batches."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace

from hypothesis import given
from hypothesis import strategies as st

from postroom.broker import Delivery
from postroom.brokers.memory import MemoryBroker
from postroom.brokers.memory.group import Group, State
from postroom.consumer.receiving.identity import IdentifiedDelivery
from postroom.consumer.receiving.ordering import KeyScheduler
from postroom.consumer.result import BatchOutcome, Result, Split
from postroom.message import Message
from tests.consumer.conftest import OrderPlaced

KEYS = [None, "", "a", "b"]


class Desk:
    """Works on deliveries, in turns of the loop; some fail once, and some for good."""

    def __init__(self, left: int, failing: set[int], poison: set[int], *, knows: bool) -> None:
        self.left = left
        self.failing = {str(number) for number in failing}
        self.poison = {str(number) for number in poison}
        self.knows = knows
        """Whether it knows which one of a batch has failed."""
        self.done: list[int] = []
        self.most = 0
        self._now: set[str] = set()

    async def alone(self, delivery: Delivery, _backlog) -> bool:
        """Work on one, and say whether its key may go on."""
        if delivery.message.id in self.poison:
            await delivery.reject("poison")
            self.left -= 1
        elif delivery.message.id in self.failing:
            self.failing.remove(delivery.message.id)
            await delivery.retry(timedelta(0), "once")
            return False
        else:
            await self._take([delivery])
        return True

    async def together(self, deliveries: Sequence[Delivery]) -> BatchOutcome:
        """Work on all, or say which one to take out."""
        bad = self.failing | self.poison
        places = [n for n, one in enumerate(deliveries) if one.message.id in bad]
        if places:
            return Split(places[0] if self.knows else len(deliveries) // 2)
        await self._take(deliveries)
        return Result.DONE

    async def _take(self, deliveries: Sequence[Delivery]) -> None:
        keys = {one.message.key for one in deliveries if one.message.key is not None}
        assert not keys & self._now, "a key is in two hands"
        self._now |= keys
        await asyncio.sleep(0)
        self._now -= keys
        self.most = max(self.most, len(deliveries))
        for one in deliveries:
            await one.ack()
            self.done.append(int(one.message.id))
            self.left -= 1


async def work_off(keys: Sequence[str | None], desk: Desk, *, batch: int, capacity: int) -> None:
    """Have a message for each key worked on, until nothing is left."""
    broker = MemoryBroker()
    await broker.open()
    subscription = broker.subscribe(["t"], group="g", prefetch=len(keys) or 1)
    async with asyncio.timeout(60), subscription as deliveries:
        keyed = KeyScheduler(
            desk.alone,
            capacity=asyncio.Semaphore(capacity),
            end_subscription=lambda _: None,
            batch=batch,
            batch_work=desk.together,
            staggers=capacity > 1,
        )
        messages = [
            Message(
                id=str(number),
                type="t",
                topic="t",
                payload=b"",
                headers={} if key is None else {"key": key},
            )
            for number, key in enumerate(keys)
        ]
        await broker.publish(messages, timeout=timedelta(seconds=1))
        receiving = asyncio.ensure_future(receive(deliveries, keyed))
        while desk.left:
            await asyncio.sleep(0)
        receiving.cancel()
        await keyed.end()
    await broker.close()


async def receive(deliveries: AsyncIterator[Delivery], keyed: KeyScheduler) -> None:
    """Hand over what arrives, with its key, which the broker has not been told."""
    async for delivery in deliveries:
        message = replace(delivery.message, key=delivery.message.headers.get("key"))
        keyed.add(IdentifiedDelivery(delivery, message))


@given(
    st.lists(st.sampled_from(KEYS), max_size=20),
    st.sets(st.integers(0, 19), max_size=3),
    st.sets(st.integers(0, 19), max_size=3),
    st.sampled_from([1, 2, 5, 50]),
    st.integers(1, 3),
    st.booleans(),
)
def test_each_is_worked_on_once_and_each_key_in_order(
    keys: list[str | None],
    failing: set[int],
    poison: set[int],
    batch: int,
    capacity: int,
    knows: bool,
) -> None:
    everything = set(range(len(keys)))
    desk = Desk(len(keys), failing & everything - poison, poison & everything, knows=knows)

    asyncio.run(work_off(keys, desk, batch=batch, capacity=capacity))

    assert sorted(desk.done) == sorted(everything - poison)
    for key in {*keys} - {None}:
        own = [number for number in desk.done if keys[number] == key]
        assert own == sorted(own)


async def test_a_batch_is_what_has_arrived() -> None:
    desk = Desk(14, set(), set(), knows=True)

    await work_off([None] * 7 + ["a"] * 7, desk, batch=10, capacity=1)

    assert desk.most == 10


async def test_whoever_else_wants_room_is_not_first_every_time() -> None:
    """What is stored in the inbox shares it, and there may be a lot of that."""
    turns: list[str] = []
    capacity = asyncio.Semaphore(1)

    async def work(delivery: Delivery, _backlog) -> bool:
        turns.append(delivery.message.id)
        await delivery.ack()
        return True

    async def something_else() -> None:
        async with capacity:
            turns.append("other")

    broker = MemoryBroker()
    await broker.open()
    messages = [Message(id="new", type="t", topic="t", payload=b"") for _ in range(10)]
    async with broker.subscribe(["t"], group="g", prefetch=10) as deliveries:
        await broker.publish(messages, timeout=timedelta(seconds=1))
        keyed = KeyScheduler(work, capacity=capacity, end_subscription=lambda _: None)
        others = []
        for _ in messages:
            keyed.add(await anext(deliveries))
            others.append(asyncio.ensure_future(something_else()))
        await asyncio.gather(*others)
        await keyed.end()
    await broker.close()

    assert turns == ["new", "other"] * 10


async def test_nothing_of_a_key_begins_after_an_error() -> None:
    """The one that met it comes again, with the next subscription."""
    begun: list[str] = []
    reasons: list[str] = []

    async def fail(delivery: Delivery, _backlog) -> bool:
        begun.append(delivery.message.id)
        raise LookupError("not foreseen")

    broker = MemoryBroker()
    await broker.open()
    made = [Message(id=name, type="t", topic="t", payload=b"") for name in "ab"]
    await broker.publish(made, timeout=timedelta(seconds=1))
    subscription = broker.subscribe(["t"], group="g", prefetch=2)
    async with asyncio.timeout(60), subscription as deliveries:
        keyed = KeyScheduler(fail, capacity=asyncio.Semaphore(1), end_subscription=reasons.append)
        for _ in made:
            delivery = await anext(deliveries)
            message = replace(delivery.message, key="k")
            keyed.add(IdentifiedDelivery(delivery, message))
        while not reasons:
            await asyncio.sleep(0)
        await asyncio.sleep(0)
        await keyed.end()

    assert begun == ["a"]
    assert reasons == ["LookupError: not foreseen"]


async def test_simultaneous_starts_are_spread_over_eight_iterations_in_arrival_order():
    started = []

    async def work(delivery, _backlog):
        started.append(delivery.message.id)
        return True

    scheduler = KeyScheduler(
        work, capacity=asyncio.Semaphore(24), end_subscription=print, staggers=True
    )
    ids = [str(number) for number in range(24)]
    for message_id in ids:
        scheduler.add(SimpleNamespace(message=Message(id=message_id, type="t", payload=b"")))
    counts = set()
    for _ in range(12):
        await asyncio.sleep(0)
        counts.add(len(started))

    assert started == ids
    assert counts == set(range(0, 25, 3))


class PrefetchingGroup(Group):
    """Delivers all messages of a key at once, and holds back only those that are released."""

    def add(self, pending):
        super().add(pending)
        if pending.state is State.BEHIND:
            self._make_ready(pending)

    def requeue(self, pending):
        pending.state = State.BEHIND


async def test_a_prefetched_message_waits_while_the_broker_retries_its_predecessor(simple):
    def fail_first_attempt(order, context):
        if (order.number, context.attempt) == (1, 1):
            raise ValueError("once")

    simple.invoke = fail_first_attempt
    simple.broker._groups["billing"] = group = PrefetchingGroup("billing")
    group.topics.add("shop.order-placed")
    await simple.publish(OrderPlaced("ann", 1), OrderPlaced("ann", 2))

    await simple.consume(simple.consumer(mode="broker"), until=simple.done(2))

    assert simple.effects() == [("ann", 1), ("ann", 2)]
