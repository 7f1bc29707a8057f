"""A move deletes nothing because of a count that omits messages, or that is out of date."""

import asyncio
import time
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from postroom import Message
from postroom.app.wiring import resources_of
from postroom.brokers.rabbitmq import redeliveries
from postroom.brokers.rabbitmq.admin import Admin
from postroom.brokers.rabbitmq.layouts import Layouts
from postroom.brokers.sqs import broker as sqs
from postroom.brokers.sqs.catalog import Catalog
from postroom.brokers.sqs.client import Client
from postroom.errors import BrokerUnavailable, InvalidOperation, SettingsError
from postroom.message import State
from postroom.operations import Operations
from postroom.operations.changes.drain import group_queues
from postroom.operations.changes.move_backlog import BacklogMove
from postroom.operations.changes.retire import Retirement
from postroom.policies.retry import RetryAfter
from postroom.stores.sql.moving import SqlConsumerTables
from postroom.stores.sql.store import SqlStore
from postroom.stores.sqlite import SqliteStore
from tests.operations.moving.shop import ACTOR, on
from tests.support.link import Link
from tests.support.waiting import until

RENAMED = {"invoicing": "placed paid"}
SPLIT = {"billing": "placed", "invoicing": "paid"}
TWENTY_MBIT = 2_500_000
LAG = 3


async def leave_backlog(shop, count, size=0, options=None):
    async with shop.deployed(options=options, billing="placed paid") as app:
        async with shop.running(app):
            pass
        for _ in range(count):
            shop.put(app, "paid", padding="x" * size)
        await shop.publish(app)


async def move(shop, url=None, code=RENAMED):
    async with replace(shop, broker_url=url or shop.broker_url).deployed(**code) as app:
        return await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)


async def finish(shop, code=RENAMED):
    async with shop.deployed(**code) as app:
        await shop.finish(app, "placed paid")


async def old_queues(shop):
    async with shop.deployed() as app:
        resources_of(app).know(["billing"])
        return await group_queues(app.broker, "billing")


@on("sqlite-rabbitmq")
@pytest.mark.soak
@pytest.mark.parametrize(
    ("count", "options", "code"),
    [
        pytest.param(900, "", RENAMED, id="long"),
        pytest.param(200, "?queue_type=classic", RENAMED, id="classic"),
        pytest.param(200, "?partitions=3", RENAMED, id="partitions"),
        pytest.param(200, "?declare=true", RENAMED, id="declare"),
        pytest.param(200, "", SPLIT, id="split"),
    ],
)
@pytest.mark.one_case
async def test_a_backlog_moves_over_a_slow_link(shop, count, options, code):
    shop.broker_url += options
    await leave_backlog(shop, count, size=60_000)

    with Link(shop.broker_url) as link:
        link.limit(TWENTY_MBIT)
        async with shop.traffic("placed paid"):
            result = await move(shop, link.url, code)

    assert result.retired == (code is RENAMED)
    await finish(shop, code)


@on("sqlite-rabbitmq")
@pytest.mark.parametrize("options", ["", pytest.param("?partitions=3", marks=pytest.mark.soak)])
async def test_a_backlog_moves_if_deleting_an_exchange_is_slow(shop, options, monkeypatch):
    shop.broker_url += options
    await leave_backlog(shop, 30)
    send = redeliveries._send

    async def send_slowly(connection, methods):
        """A slow server delays only this channel, which a link cannot do."""
        await asyncio.sleep(0.15 * sum(method.name == "Exchange.Delete" for method in methods))
        await send(connection, methods)

    monkeypatch.setattr(redeliveries, "_send", send_slowly)
    result = await move(shop)

    assert (result.retired, await old_queues(shop)) == (True, [])
    await finish(shop)


@on("sqlite-rabbitmq")
@pytest.mark.soak
@pytest.mark.parametrize("options", ["", "?partitions=3"])
async def test_a_move_runs_again_at_once_after_a_lost_network(shop, options, monkeypatch):
    shop.broker_url += options
    await leave_backlog(shop, 100)

    async def lose_network(*_):
        link.lose()
        raise BrokerUnavailable("the network is lost")

    with Link(shop.broker_url) as link:
        with monkeypatch.context() as patch, pytest.raises(BrokerUnavailable):  # noqa: PT012
            patch.setattr(SqlConsumerTables, "store_messages", lose_network)
            await move(shop, link.url)
        noticing = asyncio.get_running_loop().call_later(6, link.notice)
        result = await move(shop)
        noticing.cancel()

    assert result.retired
    await finish(shop)


@on("sqlite-rabbitmq")
@pytest.mark.soak
async def test_a_message_that_expires_in_the_backlog_becomes_a_dead_row(shop, monkeypatch):
    await leave_backlog(shop, 3)
    kind, soon = f"{shop.prefix}paid", datetime.now(UTC) + timedelta(hours=1)
    expired = Message(type=kind, topic=kind, payload=b"{}", expires_at=soon)
    async with shop.deployed() as app:
        assert await app.broker.publish([expired], timeout=timedelta(seconds=10)) == [None]
    monkeypatch.setattr("postroom.brokers.rabbitmq.subscription.store_now", lambda: soon)

    result = await move(shop)

    async with shop.deployed() as app:
        rows = await shop.stored(app, "invoicing")
    assert result.retired
    assert [row.message.id for row in rows if row.state is State.DEAD] == [expired.id]
    assert len(rows) == 4


@on("sqlite-rabbitmq")
@pytest.mark.soak
async def test_a_backlog_moves_while_a_busy_queue_is_reported_as_empty(shop, monkeypatch):
    await leave_backlog(shop, 60, size=60_000)
    status, busy_until = Admin.status, time.monotonic() + 8

    async def unanswered(admin, group):
        found = await status(admin, group)
        if found and time.monotonic() < busy_until:
            return replace(found, ready=0, consumers=0, ready_by_partition=[0])
        return found

    monkeypatch.setattr(Admin, "status", unanswered)
    with Link(shop.broker_url) as link:
        link.limit(TWENTY_MBIT)
        assert (await move(shop, link.url)).retired

    await finish(shop)


async def put_in_old_queue(shop):
    """Send a message that only the old group gets, as a publisher to the default exchange can."""
    async with shop.deployed() as app:
        await app.broker.apply_topology({"billing": [f"{shop.prefix}direct"]})
        shop.put(app, "paid", topic=f"{shop.prefix}direct")
        await shop.publish(app)


@on("sqlite-rabbitmq")
@pytest.mark.soak
async def test_a_queue_that_is_not_empty_stays_until_a_second_move(shop, monkeypatch):
    await leave_backlog(shop, 3)
    record = SqlStore.record

    async def put_then_record(*arguments, **options):
        await put_in_old_queue(shop)
        await record(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(SqlStore, "record", put_then_record)
        first = await move(shop)
    async with shop.deployed(**RENAMED) as app:
        with pytest.raises(InvalidOperation, match="run `postroom move billing invoicing` again"):
            await Operations(app).retire("billing").apply(actor=ACTOR)
    second = await move(shop)

    assert (first.retired, second.retired) == (False, True)
    assert "still has 1 message, so it stays" in first.warnings[-1].message
    await finish(shop)


@on("sqlite-rabbitmq")
@pytest.mark.soak
async def test_a_move_that_has_deleted_a_message_fails(shop, monkeypatch):
    await leave_backlog(shop, 3)
    drop_groups = Retirement._drop_groups

    async def put_then_drop(retirement):
        await put_in_old_queue(shop)
        return await drop_groups(retirement)

    with monkeypatch.context() as patch:
        patch.setattr(Retirement, "_drop_groups", put_then_drop)
        with pytest.raises(BrokerUnavailable, match=r"1 message reached .* reconcile --repair"):
            await move(shop)

    assert (await move(shop)).retired


@on("sqlite-rabbitmq")
@pytest.mark.soak
async def test_a_repeated_move_leaves_a_later_group_of_the_old_name(shop):
    await leave_backlog(shop, 3)
    await move(shop)
    await put_in_old_queue(shop)

    assert (await move(shop)).queued == 0
    assert [queue.ready for queue in await old_queues(shop)] == [1]


@on("sqlite-rabbitmq")
@pytest.mark.soak
async def test_new_partitions_that_have_deleted_a_message_fail(shop, monkeypatch):
    await leave_backlog(shop, 0)
    delete = Layouts.delete

    async def put_then_delete(*arguments):
        async with shop.deployed() as app:
            await shop.send(app, "placed")
        return await delete(*arguments)

    monkeypatch.setattr(Layouts, "delete", put_then_delete)
    async with replace(shop, broker_url=f"{shop.broker_url}?partitions=3").deployed() as app:
        with pytest.raises(SettingsError, match=r"just before they were deleted \(1\)"):
            await app.broker.apply_topology({"billing": [f"{shop.prefix}paid"]})


@on("sqlite-rabbitmq")
@pytest.mark.soak
async def test_a_rename_waits_for_the_retries_of_a_consumer_in_broker_mode(shop):
    options = {"billing": {"mode": "broker"}}
    async with shop.deployed(options=options, billing="placed paid") as app, shop.running(app):
        shop.put(app, "paid", error=RetryAfter(timedelta(hours=1)))
        await shop.publish(app)

        async def is_delayed():
            return [queue.delayed for queue in await group_queues(app.broker, "billing")] == [None]

        await until(is_delayed)

    with pytest.raises(InvalidOperation, match="billing may wait for a retry in the broker"):
        await move(shop)


@on("sqlite-embedded", "sqlite-nats", "sqlite-kafka")
@pytest.mark.soak
async def test_a_backlog_moves_if_the_brokers_clock_is_ahead(shop, monkeypatch):
    await leave_backlog(shop, 1200)
    now = SqliteStore.now

    async def an_hour_ago(store):
        return await now(store) - timedelta(hours=1)

    monkeypatch.setattr(SqliteStore, "now", an_hour_ago)
    monkeypatch.setattr(BacklogMove, "store_new", lambda _: asyncio.sleep(0))
    await move(shop)

    async with shop.deployed() as app:
        assert len(await shop.stored(app, "invoicing")) == 1200


@pytest.fixture
def lagging(shop, monkeypatch):  # noqa: ARG001 - the shop patches the lag first
    """Call it to let SQS report empty queues, and SNS apply no subscription, for nearly `LAG`."""
    status, call, tasks, current_at = Catalog._status, Client.call, [], [0.0]

    async def stale_status(catalog, source):
        found = await status(catalog, source)
        return found and (replace(found, ready=0, out=0) if time.time() < current_at[0] else found)

    async def subscribe_late(client, parameters):
        await asyncio.sleep(0.9 * LAG)
        with suppress(BrokerUnavailable):
            await call(client, "sns:Subscribe", **parameters)

    async def slow_call(client, action, **parameters):
        if action != "sns:Subscribe" or time.time() > current_at[0]:
            return await call(client, action, **parameters)
        tasks.append(asyncio.create_task(subscribe_late(client, parameters)))
        return {}

    monkeypatch.setattr(sqs, "_COUNT_LAG", timedelta(seconds=LAG))
    monkeypatch.setattr(Catalog, "_status", stale_status)
    monkeypatch.setattr(Client, "call", slow_call)
    return lambda: current_at.__setitem__(0, time.time() + 0.9 * LAG)


@on("sqlite-sns")
@pytest.mark.soak
@pytest.mark.parametrize("code", [RENAMED, SPLIT], ids=["rename", "split"])
async def test_a_backlog_moves_although_counts_and_subscriptions_lag(shop, lagging, code):
    await leave_backlog(shop, 100)

    async with shop.traffic("placed paid"):
        lagging()
        result = await move(shop, code=code)

    await finish(shop, code)
    assert not result.retired
    if code is RENAMED:
        assert "run `postroom retire billing`" in result.warnings[-1].message
        async with shop.deployed(**code) as app:
            retired = await Operations(app).retire("billing").apply(actor=ACTOR)
        assert (retired.queued, await old_queues(shop)) == (0, [])


@on("sqlite-sns")
@pytest.mark.soak
async def test_a_merge_of_one_type_does_not_take_an_old_count_for_drained(shop, lagging):
    async with shop.deployed(billing="paid", invoicing="paid") as app:
        async with shop.running(app):
            pass
        await shop.send(app, "paid")

    lagging()
    with pytest.raises(InvalidOperation, match="must have no unfinished message"):
        await move(shop, code={"invoicing": "paid"})


@on("sqlite-kafka")
@pytest.mark.soak
async def test_a_rename_ends_with_static_membership(shop):
    shop.broker_url += "&group.instance.id=worker-1"
    await leave_backlog(shop, 10)

    assert (await move(shop)).retired
    assert await old_queues(shop) == []
    await finish(shop)
