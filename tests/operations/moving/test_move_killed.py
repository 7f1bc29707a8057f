"""A move that is killed in each of its steps, and run again, loses and repeats nothing."""

import asyncio
import inspect
import os
import re
import signal
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from postroom.errors import BrokerUnavailable
from postroom.operations.changes.move import Move
from postroom.operations.changes.move_backlog import BacklogMove
from postroom.operations.changes.move_records import RecordMove
from postroom.operations.changes.retire import Retirement
from postroom.store import inbox_route
from postroom.stores.sql.moving import SqlConsumerTables
from postroom.stores.sql.store import SqlStore
from tests.operations.moving.shop import (
    ACTOR,
    Shop,
    database_url,
    on,
    run_old,
)
from tests.support.link import Link
from tests.support.processes import processes

pytestmark = pytest.mark.soak

STEPS = {
    "_pause": Move,
    "bind_new": BacklogMove,
    "store_dead_letters": BacklogMove,
    "store_old": BacklogMove,
    "move_rows": RecordMove,
    "store_new": BacklogMove,
    "copy_ids": RecordMove,
    "copy_versions": RecordMove,
    "move_schedules": RecordMove,
    "copy_gaps": RecordMove,
    "move_losses": RecordMove,
    "unbind_old": BacklogMove,
    "empty_old": BacklogMove,
    "_audit": Move,
    "_record": Move,
    "_retire_if_empty": Move,
    "_drop_groups": Retirement,
    "_delete_records": Retirement,
    "_resume": Move,
}
ONLY_IN_RENAME = ("_retire_if_empty", "_drop_groups", "_delete_records")
WRITES = {
    SqlStore: ("pause", "resume", "record"),
    SqlConsumerTables: ("store_messages", "take_over_rows", "add_inbox_rows", "delete_consumer"),
}
CODE = {
    "move": {"billing": "placed", "invoicing": "paid"},
    "rename": {"invoicing": "placed paid"},
    "extract": {"invoicing": "paid"},
}


def _kill_after(function, is_armed=lambda: True, arm=lambda: None):
    async def killing(*arguments, **options):
        arm()
        result = await function(*arguments, **options)
        if is_armed():
            os.kill(os.getpid(), signal.SIGKILL)
        return result

    return killing


def move_until_killed(urls, new_url, change, step):
    """Die after the step's first write, or else at its end."""
    armed = []
    owner = STEPS[step]
    setattr(owner, step, _kill_after(getattr(owner, step), arm=lambda: armed.append(step)))
    for store, names in WRITES.items():
        for name in names:
            setattr(store, name, _kill_after(getattr(store, name), lambda: bool(armed)))
    asyncio.run(move(Shop(*urls), new_url, change))


async def move(shop, new_url, change):
    async with shop.deployed() as old, shop.deployed(new_url, **CODE[change]) as app:
        await shop.move(app, "billing", "invoicing", old_store=old.store).apply(actor=ACTOR)


@on("sqlite-embedded", "postgresql-rabbitmq", "postgresql-kafka")
@pytest.mark.parametrize("change", CODE)
async def test_a_move_survives_a_kill_in_every_step(shop, change, request, tmp_path):
    await run_old(shop, billing="placed paid")
    name, servers = request.node.callspec.params["shop"]
    kind = name.partition("-")[0]
    steps = [step for step in STEPS if change == "rename" or step not in ONLY_IN_RENAME]
    shop.interval = 0.3

    async with AsyncExitStack() as stack:
        new_url = None
        if change == "extract":
            new_url = stack.enter_context(database_url(kind, servers.get(kind), tmp_path))
        app = await stack.enter_async_context(shop.deployed(new_url, **CODE[change]))
        async with shop.traffic("placed paid"):
            for step in steps:
                urls = shop.store_url, shop.broker_url, shop.prefix
                process = processes.Process(
                    target=move_until_killed, args=(urls, new_url, change, step)
                )
                process.start()
                await asyncio.to_thread(process.join, 120)
                paused = [pause.route for pause in await app.store.pauses()]

                assert process.exitcode == -signal.SIGKILL, step
                assert inbox_route("invoicing") in paused or step == "_resume", step
            await move(shop, new_url, change)

        assert await app.store.pauses() == []
        producer = app
        if change == "extract":
            producer = await stack.enter_async_context(shop.deployed(billing="placed"))
            await stack.enter_async_context(shop.running(producer))
        await shop.finish(app, "placed paid", producer=producer)


def die_with_deliveries(urls):
    async def die(*_):
        os.kill(os.getpid(), signal.SIGKILL)

    SqlConsumerTables.store_messages = die
    asyncio.run(move(Shop(*urls), None, "rename"))


@on("sqlite-nats", "sqlite-redis")
async def test_later_messages_do_not_overtake_those_that_a_killed_move_holds(shop):
    shop.broker_url = shop.broker_url.replace("=2s", "=8s")
    async with shop.deployed(billing="placed paid") as app:
        async with shop.running(app):
            pass
        await shop.send(app, "paid", rounds=9)
        urls = shop.store_url, shop.broker_url, shop.prefix
        process = processes.Process(target=die_with_deliveries, args=(urls,))
        process.start()
        await asyncio.to_thread(process.join, 120)
        await shop.send(app, "paid", rounds=9)

    await move(shop, None, "rename")

    assert process.exitcode == -signal.SIGKILL
    async with shop.deployed(**CODE["rename"]) as app:
        await shop.finish(app, "placed paid")


@on("sqlite-nats")
async def test_later_messages_do_not_overtake_those_sent_to_a_lost_connection(shop, monkeypatch):
    async with shop.deployed(billing="placed paid") as app, shop.running(app):
        pass

    async def lose_network(*_):
        link.lose()
        raise BrokerUnavailable("the network is lost")

    with Link(shop.broker_url) as link:
        async with shop.traffic("paid"):
            with monkeypatch.context() as patch, pytest.raises(BrokerUnavailable):  # noqa: PT012
                patch.setattr(SqlConsumerTables, "store_messages", lose_network)
                await move(replace(shop, broker_url=link.url), None, "rename")
            shop.interval = 0.3
            await move(shop, None, "rename")

    async with shop.deployed(**CODE["rename"]) as app:
        await shop.finish(app, "placed paid")


def test_every_step_is_killed():
    source = inspect.getsource(Move.run)

    assert set(re.findall(r"await \w+\.(\w+)\(", source)) - {"count"} <= set(STEPS)
