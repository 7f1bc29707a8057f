"""Gaps count once, however often they are recorded, and only until they are cleared."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

from postroom import Consumer, Message, Postroom
from postroom.broker import Gap
from postroom.brokers.memory import MemoryBroker
from postroom.errors import StoreError
from postroom.operations import Operations
from postroom.settings import Settings
from postroom.store.gap_log import RECORDED, open_gaps, write_gap
from postroom.stores.memory import MemoryStore
from tests.support.waiting import until


def gap(start, end, *, log="partition 0", is_certain=True):
    return Gap(
        group="billing", topic="orders", log=log, start=start, end=end, is_certain=is_certain
    )


@pytest.mark.parametrize(
    ("gaps", "cleared", "expected"),
    [
        ([gap(1, 5), gap(1, 9), gap(3, 11)], [], [gap(1, 11)]),
        ([gap(1, 15)], [gap(1, 11)], [gap(11, 15)]),
        ([gap(1, 9)], [gap(3, 5), gap(20, 30)], [gap(1, 3), gap(5, 9)]),
        ([gap(1, 5)], [gap(1, 5, log="partition 1")], [gap(1, 5)]),
        ([gap(1, 9, is_certain=False), gap(1, 5)], [], [gap(1, 5), gap(5, 9, is_certain=False)]),
    ],
)
def test_overlapping_and_cleared_positions(gaps, cleared, expected):
    assert open_gaps(gaps, cleared) == expected


async def test_the_memory_broker_shows_what_it_has_lost():
    broker = MemoryBroker()
    messages = [Message(type="orders", topic="orders", key="one", payload=b"{}") for _ in range(3)]
    async with Postroom(Settings(store="memory:"), broker=broker) as app:
        async with broker.subscribe(["orders"], group="billing", prefetch=1):
            await broker.publish(messages, timeout=timedelta(seconds=1))

        lost = broker.lose_messages(before=datetime.max.replace(tzinfo=UTC))

        status = await Operations(app).status()
    assert lost == {"billing": messages}
    assert [(finding.code, finding.problem) for finding in status.findings] == [
        ("messages_lost", "the broker deleted 3 unread messages of orders")
    ]


@pytest.mark.parametrize(
    ("accept_losses", "is_reported"),
    [("[]", True), ('["clicks"]', True), ('["clicks", "orders"]', False), ('["ord*"]', False)],
)
async def test_accepted_losses_are_not_reported_even_if_recorded(accept_losses, is_reported):
    variables = {"POSTROOM_STORE": "memory:", "POSTROOM_HEALTH__ACCEPT_LOSSES": accept_losses}
    async with Postroom(Settings.load(None, variables), broker=MemoryBroker()) as app:
        await write_gap(app.store, RECORDED, gap(1, 11), actor="billing")

        status = await Operations(app).status(max_age=timedelta(hours=1))

    assert bool(status.problems) == bool(status.gaps) == is_reported


async def test_a_role_without_the_table_of_gaps_gets_the_grant_named(monkeypatch):
    async def deny(*_, **__):
        raise StoreError("permission denied")

    store, events = MemoryStore(), []
    monkeypatch.setattr(store, "record_gap", deny)
    monkeypatch.setattr(store, "gaps", deny)
    broker = MemoryBroker()
    monkeypatch.setattr(
        broker, "report_gaps", lambda _, record: recorders.append(record), raising=False
    )
    recorders, stop = [], asyncio.Event()
    consumer = Consumer("billing", begin=store.begin, store=store)
    consumer.on("orders")(lambda _message, _context: None)
    settings = Settings(store="memory:")
    async with Postroom(settings, store=store, broker=broker, observers=[events.append]) as app:
        running = asyncio.create_task(app.run_consumer(consumer, stop))
        (record,) = await until(lambda: recorders)
        await record(gap(1, 11))
        stop.set()
        await running
        status = await Operations(app).status()
        report = await Operations(app).checks()

    assert [note for note in report.notes if "were not checked" in note.problem]
    assert [event for event in events if "postroom_gap" in getattr(event, "cure", "")]
    assert [notice.code for notice in status.warnings] == ["gaps_not_checked"]
    assert not status.problems
