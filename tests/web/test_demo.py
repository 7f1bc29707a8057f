"""The shop of `postroom console --demo`."""

import asyncio
import logging
import subprocess
import sys
from datetime import timedelta
from random import Random

import pytest

from postroom import Query, State
from postroom.errors import SettingsError
from postroom.operations import Operations, Selection
from postroom.settings import Retention
from postroom.web.demo import running_shop
from postroom.web.demo.shop import order
from postroom.web.demo.traffic import Traffic
from tests.support.waiting import until


async def dead_counts(shop):
    found = await Operations(shop.postroom).dead_groups(consumers=shop.consumers)
    return {group.cause.partition(":")[0]: group.count for group in found.groups}


async def rows(store, *states, key=None):
    return await store.find(Query(states=states, key=key), limit=1000)


@pytest.mark.soak
async def test_it_starts_with_failures_that_an_operator_can_resolve(tmp_path, monkeypatch, caplog):
    (tmp_path / "postroom.toml").write_text("not TOML")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("POSTROOM_STORE", "sqlite:///other.db")
    caplog.set_level(logging.INFO, "postroom")

    async with running_shop(tmp_path / "a shop?", traffic=False) as shop:
        store, billing = shop.postroom.store, shop.billing_store
        assert await dead_counts(shop) == {
            "CarrierError": 12,
            "KeyError": 3,
            "CardProcessorError": 1,
        }
        dead, held = await rows(billing, key="order-1007")
        assert (dead.state, dead.blocks, held.state) == (State.DEAD, True, State.HELD)
        assert "card processor timed out" in dead.error.splitlines()[0]
        assert "in issue_invoice" in dead.error
        assert held.message.headers["causation-id"] == dead.message.id
        assert held.message.headers["correlation-id"] == "checkout-1007"
        assert len(await rows(store, State.SCHEDULED)) == 6
        [waiting] = await rows(store, State.WAITING)
        assert waiting.due_at - waiting.created_at > timedelta(hours=4)
        assert (await shop.invoices("order-1001"), await shop.invoices("order-1007")) == (1, 0)

        operations = Operations(shop.postroom)
        await operations.replay_dead(Selection(), consumers=shop.consumers).apply(actor="test")
        await operations.retry_waiting(Selection(consumer="shipping")).apply(actor="test")

        async def resolved():
            left = await rows(store, State.READY, State.WAITING, State.DEAD)
            left += await rows(billing, key="order-1007")
            return not left and await dead_counts(shop) == {"KeyError": 3}

        await until(resolved)
        assert await shop.invoices("order-1007") == 1

    assert caplog.records == []
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a shop?", "postroom.toml"]
    with pytest.raises(SettingsError, match="empty directory"):
        async with running_shop(tmp_path / "a shop?"):
            pass


@pytest.mark.soak
async def test_orders_keep_arriving_and_a_slowdown_does_not_delay_the_stop(tmp_path):
    before = asyncio.all_tasks()

    async with running_shop(tmp_path) as shop:
        await until(lambda: shop.invoices("order-1057"))
        shop.faults.billing_delay = shop.faults.publish_delay = 3600
        await shop.place(order(9000))

    assert asyncio.all_tasks() == before


@pytest.mark.soak
async def test_pruning_deletes_finished_work_and_keeps_the_failures(tmp_path, monkeypatch):
    nothing = Retention(sent=timedelta(0), inbox=timedelta(0))
    async with running_shop(tmp_path, traffic=False) as shop:
        traffic = Traffic(shop, Random(1))  # noqa: S311
        for _ in range(100):
            await traffic.step()
        await until(lambda: shop.invoices("order-1156"))
        failures = await dead_counts(shop)
        monkeypatch.setattr("postroom.web.demo.shop._RETENTION", nothing)
        monkeypatch.setattr("postroom.web.demo.shop._KEPT_ROWS", 10)

        await shop.prune()

        assert await rows(shop.postroom.store, State.SENT, key="order-1001") == []
        assert await shop.invoices("order-1001") == 0
        assert await dead_counts(shop) == failures


@pytest.mark.soak
def test_it_needs_no_other_extra():
    others = ("postroom.lab", "typer", "rich", "sqlalchemy")
    program = f"import sys, postroom.web.demo; print([m for m in {others} if m in sys.modules])"

    found = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )

    assert found.stdout.strip() == "[]"
