"""A store needs only the public contract and one ability to support that ability's operation."""

from contextlib import asynccontextmanager, closing
from datetime import timedelta

import pytest

from postroom import Consumer, Message, Postroom, Query, Relay, Settings, SyncOutbox
from postroom.abilities import Archivable, Erasable, Reconcilable
from postroom.brokers.memory import MemoryBroker
from postroom.connections import run, sqlite3_transactions
from postroom.desk import Desk
from postroom.errors import InvalidOperation, StoreError
from postroom.operations import Operations, Selection
from postroom.store import Store
from postroom.stores.sqlite import SqliteStore

ORDER = Message(type="order", key="ann", payload=b"{}")


def limited_to(store, *protocols):
    names = {name for protocol in protocols for name in [*dir(protocol), *protocol.__annotations__]}
    members = {name: getattr(store, name) for name in names if not name.startswith("_")}
    return type("OutsideStore", (), members)()


@pytest.fixture
def begin(tmp_path):
    with closing(sqlite3_transactions(tmp_path / "shop.db")) as transactions:
        yield transactions


@pytest.fixture
def with_sent_order(tmp_path, begin):
    @asynccontextmanager
    async def opened(*abilities):
        store = limited_to(SqliteStore(tmp_path / "shop.db"), Store, *abilities)
        broker = MemoryBroker()
        async with Postroom(Settings(), store=store, broker=broker, observers=[]) as app:
            await store.migrate()
            with begin() as connection:
                SyncOutbox(store).put(connection, ORDER)
            async with broker.subscribe([ORDER.topic], group="mail", prefetch=1):
                await Relay(store, broker).step()
            yield store, Operations(app)

    return opened


async def test_reconcile(with_sent_order, begin):
    async with with_sent_order(Reconcilable) as (store, operations):
        billing = Consumer("billing", store=store, begin=begin)
        billing.on("order")(lambda _: None)
        before = await operations.reconcile(consumers=[billing], include_in_flight=True)
        with begin() as connection:
            run(connection, store.mark("billing", ORDER.id))
        after = await operations.reconcile(consumers=[billing])

    assert (before.consumers[0].missing, after.consumers[0].handled) == (1, 1)


async def test_erase(with_sent_order):
    async with with_sent_order(Erasable) as (store, operations):
        await operations.erase("ann").apply(actor="ops")

        assert not await store.find(Query(), limit=10)


async def test_archive_and_replay(with_sent_order, tmp_path):
    archive = tmp_path / "archive"
    async with with_sent_order(Archivable) as (store, operations):
        await operations.prune(sent_older_than=timedelta(0), archive=archive).apply(actor="ops")
        assert not await store.find(Query(), limit=10)
        (record,) = await operations.audit()
        assert record.detail.endswith(", archived")

        await operations.replay_sent(Selection(ids=[ORDER.id]), archive=archive).apply(actor="ops")
        assert [row.message.id for row in await store.find(Query(), limit=10)] == [ORDER.id]


async def test_a_missing_ability_is_named(with_sent_order, tmp_path):
    async with with_sent_order(Reconcilable) as (_, operations):
        prune = operations.prune(sent_older_than=timedelta(0), archive=tmp_path / "archive")
        with pytest.raises(InvalidOperation, match="does not support archives"):
            await prune.apply(actor="ops")


async def test_a_store_without_optional_protocols_is_inspected_and_pruned(with_sent_order):
    async with with_sent_order() as (store, operations):
        status = await operations.status()
        timeline = await operations.timeline(ORDER.id)
        prune = operations.prune(sent_older_than=timedelta(0))
        await prune.apply(actor="ops")

        assert not status.schedules
        assert timeline.message.id == ORDER.id
        assert not await store.find(Query(), limit=10)


async def test_a_store_without_optional_protocols_refuses_clearly(with_sent_order, begin):
    async with with_sent_order() as (store, operations):
        billing = Consumer("billing", store=store, begin=begin)
        billing.on("order")(lambda _: None)

        with pytest.raises(
            InvalidOperation, match="sqlite store driver does not support reconcile"
        ):
            await operations.reconcile(consumers=[billing])
        with pytest.raises(StoreError, match="the sqlite store cannot add to its audit log"):
            await Desk(store).record("discard", detail="", count=1)
