"""Queries report what is stored, and neither they nor previews take a write lock."""

from datetime import UTC, datetime

import pytest

from postroom import Consumer, Message, Postroom, State
from postroom.connections import sqlite3_transactions
from postroom.errors import BrokerUnavailable, MessageNotFound, StoreUnavailable
from postroom.operations import Operations, Selection
from postroom.operations.status.draining import outbox_empty
from postroom.store import Kept
from postroom.store.outcome import Dead
from postroom.stores.sqlite import SqliteStore
from tests.operations.system import ACTOR, CHANGES, DAY
from tests.support.timelines import consumer_in, own_consumer, write

BILLING = Selection(consumer="billing")


def billing(system):
    begin = sqlite3_transactions(system.path / "shop.db")
    consumer = Consumer("billing", begin=begin, store=SqliteStore(system.path / "shop.db"))
    consumer.on("bill")(lambda _message, _context: None)
    return consumer


async def test_queries_and_previews_run_while_others_hold_the_write_locks(system):
    await system.fill()
    (sent,) = await system.sent()

    async def read(operations):
        status = await operations.status(billing(system))
        return [
            (status.routes, status.consumers, status.brokers, status.problems),
            await operations.checks(billing(system)),
            await operations.message(sent),
            await operations.dead_letters(limit=1),
            await operations.dead_letters(BILLING, limit=1),
            await operations.blocked_keys(),
            await operations.audit(),
            await operations.prune().preview(),
            *[await change(operations).preview() for change in CHANGES.values()],
        ]

    async def connect_and_read():
        async with Postroom(system.postroom.settings) as postroom:
            return await read(Operations(postroom))

    unlocked = await connect_and_read()

    with system.locked("shop.db", "broker.db"):
        assert await connect_and_read() == unlocked
        with pytest.raises(StoreUnavailable):
            await CHANGES["release"](system.operations).apply(actor=ACTOR)


async def test_a_probe_finds_a_locked_broker(system):
    await system.dead_letter()

    with system.locked("broker.db"):
        status = await system.operations.status(probe=True)

    assert [one.reachable for one in status.brokers] == [False, True]


async def test_status_counts_the_outbox_the_inboxes_and_the_brokers(system):
    await system.fill()

    status = await system.operations.status()

    (inbox,) = status.consumers
    assert (status.dead, status.unsent) == (3, 1)
    assert [route.name for route in status.routes] == ["default", "parcels"]
    assert (inbox.name, inbox.counts[State.DEAD], inbox.counts[State.WAITING]) == ("billing", 1, 1)
    assert [one.dead_letters for one in status.brokers] == [1, 0]
    assert any(problem.startswith("route default: 2 dead") for problem in status.problems)


async def test_a_healthy_system_has_no_problems(system):
    assert (await system.operations.status(billing(system), probe=True)).problems == ()
    assert (await system.operations.checks(billing(system), probe=True)).findings == ()


async def test_a_consumers_dead_messages_come_from_its_inbox_and_its_broker(system):
    await system.fill()
    earlier = Selection(consumer="billing", until=datetime.now(UTC) - DAY)

    dead = await system.operations.dead_letters(BILLING)

    assert {(one.broker, one.entry is None) for one in dead.messages} == {
        ("default", True),
        (None, False),
    }
    assert (await system.operations.dead_letters(BILLING, limit=1)).total == 2
    assert (await system.operations.dead_letters(earlier)).total == 0


async def test_an_unreachable_broker_makes_the_result_incomplete(system, monkeypatch):
    async def refuse():
        raise BrokerUnavailable("refused")

    await system.fill()
    monkeypatch.setattr(system.postroom.broker, "queues", refuse)

    dead = await system.operations.dead_letters(BILLING)
    result = await system.operations.discard_dead(BILLING).apply(actor=ACTOR)

    assert (dead.total, dead.incomplete, result.count, result.incomplete) == (1, True, 1, True)
    assert [one.code for one in dead.warnings] == ["broker_unreachable"]
    with pytest.raises(MessageNotFound, match="broker is unreachable"):
        await system.operations.dead_letters(Selection(consumer="billing", ids=["a"]))


async def test_a_blocked_key_has_its_head_and_the_number_held(system):
    head = await system.parked("a")

    (blocked,) = await system.operations.blocked_keys()

    assert (blocked.key, blocked.head.message.id, blocked.held) == ("a", head, 1)


async def test_the_status_covers_consumer_databases_that_are_down_or_have_parked_keys(system):
    billing = await own_consumer(system)
    parked = Message(type="order", key="a", payload=b"")
    write(billing, billing.store.keep([Kept("billing", parked, Dead("no", blocks=True))]))
    await system.dead()

    status = await system.operations.status(
        billing, consumer_in(system.path / "no/such.db", "mail")
    )

    assert (status.health, status.dead) == ("unhealthy", 1)
    assert status.problems[0].startswith("consumer mail: cannot read its database: ")
    command = f"postroom dead replay --from billing --consumer MODULE:CONSUMER {parked.id})"
    assert any(problem.endswith(command) for problem in status.problems)


async def test_the_outbox_is_not_empty_while_a_released_key_awaits_its_sweep(system):
    empty = outbox_empty(system.postroom)
    await system.parked("a")
    await system.parked("b")
    assert await empty()

    await system.operations.release(Selection(key="b")).apply(actor="a")
    assert not await empty()

    await system.publish()
    assert await empty()
