"""Many relays: shares, takeovers, fences, and handing over."""

import asyncio
import math
from collections.abc import Sequence
from datetime import timedelta
from typing import Any

import pytest

from postroom import events
from postroom.errors import BrokerError, StoreUnavailable
from postroom.message import Entry, Message, State
from postroom.relay import Relay, RelayOptions
from postroom.store.lane import Lane
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from postroom.testing.scripted import ScriptedBroker
from tests.relay.conftest import Stage, note, notes

pytestmark = pytest.mark.soak_cases("memory", "postgresql")


class Gate(ScriptedBroker):
    """Holds every publish at the gate until the test opens it."""

    def __init__(self, stage: Stage) -> None:
        super().__init__(clock=stage.clock)
        self.entered = asyncio.Event()
        self.opened = asyncio.Event()

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Publish, after the gate opened."""
        self.entered.set()
        await self.opened.wait()
        return await super().publish(messages, timeout=timeout)


async def share(stage: Stage, *relays: Relay, rounds: int = 6) -> None:
    """Let the relays renew until everybody has a share."""
    for _ in range(rounds):
        for relay in relays:
            await relay.step()
        stage.clock.advance(stage.options.share)


async def test_two_relays_share_and_nothing_is_sent_twice(stage: Stage) -> None:
    one, two = stage.relay("one"), stage.relay("two")
    await share(stage, one, two)
    stage.commit(*(note(f"m{number}", f"k{number}") for number in range(200)))

    first = await one.step()
    second = await two.step()
    await stage.settle_down(one)
    await stage.settle_down(two)

    assert first.sent > 0
    assert second.sent > 0
    assert sorted(stage.arrived()) == sorted(f"m{number}" for number in range(200))
    assert sorted(status.lanes for status in (await stage.store.stats()).relays) == [32, 32]


async def test_what_is_read_during_a_renewal_is_not_sent_by_two(
    clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The renewal gives away what was idle when it began, and that may be busy by now."""
    store = MemoryStore(clock=clock)
    stage = Stage(store, clock, store.begin)
    stage.broker = gate = Gate(stage)
    one, two = stage.relay("one"), stage.relay("two")
    await one.step()
    await two.step()
    stage.commit(*(note(f"m{number}", f"k{number}") for number in range(100)))
    rounds: list[asyncio.Task[object]] = []
    lease, read, was_read = stage.store.lease, stage.store.read, asyncio.Event()

    async def slow_lease(*arguments: Any, **options: Any) -> Sequence[Lane]:
        rounds.append(asyncio.ensure_future(one._workers[0].step()))
        await was_read.wait()
        for _ in range(10):
            await asyncio.sleep(0)
        return await lease(*arguments, **options)

    async def watched_read(*arguments: Any, **options: Any) -> Sequence[Entry]:
        entries = await read(*arguments, **options)
        was_read.set()
        return entries

    with monkeypatch.context() as patch:
        patch.setattr(stage.store, "lease", slow_lease)
        patch.setattr(stage.store, "read", watched_read)
        await one._leases.renew()
    clock.advance(stage.options.share)
    rounds.append(asyncio.ensure_future(two.step()))
    gate.opened.set()
    await asyncio.gather(*rounds)
    await stage.settle_down(one)
    await stage.settle_down(two)

    assert sorted(stage.arrived()) == sorted(f"m{number}" for number in range(100))
    assert not stage.seen(events.SettleRefused)


async def test_lanes_that_a_failed_renewal_handed_over_are_not_used(clock, monkeypatch):
    store = MemoryStore(clock=clock)
    stage = Stage(store, clock, store.begin)
    owner, peer = stage.relay("owner"), stage.relay("peer")
    await owner.step()
    await peer.step()
    lanes, lease = owner._leases.lanes("default"), store.lease
    busy = await owner._leases.occupy(lanes[:1])

    async def lose_reply(*arguments, **options):
        await lease(*arguments, **options)
        raise StoreUnavailable("the reply was lost")

    with monkeypatch.context() as patch:
        patch.setattr(store, "lease", lose_reply)
        with pytest.raises(StoreUnavailable):
            await owner._leases.renew()
    await peer._leases.renew()

    assert len(peer._leases.lanes("default")) == 32
    assert set(owner._leases.lanes("default")) == await owner._leases.occupy(lanes) == busy
    assert await owner._leases.renew()
    assert len(owner._leases.lanes("default")) == 32


async def test_ten_relays_share_all_lanes(stage: Stage) -> None:
    relays = [stage.relay(f"relay-{number}") for number in range(10)]

    await share(stage, *relays, rounds=12)

    lanes = [status.lanes for status in (await stage.store.stats()).relays]
    assert sum(lanes) == 64
    assert max(lanes) <= 7


async def test_a_frozen_owner_is_refused_after_the_takeover(stage: Stage) -> None:
    """It published before it froze; its late settlement must not touch the heir's rows."""
    stage.commit(*notes(3, "a"))
    ordinary, stage.broker = stage.broker, Gate(stage)
    frozen = asyncio.ensure_future(stage.relay("frozen").step())
    await stage.broker.entered.wait()
    gate, stage.broker = stage.broker, ordinary
    heir = stage.relay("heir")
    await heir.step()
    stage.clock.advance(stage.options.lease + timedelta(seconds=1))
    await heir.step()
    stage.clock.advance(stage.options.renewal)
    ordinary.refuse(lambda message: message.payload == b"a1", times=1)
    await stage.settle_down(heir)
    assert (await stage.rows())[0].state is State.WAITING

    gate.opened.set()
    step = await frozen

    assert step.read == 3
    assert (await stage.rows())[0].state is State.WAITING, "the heir's decision stands"
    assert (await stage.rows())[0].attempts == 1
    assert len(stage.seen(events.SettleRefused)) == 1
    assert [len(call.messages) for call in gate.calls] == [1], "the rest was not published"


async def test_an_owner_whose_lease_ran_out_by_its_own_clock_sends_nothing(stage: Stage) -> None:
    relay = stage.relay()
    await relay.step()
    stage.commit(*notes(3, "a"))

    stage.clock.advance(stage.options.lease)
    ours = relay._leases.lanes("default")

    assert ours == ()


async def test_a_stalled_database_robs_nobody(stage: Stage) -> None:
    """After the stall everybody's lease looks over; seen once, it is not taken."""
    one, two = stage.relay("one"), stage.relay("two")
    await share(stage, one, two)
    before = (await stage.store.stats()).relays
    stage.clock.advance(60)

    await two.step()
    await one.step()
    await two.step()

    after = (await stage.store.stats()).relays
    assert [status.lanes for status in after] == [status.lanes for status in before]
    assert not [
        event
        for event in stage.seen(events.LanesTaken)[2:]
        if isinstance(event, events.LanesTaken) and len(event.lanes) > 32
    ]


@pytest.mark.parametrize("silent", [False, True])
async def test_a_relay_without_a_broker_gives_its_lanes_to_one_that_has_it(
    stage: Stage, monkeypatch: pytest.MonkeyPatch, *, silent: bool
) -> None:
    """One that says nothing of it keeps its share, and what is in it."""
    if silent:
        monkeypatch.setattr(Relay, "_reachable", lambda _self: {"default": True})
    cut_off = stage.relay("cut-off")
    await cut_off.step()
    stage.commit(*notes(3, "a"))
    stage.broker.down()
    await cut_off.step()
    stage.broker = type(stage.broker)(clock=stage.clock)
    able = stage.relay("able")

    for _ in range(4):
        await able.step()
        await cut_off.step()
        stage.clock.advance(stage.options.share)
    await stage.settle_down(able)

    lanes = {status.name: status.lanes for status in (await stage.store.stats()).relays}
    assert (lanes == {"able": 64, "cut-off": 0}) is not silent
    assert (stage.arrived() == ["a1", "a2", "a3"]) is not silent


async def test_leaving_hands_over_at_once(stage: Stage) -> None:
    first, second = stage.relay("first"), stage.relay("second")
    await first.step()
    stage.commit(*notes(3, "a"))

    await first.leave()
    await stage.settle_down(second)

    assert stage.arrived() == ["a1", "a2", "a3"]


@pytest.mark.parametrize(
    "times",
    [
        {"renewal": timedelta(seconds=8)},
        {"publish_timeout": timedelta(seconds=14)},
        {"batch": 0},
        {"poll": timedelta(0)},
    ],
)
def test_options_that_would_lose_lanes_are_refused(times: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="must be"):
        RelayOptions(**times)


async def test_a_relay_without_lanes_rests(stage: Stage) -> None:
    """It looks for lanes now and then; it must not poll the outbox for rows it may not read."""
    relays = [stage.relay(f"relay-{number}") for number in range(2)]
    await relays[0].step()

    await relays[1].step()

    assert relays[1]._workers[0].next_in == math.inf
    assert relays[0]._workers[0].next_in <= stage.options.sweep.total_seconds()


async def test_a_lease_counts_from_its_request(clock, monkeypatch):
    store = MemoryStore(clock=clock)
    stage = Stage(store, clock, store.begin)
    relay, lease = stage.relay(), store.lease

    async def answer_late(*arguments, **options):
        lanes = await lease(*arguments, **options)
        clock.advance(2)
        return lanes

    monkeypatch.setattr(store, "lease", answer_late)
    await relay._leases.renew()

    assert relay._leases.remaining == stage.options.lease.total_seconds() - 2


async def test_rows_are_not_published_if_the_lease_expires_after_their_read(clock, monkeypatch):
    store = MemoryStore(clock=clock)
    stage = Stage(store, clock, store.begin)
    relay = stage.relay()
    await relay.step()
    occupy = relay._leases.occupy

    async def occupy_and_freeze(lanes):
        occupied = await occupy(lanes)
        clock.advance(stage.options.lease)
        return occupied

    monkeypatch.setattr(relay._leases, "occupy", occupy_and_freeze)
    stage.commit(*notes(1, "a"))
    step = await relay.step()

    assert step.read == 1
    assert not stage.broker.calls
