"""A route whose messages may be lost: forgotten first, sent second, never twice."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from datetime import timedelta

import pytest

from postroom import events
from postroom.errors import BrokerError
from postroom.message import Entry, Message, State
from postroom.testing.scripted import ScriptedBroker
from tests.relay.conftest import Stage, note, notes


class InspectingBroker(ScriptedBroker):
    """Looks into the outbox at each publish, before anything has arrived."""

    def __init__(self, stage: Stage) -> None:
        super().__init__(clock=stage.clock)
        self.stage = stage
        self.rows: list[Entry] = []

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        """Note which rows there are."""
        self.rows += await self.stage.rows()
        return await super().publish(messages, timeout=timeout)


@pytest.fixture(autouse=True)
def at_most_once(stage: Stage) -> None:
    stage.route = replace(stage.route, at_most_once=True)


def dropped(stage: Stage) -> list[str]:
    """Return the payloads that were lost, as the events say."""
    return [
        event.entry.message.payload.decode()
        for event in stage.events
        if isinstance(event, events.Dropped)
    ]


async def test_the_rows_are_gone_before_anything_is_sent(stage: Stage) -> None:
    stage.commit(*notes(3, "a"), note("b1", "b"))
    stage.broker = onlooker = InspectingBroker(stage)

    await stage.settle_down(stage.relay())

    assert onlooker.rows == []
    assert sorted(stage.arrived()) == ["a1", "a2", "a3", "b1"]
    assert stage.arrived("a") == ["a1", "a2", "a3"]
    assert len(stage.seen(events.Sent)) == 4
    assert dropped(stage) == []


async def test_an_unknown_outcome_is_told_and_never_sent_again(stage: Stage) -> None:
    first, second = notes(2, "a")
    stage.commit(first, second)
    stage.broker.lose_connection_after(first.id, delivered=True)
    relay = stage.relay()

    await stage.settle_down(relay)
    stage.clock.advance(60)
    await stage.settle_down(relay)

    assert stage.arrived().count("a1") == 1
    assert dropped(stage)[0] == "a1"
    assert stage.seen(events.Suspected) == []
    assert await stage.rows() == []


async def test_a_refusal_loses_one_message_and_holds_nobody(stage: Stage) -> None:
    first, second, third = notes(3, "a")
    stage.commit(first, second, third)
    stage.broker.refuse(second.id)

    await stage.settle_down(stage.relay())

    assert stage.arrived() == ["a1", "a3"]
    assert dropped(stage) == ["a2"]
    assert await stage.rows() == []


async def test_a_known_outage_is_waited_out(stage: Stage) -> None:
    """What meets it first is lost; what comes while the route pauses is not even read."""
    stage.commit(note("first"))
    stage.broker.down()
    relay = stage.relay()
    await stage.settle_down(relay)
    stage.commit(*notes(5, "a"))
    for _ in range(10):
        await relay.step()
        stage.clock.advance(1)
    assert len(await stage.rows(State.READY)) == 5

    stage.broker.up()
    stage.clock.advance(20)
    await stage.settle_down(relay)

    assert stage.arrived() == ["a1", "a2", "a3", "a4", "a5"]
    assert dropped(stage) == ["first"]


async def test_a_relay_that_ends_between_loses_what_it_held_and_repeats_nothing(
    stage: Stage,
) -> None:
    stage.commit(note("a1", "a"))
    stage.broker.hang(lambda message: message.payload == b"a1")
    begun = asyncio.ensure_future(stage.relay("one").step())
    async with asyncio.timeout(10):
        while await stage.rows():
            await asyncio.sleep(0)
    begun.cancel()
    await asyncio.gather(begun, return_exceptions=True)
    stage.broker.clear()
    heir = stage.relay("two")
    await heir.step()
    stage.clock.advance(stage.options.lease + timedelta(seconds=1))
    await heir.step()
    stage.clock.advance(stage.options.renewal)

    await stage.settle_down(heir)

    assert stage.arrived() == [], "the heir finds nothing to send"
    assert await stage.rows() == []


async def test_what_became_anothers_is_not_sent(stage: Stage) -> None:
    """The fence refuses to forget it, so its owner sends it, and nobody else."""
    stage.commit(*notes(3, "a"))
    relay = stage.relay("frozen")
    settle, heir = stage.store.settle, stage.relay("heir")

    async def late(*given: object, **options: object) -> frozenset[int]:
        stage.store.settle = settle  # type: ignore[method-assign]
        await heir.step()
        stage.clock.advance(stage.options.lease + timedelta(seconds=1))
        await heir.step()
        stage.clock.advance(stage.options.renewal)
        await stage.settle_down(heir)
        return await settle(*given, **options)  # type: ignore[arg-type]

    stage.store.settle = late  # type: ignore[method-assign]
    await relay.step()

    assert stage.arrived() == ["a1", "a2", "a3"]
    assert len(stage.seen(events.SettleRefused)) == 1
    assert dropped(stage) == []


async def test_other_routes_keep_what_they_sent(stage: Stage) -> None:
    stage.route = replace(stage.route, at_most_once=False)
    stage.commit(note("kept"))

    await stage.settle_down(stage.relay())

    assert [entry.state for entry in await stage.rows()] == [State.SENT]
