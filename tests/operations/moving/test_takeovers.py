"""A handler that moves without `postroom move` is reported, and its consumers wait."""

from datetime import timedelta

import pytest

from postroom.consumer import heartbeat
from postroom.operations import Operations, Selection
from tests.operations.moving.shop import ACTOR, on, run_old
from tests.support.waiting import until

COMMAND = "postroom move billing invoicing"
MOVED = {"billing": "placed", "invoicing": "paid"}
RENAMED = {"invoicing": "placed paid"}
ADDED = {"billing": "placed paid", "invoicing": "paid"}


async def warnings(shop, app):
    """Return whether doctor, rehearse and the starting worker name the command."""
    operations = Operations(app)
    doctor = [finding.sentence() for finding in (await operations.checks()).warnings]
    rehearsal = [notice.message for notice in (await operations.rehearse()).warnings]
    async with shop.starting(app):
        worker = [pause.reason for pause in await app.store.pauses()]
    return [any(COMMAND in text for text in texts) for texts in (doctor, rehearsal, worker)]


@pytest.mark.parametrize("code", [MOVED, RENAMED], ids=["moved", "renamed"])
async def test_the_warning_names_the_command_and_ends_with_it(shop, code):
    await run_old(shop, billing="placed paid")

    async with shop.deployed(**code) as app:
        assert await warnings(shop, app) == [True, True, True]
    async with shop.deployed(**code) as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        assert await warnings(shop, app) == [False, False, False]


async def test_a_new_consumer_that_wants_the_history_gets_it_without_a_warning(shop):
    await run_old(shop, billing="placed paid")

    async with shop.deployed(**ADDED) as app:
        selection = Selection(consumer="invoicing")
        report = await Operations(app).reconcile(selection, include_in_flight=True)

        assert await warnings(shop, app) == [False, False, False]
    assert report.missing == 10
    assert "not_moved" not in [notice.code for notice in report.warnings]


async def test_a_type_that_both_have_handled_is_no_takeover(shop):
    async with shop.deployed(**ADDED) as app, shop.running(app):
        await shop.send(app, "paid", rounds=3)
        await shop.handled(6)

    async with shop.deployed(**MOVED) as app:
        assert await warnings(shop, app) == [False, False, False]


async def test_a_type_is_remembered_after_the_old_workers_records_are_deleted(shop, monkeypatch):
    await run_old(shop, billing="placed paid")
    monkeypatch.setattr(heartbeat, "_KEEP_ENDED", timedelta(0))

    for _ in range(2):
        async with shop.deployed(billing="placed") as app, shop.running(app):
            await until(lambda app=app: _has_one(app.store.workers()))

    async with shop.deployed(**MOVED) as app:
        assert await warnings(shop, app) == [True, True, True]


async def _has_one(workers):
    return len(await workers) == 1


@on("postgresql-rabbitmq")
async def test_status_advises_the_move_and_no_discard(shop):
    await run_old(shop, billing="placed paid")

    async def advice(app):
        status = await Operations(app).status()
        return [problem for problem in status.problems if "no handler takes" in problem]

    async with (
        shop.deployed(billing="placed") as old,
        shop.running(old),
        shop.deployed(**MOVED) as app,
    ):
        (problem,) = await until(lambda: advice(app))

    assert COMMAND in problem
    assert "discard" not in problem


async def test_status_advises_to_retire_a_consumer_that_the_application_lacks(shop):
    await run_old(shop, billing="placed paid")

    async with shop.deployed(shipping="shipped") as app:
        report = await Operations(app).checks()

    texts = [finding.sentence() for finding in report.findings if "no consumer" in finding.problem]
    assert texts
    assert all("`postroom retire billing`" in text and "run it" not in text for text in texts)
    assert all(text.index("roll the deploy back") < text.index("retire") for text in texts)


@pytest.mark.parametrize("code", [MOVED, RENAMED], ids=["moved", "renamed"])
async def test_a_repair_skips_what_the_former_consumer_has_handled(shop, code):
    await run_old(shop, billing="placed paid")

    async with shop.deployed(**code) as app:
        operations = Operations(app)
        selection = Selection(consumer="invoicing", type=f"{shop.prefix}paid")
        report = await operations.reconcile(selection, include_in_flight=True)
        await operations.repair(report).apply(actor=ACTOR)
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")

    (warning,) = [notice.message for notice in report.warnings if COMMAND in notice.message]
    assert "billing has handled 4 messages" in warning
    assert [(balance.handled, balance.missing) for balance in report.consumers] == [(4, 6)]
