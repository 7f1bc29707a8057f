"""A timeline states only what its records show, and a change takes only what was selected."""

import json
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from postroom._internal.clock import to_micros
from postroom.errors import InvalidOperation, StoreError
from postroom.operations import Selection
from postroom.store import Failure
from postroom.store.outcome import Dead
from tests.operations.system import ACTOR
from tests.support.timelines import consumer_in, kinds, own_consumer, states, write

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


async def died(system, message_id, at):
    failure = Failure(message_id=message_id, route="inbox:billing", at=at, outcome="dead", error="")
    await system.postroom.store.record_failures([failure])


async def test_random_microseconds_of_an_inbox_row_do_not_turn_a_replay_into_a_discard(system):
    (handled,) = await system.sent()
    await died(system, handled, NOON - timedelta(minutes=1))
    billing = consumer_in(system.path / "shop.db")
    write(billing, billing.store.mark("billing", handled))
    system.sql("update postroom_inbox set handled_at = ?", to_micros(NOON) + 1)
    for action, seconds in (("replay", 0.5), ("discard", 2)):
        system.sql(
            "insert into postroom_audit values (null, ?, 'a', ?, ?, 1, 1)",
            to_micros(NOON + timedelta(seconds=seconds)),
            action,
            json.dumps({"route": "inbox:billing"}),
        )

    assert states(await system.operations.timeline(handled)) == {"billing": "handled"}


async def test_a_limited_discard_is_not_shown_for_the_message_that_it_left(system):
    first, second = await system.dead(2)

    change = system.operations.discard_dead(Selection(ids=[first, second]), limit=1)
    await change.apply(actor=ACTOR)

    assert kinds(await system.operations.timeline(second)) == ["put", "dead"]


async def test_a_discarded_dead_letter_of_a_broker_is_not_awaited(system):
    billing = consumer_in(system.path / "shop.db", mode="broker")
    async with system.postroom.broker.subscribe(["order"], group="billing", prefetch=1) as box:
        (sent,) = await system.sent()
        await (await anext(box)).reject("broken")
    await died(system, sent, datetime.now(UTC))

    await system.operations.discard_dead(Selection(consumer="billing")).apply(actor=ACTOR)

    timeline = await system.operations.timeline(sent, billing)
    assert (states(timeline), timeline.waits) == ({"billing": "discarded"}, ())


async def test_a_role_that_may_read_only_the_outbox_gets_the_row(system, monkeypatch):
    async def denied(*_):
        raise StoreError("permission denied")

    (sent,), (dead,) = await system.sent(), await system.dead()
    billing = consumer_in(system.path / "shop.db")
    for name in ("quick_stats", "handled"):
        monkeypatch.setattr(system.postroom.store, name, denied)

    timeline = await system.operations.timeline(sent, billing)

    assert (kinds(timeline), states(timeline)) == (["put", "sent"], {"billing": "unknown"})
    assert [one.code for one in timeline.warnings] == ["not_readable"] * 2
    assert [one.code for one in (await system.operations.timeline(dead)).waits] == ["dead"]


async def test_a_password_in_an_error_is_hidden(system):
    dead = system.stored(Dead("OSError: https://ann:hunter2@pay.example/x", blocks=False))

    timeline = replace(await system.operations.timeline(dead), entries=())

    assert "https://ann:***@pay.example/x" in timeline.waits[0].text
    assert "hunter2" not in repr(timeline)


async def test_arguments_that_only_look_like_a_filter_do_not_select_everything(system):
    billing, operations = await own_consumer(system), system.operations

    for change in (operations.discard_dead, operations.replay_dead):
        with pytest.raises(InvalidOperation, match="causes is empty"):
            change(Selection(), causes=[])
    with pytest.raises(InvalidOperation, match="every other consumer"):
        operations.discard_dead(Selection(type="order"), consumers=[billing])
