"""A consumer whose start would repeat or lose effects waits for `move` or `resume`."""

from collections import Counter
from datetime import timedelta
from unittest.mock import patch

import pytest

from postroom import Postroom, Source, events
from postroom.app.move_gate import MoveGate
from postroom.errors import StoreUnavailable
from postroom.operations import Operations, Selection
from postroom.stores.sqlite import SqliteStore
from tests.operations.moving.shop import ACTOR, IGNORES, on, run_old
from tests.support.waiting import until

OLD = {"billing": "placed paid"}
SPLIT = {"billing": "placed", "invoicing": "paid"}
RENAMED = {"invoicing": "placed paid"}
on_logs = on("sqlite-embedded", "postgresql-kafka", "mysql-nats", "mariadb-redis")


@pytest.fixture(autouse=True)
def quick_poll(monkeypatch):
    monkeypatch.setattr("postroom.app.move_gate._POLL", timedelta(milliseconds=50))


async def waiting(app):
    """Return the reasons by consumer, once the waiting workers have checked again."""
    pauses = await app.store.pauses()
    with patch.object(MoveGate, "_check", autospec=True, side_effect=MoveGate._check) as check:
        await until(lambda: check.call_count >= 3 * len(pauses))
    return {pause.route.removeprefix("inbox:"): pause.reason for pause in pauses}


async def resume(app, name):
    await Operations(app).resume(name, actor=ACTOR)


@on("sqlite-embedded", "postgresql-kafka", "postgresql-rabbitmq", "mysql-nats", "mariadb-redis")
@pytest.mark.soak_except("embedded")
@pytest.mark.parametrize("code", [SPLIT, RENAMED], ids=["split", "rename"])
async def test_the_workers_wait_and_start_by_themselves_after_the_move(shop, code):
    await run_old(shop, **OLD)
    effects = len(shop.effects)

    async with shop.deployed(**code) as app, shop.deployed(**code) as second:
        async with shop.starting(app), shop.starting(second):
            await shop.send(app, "placed paid")
            reasons = await waiting(app)
            problems = (await Operations(app).status()).problems
            assert len(shop.effects) == effects
            assert app.health.report().ready

            async with shop.deployed(**code) as command:
                await shop.move(command, "billing", "invoicing").apply(actor=ACTOR)
            await shop.handled(effects + 8)
        await shop.finish(app, "placed paid")

    assert reasons.keys() == code.keys()
    for name, reason in reasons.items():
        assert "`postroom move billing invoicing`" in reason
        assert f"`postroom resume {name}`" in reason
        assert any(reason in problem for problem in problems)


async def test_the_log_has_the_whole_advice_for_long_names(shop):
    shop.suffix = "-" + "x" * 60
    await run_old(shop, **OLD)

    async with shop.deployed(**RENAMED) as app, shop.starting(app):
        (reason,) = [e.reason for e in shop.events if isinstance(e, events.OperatorPaused)]

    assert f"`postroom resume {shop.name('invoicing')}`" in reason


async def test_nothing_is_ignored_by_both_on_a_shared_topic(shop):
    shop.share_topic()
    options = {"billing": IGNORES, "shipping": IGNORES}
    async with shop.deployed(options=options, billing="placed paid", shipping="sent") as app:
        async with shop.running(app):
            await shop.send(app, "placed paid sent")
            await shop.handled(3)
        async with app.running_consumer(app.consumers[1]):
            await shop.send(app, "paid paid sent")
            await shop.handled(4)

    async with shop.deployed(options=options, billing="placed", shipping="sent paid") as app:
        async with shop.starting(app):
            assert (await waiting(app)).keys() == {"billing", "shipping"}
        await shop.move(app, "billing", "shipping").apply(actor=ACTOR)
        await shop.finish(app, "placed paid sent")


async def test_new_calls_of_a_task_do_not_overtake_those_of_its_former_consumer(shop):
    calls = []

    def application(consumer=None):
        app = Postroom.from_url(shop.store_url)
        options = {"consumer": app.consumer(consumer, broker=None)} if consumer else {}

        @app.task(name="bill", key="customer", **options)
        def bill(customer: int, number: int):
            calls.append((customer, number))

        @app.task(name="other")
        def other():
            pass

        return app, bill

    app, bill = application()
    async with app:
        await app.store.migrate()
        async with shop.running(app):
            pass
        with app.begin() as session:
            bill.defer(session, 7, 1)
    app, bill = application(consumer="billing")
    async with app:
        with app.begin() as session:
            bill.defer(session, 7, 2)
        async with shop.starting(app):
            assert (await waiting(app)).keys() == {"tasks", "billing"}
            await Operations(app).move("tasks", "billing").apply(actor=ACTOR)
            await until(lambda: len(calls) == 2)

    assert calls == [(7, 1), (7, 2)]


@pytest.mark.parametrize("is_running", [True, False])
async def test_a_resume_handles_the_history_anew_and_ends_the_warnings(shop, is_running):
    async with shop.deployed(**OLD) as app, shop.running(app):
        await shop.send(app, "paid", rounds=3)
        await shop.handled(3)

    async with shop.deployed(**RENAMED) as app:
        async with shop.starting(app):
            assert await waiting(app)
            if is_running:
                await resume(app, "invoicing")
                await shop.handled(6)
        await resume(app, "invoicing")
        report = await Operations(app).reconcile(Selection(consumer="invoicing"))
        async with shop.running(app):
            await shop.handled(6)
        doctor = [finding.sentence() for finding in (await Operations(app).checks()).warnings]
        retired = await Operations(app).retire("billing").apply(actor=ACTOR)

    assert Counter(effect[3] for effect in shop.effects) == {"billing": 3, "invoicing": 3}
    assert "not_moved" not in [notice.code for notice in report.warnings]
    assert not [text for text in doctor if "postroom move billing" in text]
    assert retired.retired


async def test_a_resume_before_a_rollback_does_not_cover_the_next_deployment(shop):
    await run_old(shop, **OLD)
    async with shop.deployed(**SPLIT) as app:
        async with shop.starting(app):
            assert await waiting(app)
        for name in SPLIT:
            await resume(app, name)
    async with shop.deployed(**OLD) as app, shop.running(app):
        pass

    async with shop.deployed(**SPLIT) as app, shop.starting(app):
        assert (await waiting(app)).keys() == SPLIT.keys()


async def test_the_end_of_an_operators_own_pause_does_not_end_the_wait(shop):
    await run_old(shop, **OLD)
    effects = len(shop.effects)

    async with shop.deployed(**RENAMED) as app:
        await Operations(app).pause("invoicing", actor=ACTOR, reason="deploying")
        async with shop.starting(app):
            await resume(app, "invoicing")
            await until(app.store.pauses)
            reasons = await waiting(app)

    assert "postroom move billing invoicing" in reasons["invoicing"]
    assert len(shop.effects) == effects


async def test_an_outage_at_the_start_does_not_skip_the_check(shop, monkeypatch):
    await run_old(shop, **OLD)
    effects = len(shop.effects)

    async def fail(*_, **__):
        raise StoreUnavailable("the database is down")

    async with shop.deployed(**RENAMED) as app:
        monkeypatch.setattr(SqliteStore, "consumers", fail)
        async with shop.starting(app):
            assert not app.health.report().ready
            monkeypatch.delattr(SqliteStore, "consumers")
            await until(app.store.pauses)
            assert await waiting(app)
            assert app.health.report().ready

    assert len(shop.effects) == effects
    assert isinstance(shop.events[-1], events.ConsumerStopped)


@on_logs
@pytest.mark.soak_except("embedded")
async def test_a_rollback_after_a_retirement_waits(shop):
    async with shop.deployed(**OLD) as app, shop.running(app):
        await shop.send(app, "paid", rounds=3)
        await shop.handled(3)
    async with shop.deployed() as app:
        await Operations(app).retire("billing").apply(actor=ACTOR)

    async with shop.deployed(**OLD) as app:
        async with shop.starting(app):
            reasons = await waiting(app)
            assert len(shop.effects) == 3
            await resume(app, "billing")
            await shop.handled(6)
        async with shop.running(app):
            assert await waiting(app) == {}

    assert "it was retired, and would handle all that its broker has" in reasons["billing"]


@on("sqlite-rabbitmq", "sqlite-nats")
@pytest.mark.soak
async def test_a_retired_consumer_that_gets_no_history_starts_at_once(shop):
    is_log = shop.broker_url.startswith("nats")
    options = {"billing": {"source": Source(start="latest")}} if is_log else None
    async with shop.deployed(**OLD) as app, shop.running(app):
        await shop.send(app, "paid", rounds=3)
        await shop.handled(3)
    async with shop.deployed() as app:
        await Operations(app).retire("billing").apply(actor=ACTOR)

    async with shop.deployed(options=options, **OLD) as app:
        await shop.finish(app, "placed paid")
