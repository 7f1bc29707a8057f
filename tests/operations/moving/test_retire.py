"""Retiring a consumer deletes all that it has left, and nothing that others own."""

from datetime import timedelta

import pytest

from postroom import Source
from postroom.app.wiring import resources_of
from postroom.broker import Gap
from postroom.errors import ConsumerNotFound, InvalidOperation, Undecodable
from postroom.operations import Operations
from postroom.operations.changes.drain import group_queues
from postroom.store import inbox_route
from postroom.store.gap_log import RECORDED, write_gap
from tests.operations.moving.shop import (
    ACTOR,
    on,
    on_every_driver,
    run_old,
)
from tests.support.waiting import until


@on_every_driver
@pytest.mark.soak_except("embedded")
async def test_a_retired_consumer_leaves_no_problem(shop):
    await run_old(shop, billing="placed paid", shipping="placed")
    name = shop.name("billing")
    gap = Gap(group=name, topic=f"{shop.prefix}paid", log="0", start=0, end=5)

    async with shop.deployed(shipping="placed") as app:
        operations = Operations(app)
        await app.store.pause(inbox_route(name), actor=ACTOR, reason="")
        await write_gap(app.store, RECORDED, gap, actor=name)
        preview = await operations.retire(name).preview()
        result = await operations.retire(name).apply(actor=ACTOR)
        again = await operations.retire(name).apply(actor=ACTOR)
        async with shop.running(app):
            await shop.handled(15)
            resources_of(app).know([name])
            status = await operations.status(max_age=timedelta(hours=1))
        queues = await group_queues(app.broker, name)

    assert preview == result
    assert result.stored == {"dead": 1, "held": 1, "waiting": 1}
    assert (result.queued, result.ids) == (6, 8)
    assert (again.stored, again.queued, again.ids) == ({}, 0, 0)
    assert [problem for problem in status.problems if name in problem] == []
    assert [consumer.name for consumer in status.consumers] == [shop.name("shipping")]
    assert (queues, list(status.gaps)) == ([], [])


@on("sqlite-embedded", "postgresql-rabbitmq", "postgresql-kafka", "sqlite-nats", "sqlite-redis")
@pytest.mark.soak
async def test_its_dead_letters_in_the_broker_are_deleted(shop):
    async def dead(app):
        return sum(queue.dead for queue in await group_queues(app.broker, "billing"))

    options = {"billing": {"mode": "broker"}}
    async with shop.deployed(options=options, billing="paid") as app, shop.running(app):
        shop.put(app, "paid", error=Undecodable("declined"))
        await shop.publish(app)
        await until(lambda: dead(app))

    async with shop.deployed() as app:
        result = await Operations(app).retire("billing").apply(actor=ACTOR)

        assert (result.queued, await dead(app)) == (1, 0)


async def test_a_running_consumer_is_not_retired(shop):
    async with shop.deployed(billing="paid") as app, shop.running(app):
        with pytest.raises(InvalidOperation, match=r"billing is running: process \d+ on "):
            await Operations(app).retire("billing").apply(actor=ACTOR)


async def test_a_group_that_the_database_does_not_know_needs_force(shop, tmp_path):
    async with (
        shop.deployed(f"sqlite:///{tmp_path}/other.db", billing="paid") as other,
        shop.running(other),
        shop.deployed() as app,
    ):
        with pytest.raises(InvalidOperation, match="group billing has 1 subscriber"):
            await Operations(app).retire("billing", force=True).apply(actor=ACTOR)

    async with shop.deployed() as app:
        with pytest.raises(ConsumerNotFound, match="may be another service's"):
            await Operations(app).retire("billing").apply(actor=ACTOR)
        assert await group_queues(app.broker, "billing")

        await Operations(app).retire("billing", force=True).apply(actor=ACTOR)
        assert not await group_queues(app.broker, "billing")


@on("postgresql-rabbitmq", "postgresql-kafka")
@pytest.mark.soak
@pytest.mark.parametrize("retired", ["billing", "invoicing"])
async def test_a_queue_that_a_source_names_stays(shop, retired):
    await run_old(shop, billing="placed paid")
    is_kafka = shop.broker_url.startswith("kafka")
    prefix = shop.broker_url.partition("group_prefix=")[2].partition("&")[0]
    source = Source(group=f"{prefix}billing") if is_kafka else Source(queue="postroom.billing")

    async with shop.deployed(options={"invoicing": {"source": source}}, invoicing="paid") as app:
        result = await Operations(app).retire(retired, force=True).apply(actor=ACTOR)
    async with shop.deployed() as app:
        resources_of(app).know(["billing"])
        queues = await group_queues(app.broker, "billing")

    assert "not_deleted" in [notice.code for notice in result.warnings]
    assert sum(queue.ready for queue in queues) == 6


async def test_a_consumer_whose_handler_has_moved_needs_force(shop):
    await run_old(shop, billing="placed paid")

    async with shop.deployed(invoicing="placed paid") as app:
        with pytest.raises(InvalidOperation, match="run `postroom move billing invoicing` instead"):
            await Operations(app).retire("billing").apply(actor=ACTOR)
        result = await Operations(app).retire("billing", force=True).apply(actor=ACTOR)

    assert (result.queued, result.ids) == (6, 8)
