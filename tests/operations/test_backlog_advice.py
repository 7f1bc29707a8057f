"""`status` and `doctor` advise a consumer that is behind, and no other."""

import asyncio
import itertools
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace

import pytest

from postroom import Message, Postroom, Settings
from postroom.operations import Operations
from postroom.store.workers import Worker
from postroom.stores.memory import MemoryStore
from tests.support.waiting import until


@pytest.fixture
async def app():
    async with Postroom(Settings(broker="memory:"), store=MemoryStore(), observers=()) as app:
        async with app.broker.subscribe(["order"], group="billing", prefetch=1):
            pass
        yield app


async def publish(app, count, key=None):
    messages = [Message(type="order", topic="order", key=key, payload=b"{}") for _ in range(count)]
    await app.broker.publish(messages, timeout=timedelta(minutes=1))


async def add_worker(app, name="busy", **changes):
    now = await app.store.now()
    worker = Worker(
        name=name,
        consumer="billing",
        host="host",
        pid=1,
        version="0.6",
        concurrency=8,
        state="running",
        started_at=now - timedelta(hours=1),
        seen_at=now,
        valid_seconds=3600,
        rate=10,
        bottleneck="concurrency",
    )
    await app.store.record_worker(replace(worker, **changes), forget=())


async def advice(app):
    status = await Operations(app).status()
    return "".join(note.message for note in status.warnings if note.code == "backlog_advice")


@pytest.mark.parametrize(
    ("bottleneck", "text"),
    [("transactions", "`batch=100`"), ("concurrency", "from 8 to 32"), ("key", "the same key")],
)
async def test_status_and_doctor_give_the_same_advice(app, bottleneck, text):
    await publish(app, 51)
    await add_worker(app, bottleneck=bottleneck)

    note = await advice(app)

    assert note.startswith("consumer billing is behind: 51 messages wait, and it handles 10 a")
    assert text in note
    assert note in [finding.problem for finding in (await Operations(app).checks()).notes]


@pytest.mark.parametrize(
    "changes",
    [
        {"rate": 11},
        {"bottleneck": None},
        {"bottleneck": "of a later release"},
        {"state": "stopped"},
    ],
)
async def test_no_advice_without_a_saturated_worker_and_a_long_backlog(app, changes):
    await publish(app, 51)
    await add_worker(app, **changes)

    assert await advice(app) == ""


@pytest.mark.parametrize(
    ("driver", "bottleneck", "expected"),
    [("amqp", "cpu", True), ("amqp", "key", False), ("sqs", "cpu", False)],
)
async def test_partitions_are_advised_where_they_give_an_idle_process_work(
    app, driver, bottleneck, expected
):
    app.broker.name = driver
    await publish(app, 51)
    await add_worker(app, bottleneck=bottleneck)
    await add_worker(app, "standby", rate=0, bottleneck=None)

    note = await advice(app)

    assert "is behind" in note
    assert ("only 1 of its 2 processes: give it more partitions" in note) is expected


@pytest.mark.soak
@pytest.mark.parametrize(
    ("key", "expected", "text"),
    [(None, "concurrency", "`concurrency`"), ("hot", "key", "the same key")],
)
async def test_a_running_consumer_reports_its_bottleneck(app, key, expected, text, monkeypatch):
    # With this clock stopped, the waiting handlers do not count as hung.
    stopped = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr("postroom.consumer.attempts.bottleneck.time", stopped)
    billing = app.consumer("billing", begin=app.store.begin)
    calls = itertools.count()
    release = asyncio.Event()

    @billing.on("order", transaction=False)
    async def bill(_order):
        if next(calls) >= 5:
            await release.wait()

    async def is_advised():
        reported = [worker.bottleneck for worker in await app.store.workers()]
        return reported == [expected] and text in await advice(app)

    await publish(app, 100, key)
    async with app.running_consumer(billing):
        try:
            await until(is_advised, within=60)
        finally:
            release.set()

    assert await advice(app) == ""
