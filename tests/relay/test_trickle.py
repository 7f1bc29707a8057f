"""Without a backlog, a round reads only the lanes with new rows, and leaves no row behind."""

import asyncio
from dataclasses import replace
from datetime import timedelta

import pytest

from postroom import Message, Route
from postroom._internal.clock import SystemClock
from postroom.brokers.memory import MemoryBroker
from postroom.errors import RefusedForNow
from postroom.events.observers import Observers
from postroom.relay import RelayOptions
from postroom.relay.dispatcher import Dispatcher
from postroom.relay.leases import LaneLeases
from postroom.store import Addressed
from postroom.store.lane import LANES, lane_of
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock

HOUR = timedelta(hours=1)


class Broker(MemoryBroker):
    """Records what it confirms; it can refuse messages, and wait before it answers."""

    def __init__(self):
        super().__init__(clock=SystemClock())
        self.confirmed = []
        self.refuses = set()
        self.may_answer = asyncio.Event()
        self.may_answer.set()

    @property
    def features(self):
        return replace(super().features, refusal_stops_key=False)

    async def publish(self, messages, *, timeout):  # noqa: ARG002
        await self.may_answer.wait()
        self.confirmed += [message.id for message in messages if message.id not in self.refuses]
        return [RefusedForNow("full") if each.id in self.refuses else None for each in messages]


class Rig:
    """A dispatcher whose rounds the test starts, as the relay's loop would."""

    def __init__(self, **options):
        self.clock = ManualClock()
        self.store = MemoryStore(clock=self.clock)
        self.broker = Broker()
        self.reads = []
        shared = {
            "options": RelayOptions(lease=3 * HOUR, renewal=HOUR, sweep=HOUR, **options),
            "clock": self.clock,
            "observers": Observers(),
        }
        self.leases = LaneLeases(self.store, "relay", reachable=lambda: {"default": True}, **shared)
        self.dispatcher = Dispatcher(Route(), self.store, self.broker, self.leases, **shared)
        read = self.store.read

        def recording_read(lanes, **limits):
            self.reads.append(len(lanes))
            return read(lanes, **limits)

        self.store.read = recording_read

    async def start(self):
        await self.store.open()
        await self.store.migrate()
        await self.broker.open()
        await self.leases.renew()
        await self.run_until_waiting()
        self.reads.clear()
        return self

    async def put(self, *ids, key="k", payload=b"", announce=True):
        messages = [Message(id=name, type="t", key=key, payload=payload) for name in ids]
        async with self.store.begin() as connection:
            connection.run(self.store.insert([Addressed("default", each) for each in messages]))
        if announce:
            self.dispatcher.wakeup.set_for(frozenset({lane_of(key, "")}))

    async def run_until_waiting(self):
        dispatcher = self.dispatcher
        while True:
            step = await dispatcher.round()
            if (step.idle or dispatcher.is_caught_up) and not dispatcher.wakeup.is_set():
                return


@pytest.fixture
async def rig():
    return await Rig().start()


async def test_a_message_costs_one_read_of_its_lane(rig):
    for name in "abc":
        await rig.put(name, key=name)
        await rig.run_until_waiting()

    assert rig.broker.confirmed == ["a", "b", "c"]
    assert rig.reads == [1, 1, 1]


async def test_a_row_without_a_wakeup_waits_only_for_the_poll(rig):
    await rig.put("silent", key="other", announce=False)
    await rig.put("a")
    await rig.run_until_waiting()
    assert rig.broker.confirmed == ["a"]

    rig.clock.advance(1)
    await rig.put("b")
    await rig.run_until_waiting()

    assert sorted(rig.broker.confirmed) == ["a", "b", "silent"]
    assert rig.reads[:2] == [1, LANES]


@pytest.mark.parametrize("limit", [{"batch": 4}, {"max_batch_bytes": 250}])
async def test_a_read_that_a_limit_cuts_short_is_continued(limit):
    rig = await Rig(**limit).start()
    names = [f"m{number}" for number in range(9)]

    await rig.put(*names, payload=bytes(100))
    await rig.run_until_waiting()

    assert rig.broker.confirmed == names


async def test_a_new_row_in_a_lane_in_flight_follows_that_round(rig):
    rig.broker.may_answer.clear()
    await rig.put("first")
    in_flight = asyncio.create_task(rig.run_until_waiting())
    while rig.dispatcher.idle:
        await asyncio.sleep(0)

    await rig.put("second")
    await rig.run_until_waiting()
    rig.broker.may_answer.set()
    await in_flight

    assert rig.broker.confirmed == ["first", "second"]
    assert LANES not in rig.reads


async def test_held_rows_follow_their_head_without_a_poll():
    rig = await Rig(poll=HOUR).start()
    rig.broker.refuses = {"head"}
    await rig.put("head", "second", "third")
    await rig.run_until_waiting()
    assert rig.broker.confirmed == []

    rig.broker.refuses = set()
    rig.clock.advance(600)
    await rig.put("fourth")
    await rig.run_until_waiting()

    assert rig.broker.confirmed == ["head", "second", "third", "fourth"]
