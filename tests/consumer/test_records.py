"""A consumer's record follows its workers, also while old and new ones run side by side."""

from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from postroom import Postroom, Source
from postroom.consumer import records
from postroom.store.consumers import consumer_record
from tests.support.waiting import until


@pytest.fixture
async def app(tmp_path, monkeypatch):
    monkeypatch.setattr(records, "_REFRESH_SECONDS", 0.02)
    monkeypatch.setattr(records, "_RETRY_SECONDS", 0.02)
    async with application(tmp_path) as app:
        await app.store.migrate()
        yield app


def application(folder):
    return Postroom.from_url(f"sqlite:///{folder}/shop.db", broker=f"sqlite:///{folder}/broker.db")


@asynccontextmanager
async def worker(app, types, **options):
    async def workers():
        return {worker.name for worker in await app.store.workers()}

    async def has_heartbeat():
        return await workers() - before

    before = await workers()
    async with application(app.store.path.parent) as own:
        consumer = own.consumer("billing", **options)
        consumer.on(*types.split(), inbox="viewed" not in types)(lambda _: None)
        async with own.running_consumer(consumer):
            await until(has_heartbeat)
            yield


async def periods(app):
    record = await consumer_record(app.store, "billing")
    return [(each.type, each.until is None) for each in record.subscriptions]


async def test_a_start_records_the_group_and_the_subscriptions(app):
    before = await app.store.now()
    async with worker(app, "order.*", source=Source(topics=["orders"])):
        (record,) = await app.store.consumers()
    (period,) = record.subscriptions

    assert (record.broker, record.group, record.owns_group) == ("default", "billing", True)
    assert record.location == f"sqlite://{app.broker.path}"
    assert records.recorded_source(record) == Source(topics=["orders"])
    assert (period.type, period.topic, period.uses_inbox) == ("order.*", "orders", True)
    assert record.subscribed_to("order.paid", await app.store.now())
    assert not record.subscribed_to("order.paid", before)
    assert not record.subscribed_to("refund.paid", await app.store.now())


async def test_an_unchanged_start_writes_nothing(app, monkeypatch):
    async with worker(app, "viewed", broker=None):
        (record,) = await app.store.consumers()
    monkeypatch.setattr(type(app.store), "change_consumer", lambda *_: pytest.fail("written"))

    async with worker(app, "viewed", broker=None):
        assert await app.store.consumers() == [record]

    assert (record.location, record.subscriptions[0].uses_inbox) == ("", False)


async def test_an_old_worker_that_restarts_ends_no_subscription_of_the_new_ones(app):
    async def has_ended():
        return ("placed", False) in await periods(app)

    async with AsyncExitStack() as new:
        async with worker(app, "placed paid"):
            await new.enter_async_context(worker(app, "paid shipped"))
            assert await periods(app) == [("placed", True), ("paid", True), ("shipped", True)]
        await until(has_ended)
        between = await app.store.now()
        async with worker(app, "placed paid"):
            pass
        await until(lambda: _all_ended(app, "placed"))

    record = await consumer_record(app.store, "billing")
    assert await periods(app) == [
        ("placed", False),
        ("paid", True),
        ("shipped", True),
        ("placed", False),
    ]
    assert not record.subscribed_to("placed", between)


async def _all_ended(app, kind):
    return (kind, True) not in await periods(app)
