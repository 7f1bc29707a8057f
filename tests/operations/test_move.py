"""A move takes a handler's ids and messages along: each effect happens once, and in order."""

import json
from datetime import UTC, datetime, timedelta

import pytest

from postroom.errors import UnknownType
from postroom.message import State
from postroom.operations import Operations
from tests.operations.changing import ACTOR, database_url, shop  # noqa: F401 - a fixture
from tests.system.matrix.site import pairs

EVERY_DRIVER = pairs(
    "sqlite-embedded",
    "postgresql-rabbitmq",
    "postgresql-kafka",
    "mysql-nats",
    "mariadb-redis",
    "sqlite-servicebus",
    "sqlite-sns",
)
on_every_driver = pytest.mark.parametrize("shop", EVERY_DRIVER, indirect=True)
IGNORES = {"errors": {UnknownType: "ignore"}}


async def run_old(shop, *, options=None, **consumers):
    """Leave handled, waiting, held, dead and queued messages of billing."""
    async with shop.deployed(options=options, **consumers) as app:
        async with shop.running(app):
            await shop.send(app, "placed paid", rounds=4)
            await shop.handled(sum(4 * len(types.split()) for types in consumers.values()))
            await shop.leave_unfinished(app, "billing", "paid")
        await shop.send(app, "placed paid", rounds=3)


@on_every_driver
async def test_a_handler_moves_under_traffic(shop):
    await run_old(shop, billing="placed paid")

    async with shop.deployed(billing="placed", invoicing="paid") as app:
        async with shop.traffic("placed paid"):
            result = await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")
        status = await Operations(app).status()

    assert result.types == (f"{shop.prefix}paid",)
    assert result.stored == {"dead": 1, "held": 1, "waiting": 1}
    assert (result.ids, result.retired, result.warnings) == (8, False, ())
    assert [problem for problem in status.problems if "handler" in problem] == []
    assert {len(keys) for keys in shop.idempotency_keys.values()} == {1}


@on_every_driver
async def test_a_renamed_consumer_continues_and_its_old_name_is_gone(shop):
    await run_old(shop, billing="placed paid")

    async with shop.deployed(invoicing="placed paid") as app:
        async with shop.traffic("placed paid"):
            result = await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")
        app.know([shop.name("billing")])
        status = await Operations(app).status()

    assert result.retired
    assert [consumer.name for consumer in status.consumers] == [shop.name("invoicing")]
    groups = {queue.group for broker in status.brokers for queue in broker.queues or ()}
    assert shop.name("billing") not in groups
