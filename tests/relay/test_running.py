"""A relay that runs by itself: through outages of the database, and to its end."""

import asyncio
from dataclasses import replace
from datetime import timedelta
from itertools import accumulate
from pathlib import Path
from typing import Any

import pytest

from postroom import events
from postroom.errors import StoreUnavailable
from postroom.message import State
from postroom.policies.retry import Backoff
from postroom.relay import Relay
from postroom.store import Store
from postroom.store.finding_work import WaitResult
from postroom.stores.sqlite import SqliteStore
from postroom.testing.scripted import ScriptedBroker
from tests.relay.conftest import Stage, note, notes

# The relay's decisions also run on SQLite, and PostgreSQL has its conformance suite.
pytestmark = pytest.mark.soak_cases("postgresql")


async def test_what_was_confirmed_is_settled_when_the_store_is_back(stage: Stage) -> None:
    """A short outage of the database between publish and settle causes no copy."""
    stage.commit(*notes(3, "a"))
    store = Flaky(stage.store)
    relay = Relay(store, stage.broker, clock=stage.clock, options=stage.options, name="one")
    store.away = True

    with pytest.raises(StoreUnavailable):
        await relay.step()
    store.away = False
    await stage.settle_down(relay)

    assert stage.arrived() == ["a1", "a2", "a3"]
    assert {entry.state for entry in await stage.rows()} == {State.SENT}


async def test_a_driver_without_broker_fields_does_not_get_them(stage: Stage) -> None:
    tombstone = replace(note(""), payload=None)
    stage.commit(note("k1"), tombstone, note("k3"), note("other", "o"))

    await stage.settle_down(stage.relay())

    assert (stage.arrived("k"), stage.arrived("o")) == (["k1"], ["other"])
    [dead] = await stage.rows(State.DEAD)
    assert "cannot carry a tombstone" in dead.error


async def test_cancelling_does_not_stop_a_settlement(stage: Stage) -> None:
    """Else what the broker confirmed would be sent a second time."""
    stage.commit(*notes(3, "a"))
    store = Flaky(stage.store)
    store.pausing = asyncio.Event()
    relay = Relay(store, stage.broker, clock=stage.clock, options=stage.options, name="one")
    step = asyncio.ensure_future(relay.step())
    await store.settling.wait()

    step.cancel()
    await asyncio.sleep(0)
    store.pausing.set()
    with pytest.raises(asyncio.CancelledError):
        await step

    assert {entry.state for entry in await stage.rows()} == {State.SENT}


async def test_run_sends_stops_and_gives_back(stage: Stage) -> None:
    """With real time: `run` wakes up by itself, and ends in order."""
    stop, sent = asyncio.Event(), asyncio.Event()

    def observe(event: events.Event) -> None:
        stage.events.append(event)
        if isinstance(event, events.Sent):
            sent.set()

    relay = Relay(stage.store, stage.broker, observers=[observe])
    running = asyncio.ensure_future(relay.run(stop))

    stage.commit(note("m1"))
    async with asyncio.timeout(10):
        await sent.wait()
        stop.set()
        await running

    assert stage.arrived() == ["m1"]
    assert [type(event) for event in stage.events][-2:] == [
        events.LanesGiven,
        events.RelayStopped,
    ]
    assert not (await stage.store.stats()).relays


@pytest.mark.parametrize(("seconds", "tries"), [(5, 1), (0, 2)])
async def test_a_relay_waits_for_a_locked_database_once_at_its_end(
    stage: Stage, monkeypatch: pytest.MonkeyPatch, seconds: int, tries: int
) -> None:
    """Each wait takes as long as the time-out for the lock; a refusal at once is no wait."""
    waits = 0

    async def locked(*_arguments: Any) -> None:
        nonlocal waits
        waits += 1
        stage.clock.advance(seconds)
        raise StoreUnavailable("locked")

    monkeypatch.setattr(stage.store, "give", locked)
    monkeypatch.setattr(stage.store, "leave", locked)
    owns, stop = asyncio.Event(), asyncio.Event()
    relay = Relay(
        stage.store,
        stage.broker,
        clock=stage.clock,
        observers=[lambda event: owns.set() if isinstance(event, events.LanesTaken) else None],
    )
    running = asyncio.ensure_future(relay.run(stop))

    async with asyncio.timeout(10):
        await owns.wait()
        stop.set()
        await running

    assert waits == tries


async def test_run_outlives_an_outage_of_the_database(stage: Stage) -> None:
    store = Flaky(stage.store)
    store.away = True
    back, sent, lost = asyncio.Event(), asyncio.Event(), asyncio.Event()
    marks: dict[type[events.Event], asyncio.Event] = {
        events.StoreBack: back,
        events.Sent: sent,
        events.StoreLost: lost,
    }
    relay = Relay(
        store,
        stage.broker,
        observers=[lambda event: marks[type(event)].set() if type(event) in marks else None],
    )
    stage.commit(note("m1"))
    stop = asyncio.Event()
    running = asyncio.ensure_future(relay.run(stop))

    async with asyncio.timeout(10):
        await lost.wait()
        store.away = False
        await back.wait()
        await sent.wait()
        stop.set()
        await running

    assert stage.arrived() == ["m1"]


async def test_run_raises_what_waiting_cannot_cure(stage: Stage) -> None:
    class Wrong(Flaky):
        async def lease(self, *_arguments: Any, **_named: Any) -> Any:
            raise LookupError("a bug")

    relay = Relay(Wrong(stage.store), stage.broker)

    with pytest.raises(LookupError, match="a bug"):
        await asyncio.wait_for(relay.run(asyncio.Event()), 10)


@Store.register  # isinstance ignores __getattr__
class Flaky:
    """A store whose settlement fails, or waits, when the test says so."""

    watched = False
    last_wait = WaitResult.COMMIT

    def __init__(self, store: Store) -> None:
        self._store = store
        self.away = False
        self.locked = False
        self.gone = False
        self.pausing: asyncio.Event | None = None
        self.settling = asyncio.Event()

    async def lease(self, *arguments: Any, **named: Any) -> Any:
        """Renew, unless locked."""
        if self.locked or self.gone:
            raise StoreUnavailable("locked")
        return await self._store.lease(*arguments, **named)

    def __getattr__(self, name: str) -> Any:
        """Pass everything else on, unless all of it is gone."""
        if self.gone:
            raise StoreUnavailable("gone")
        return getattr(self._store, name)

    async def settle(self, *arguments: Any, **named: Any) -> Any:
        """Settle, unless away; a test may hold it up."""
        self.settling.set()
        if self.pausing is not None:
            await self.pausing.wait()
        if self.away:
            raise StoreUnavailable("away")
        return await self._store.settle(*arguments, **named)


def test_waking_a_relay_that_has_stopped_does_nothing(tmp_path: Path) -> None:
    """Called after a commit, an error would look like one of the commit."""

    async def run() -> Relay:
        store = SqliteStore(tmp_path / "outbox.db")
        await store.open()
        await store.migrate()
        relay, stop = Relay(store, ScriptedBroker()), asyncio.Event()
        relay.wake()
        running = asyncio.ensure_future(relay.run(stop))
        await asyncio.sleep(0)
        relay.wake()
        stop.set()
        await running
        await store.close()
        return relay

    asyncio.run(run()).wake()


async def test_a_database_that_can_only_be_read_is_not_back(stage: Stage) -> None:
    """A locked one answers reads; an alarm must not flap with them."""
    store = Flaky(stage.store)
    store.locked = True
    seen: list[events.Event] = []
    lost = asyncio.Event()

    def observe(event: events.Event) -> None:
        if isinstance(event, events.StoreLost | events.StoreBack):
            seen.append(event)
        if len(seen) == 3:
            lost.set()

    quick = replace(stage.options, probe=Backoff(initial=timedelta(milliseconds=1), jitter=0))
    relay = Relay(store, stage.broker, options=quick, observers=[observe])
    stop = asyncio.Event()
    running = asyncio.ensure_future(relay.run(stop))

    async with asyncio.timeout(10):
        await lost.wait()
        stop.set()
        await running

    assert not [event for event in seen if isinstance(event, events.StoreBack)]


async def test_the_pause_grows_once_for_all_that_the_outage_stops(stage: Stage) -> None:
    """Otherwise each loop would raise the backoff, and delay the recovery."""
    store = Flaky(stage.store)
    owns, enough, stop = asyncio.Event(), asyncio.Event(), asyncio.Event()
    lost: list[tuple[float, timedelta]] = []

    def observe(event: events.Event) -> None:
        if isinstance(event, events.LanesTaken):
            owns.set()
        if isinstance(event, events.StoreLost):
            lost.append((asyncio.get_running_loop().time(), event.delay))
        if len(lost) == 5:
            enough.set()

    probe = Backoff(initial=timedelta(milliseconds=20), jitter=0)
    options = replace(stage.options, probe=probe, poll=timedelta(milliseconds=1), overlap=4)
    relay = Relay(store, stage.broker, options=options, observers=[observe])
    running = asyncio.ensure_future(relay.run(stop))

    async with asyncio.timeout(10):
        await owns.wait()
        store.gone = True
        began = asyncio.get_running_loop().time()
        await enough.wait()
        stop.set()
        await running

    # Measured from the start of the outage: a busy machine may report any one event late.
    waits = accumulate(delay.total_seconds() for _, delay in lost[:4])
    for wait, (reported_at, _) in zip(waits, lost[1:5], strict=True):
        assert reported_at - began >= wait * 0.9


async def test_a_relay_ends_without_waiting_for_the_next_question(stage: Stage) -> None:
    store = Flaky(stage.store)
    lost, stop = asyncio.Event(), asyncio.Event()
    relay = Relay(
        store,
        stage.broker,
        options=replace(
            stage.options, probe=Backoff(initial=timedelta(hours=1), maximum=timedelta(hours=1))
        ),
        observers=[lambda event: lost.set() if isinstance(event, events.StoreLost) else None],
    )
    store.gone = True
    running = asyncio.ensure_future(relay.run(stop))

    async with asyncio.timeout(10):
        await lost.wait()
        stop.set()
        await running


async def test_a_relay_that_ends_just_after_an_outage_settles_first(stage: Stage) -> None:
    store, stop = Flaky(stage.store), asyncio.Event()
    store.away = True

    def observe(event: events.Event) -> None:
        if isinstance(event, events.StoreLost):
            store.away = False
            stop.set()

    stage.commit(note("m1"))
    options = replace(stage.options, overlap=1)

    async with asyncio.timeout(10):
        await Relay(store, stage.broker, options=options, observers=[observe]).run(stop)

    assert [row.state for row in await stage.rows()] == [State.SENT]


async def test_sweeps_that_fail_do_not_keep_ready_messages_back(stage: Stage) -> None:
    class Unswept(Flaky):
        async def sweep(self, *_arguments: Any, **_named: Any) -> Any:
            raise StoreUnavailable("statement time-out")

    relay = Relay(Unswept(stage.store), stage.broker, clock=stage.clock)
    stage.commit(note("m1"))
    with pytest.raises(StoreUnavailable):
        await relay.step()

    await relay.step()

    assert stage.arrived() == ["m1"]
