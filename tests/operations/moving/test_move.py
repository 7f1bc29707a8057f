"""A move takes a handler's ids and messages along: each effect happens once, and in order."""

from datetime import UTC, datetime, timedelta

import pytest
from sqlalchemy import text

from postroom import IgnoreStale, Route, Source, ids
from postroom.app.wiring import resources_of
from postroom.broker import Gap
from postroom.connections import run
from postroom.errors import ConsumerNotFound, InvalidOperation, Undecodable
from postroom.message import State
from postroom.operations import Operations
from postroom.store import inbox_route, periodic_route
from postroom.store.consumers import ConsumerRecord
from postroom.store.gap_log import RECORDED, write_gap
from tests.operations.moving.shop import (
    ACTOR,
    IGNORES,
    database_url,
    on,
    on_every_driver,
    run_old,
)
from tests.support.waiting import until


@on_every_driver
@pytest.mark.soak_except("rabbitmq")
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
@pytest.mark.soak_except("rabbitmq")
async def test_a_renamed_consumer_continues_and_its_old_name_is_gone(shop):
    await run_old(shop, billing="placed paid")

    async with shop.deployed(invoicing="placed paid") as app:
        async with shop.traffic("placed paid"):
            result = await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")
        if app.broker.features.count_lag:
            result = await Operations(app).retire("billing").apply(actor=ACTOR)
        resources_of(app).know([shop.name("billing")])
        status = await Operations(app).status()

    assert result.retired
    assert [consumer.name for consumer in status.consumers] == [shop.name("invoicing")]
    groups = {queue.group for broker in status.brokers for queue in broker.queues or ()}
    assert shop.name("billing") not in groups


@on("sqlite-embedded", "postgresql-rabbitmq", "mysql-kafka", "mariadb-nats")
@pytest.mark.soak
async def test_a_handler_moves_to_another_database(shop, request, tmp_path):
    options = {name: {"versions": IgnoreStale()} for name in ("billing", "invoicing")}
    await run_old(shop, options=options, billing="placed paid")
    name, servers = request.node.callspec.params["shop"]
    kind = name.partition("-")[0]

    with database_url(kind, servers.get(kind), tmp_path) as url:
        async with (
            shop.deployed(billing="placed") as old,
            shop.deployed(url, options, invoicing="paid") as new,
        ):
            with old.begin() as session:
                for number, gapless in ((7, None), (1, 1)):
                    version = old.store.advance(
                        "billing", f"ключ-{number}", number, gapless_from=gapless
                    )
                    run(session, version)
            async with shop.traffic("placed paid"):
                move = shop.move(new, "billing", "invoicing", old_store=old.store)
                result = await move.apply(actor=ACTOR)
            async with shop.running(old):
                await shop.finish(new, "placed paid", producer=old)
            versions = await new.store.consumer_tables().version_rows(
                "invoicing", after=None, limit=10
            )
            left = await shop.stored(old, "billing")
            logs = [
                [record.action for record in await app.store.audit(limit=20)] for app in (old, new)
            ]

    assert (result.versions, result.retired, left) == (2, False, [])
    assert sorted(row[1:4] for row in versions) == [("ключ-1", 1, True), ("ключ-7", 7, False)]
    assert all("move" in log for log in logs)


@on("sqlite-embedded", "sqlite-kafka", "sqlite-nats", "sqlite-redis")
@pytest.mark.soak_except("embedded")
@pytest.mark.parametrize("inbox", [True, False])
async def test_history_whose_ids_are_gone_is_not_handled_again(shop, inbox):
    options = {name: {"inbox": inbox} for name in ("billing", "invoicing")}
    async with shop.deployed(options=options, billing="placed paid") as app:
        async with shop.running(app):
            await shop.send(app, "placed paid", rounds=4)
            await shop.handled(8)
        await app.store.consumer_tables().delete_ids("billing", limit=100)
        await shop.send(app, "paid", rounds=2)

    async with shop.deployed(options=options, billing="placed", invoicing="paid") as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")


@pytest.mark.parametrize("keeps_sent_rows", [True, False])
async def test_the_new_consumer_keeps_its_own_backlog_of_a_type_that_both_handle(
    shop, keeps_sent_rows
):
    both = {"billing": "placed paid", "shipping": "placed"}
    async with shop.deployed(**both) as app, shop.running(app):
        await shop.send(app, "placed paid")
        await shop.handled(3)
    async with shop.deployed(billing="placed paid") as app:
        async with shop.running(app):
            await shop.send(app, "placed paid", rounds=3)
            await shop.handled(9)
        if not keeps_sent_rows:
            await Operations(app).prune(sent_older_than=timedelta(0)).apply(actor=ACTOR)

    async with shop.deployed(billing="placed", shipping="placed paid") as app:
        await shop.move(app, "billing", "shipping").apply(actor=ACTOR)
        await shop.finish(app, "placed paid", copies={"placed": 2})


@on("sqlite-embedded", "postgresql-kafka")
@pytest.mark.soak_cases("kafka")
async def test_messages_that_the_new_consumer_has_ignored_still_take_effect(shop):
    shop.share_topic()
    options = {"billing": IGNORES, "shipping": IGNORES}
    await run_old(shop, options=options, billing="paid", shipping="placed")

    async with shop.deployed(options=options, shipping="placed paid") as app:
        await shop.move(app, "billing", "shipping").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")


async def test_messages_that_the_old_consumer_has_ignored_since_still_take_effect(shop):
    shop.share_topic()
    options = {"billing": IGNORES, "invoicing": IGNORES}
    await run_old(shop, billing="placed paid")
    async with shop.deployed(options=options, billing="placed") as app:
        stopped_at = max(worker.seen_at for worker in await app.store.workers())
        await until(lambda: datetime.now(UTC) > stopped_at + timedelta(seconds=1))
        await shop.repair(app, "billing")
        shop.sent = [sent for sent in shop.sent if sent[1] not in ("dead", "waiting")]
        async with shop.running(app):
            await shop.send(app, "paid placed", rounds=3)
            await shop.handled(14)
        with app.begin() as session:  # the ledger leaves out what was stored, and then ignored
            session.execute(text("delete from postroom_outbox where route like 'inbox:%'"))

    async with shop.deployed(options=options, billing="placed", invoicing="paid") as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        async with shop.running(app):
            await until(lambda: set(shop.sent) <= {effect[:3] for effect in shop.effects})

    assert len(shop.effects) == len(set(shop.effects))


@on("postgresql-rabbitmq")
async def test_a_move_after_the_mistake_frees_the_old_consumers_keys(shop):
    async with shop.deployed(billing="placed paid") as app, shop.running(app):
        pass
    async with shop.deployed(billing="placed", invoicing="paid") as app:
        await shop.resume_instead_of_moving(app)
        async with shop.running(app):
            shop.put(app, "paid", "order-0")
            shop.put(app, "placed", "order-0")
            await shop.publish(app)
            await shop.handled(1)
            await until(lambda: _count(shop.stored(app, "billing"), 2))

        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")


async def test_a_move_can_be_undone_before_any_worker_has_started(shop):
    await run_old(shop, billing="placed paid")
    async with shop.deployed(invoicing="placed paid") as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)

    async with shop.deployed(billing="placed paid") as app:
        await shop.send(app, "placed paid")
        await shop.move(app, "invoicing", "billing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")

    assert {len(keys) for keys in shop.idempotency_keys.values()} == {1}


@on("sqlite-embedded", "postgresql-embedded", "mysql-embedded")
@pytest.mark.soak_except("postgresql")
async def test_messages_of_a_local_route_keep_their_place_before_the_new_producers(shop):
    def route_to(consumer):
        shop.routes = [Route(name="local", types=(f"{shop.prefix}paid",), consumers=(consumer,))]

    options = {name: {"broker": None} for name in ("billing", "invoicing")}
    route_to("billing")
    async with shop.deployed(options=options, billing="paid") as old:
        async with shop.running(old):
            await shop.leave_unfinished(old, "billing", "paid")
        shop.put(old, "paid", "order-0")
        shop.put(old, "paid", "later", deliver_at=datetime.now(UTC) + timedelta(days=1))
        later = shop.sent.pop()
        route_to("invoicing")
        async with shop.deployed(options=options, invoicing="paid") as app:
            await shop.resume_instead_of_moving(app)
            async with shop.running(app):  # so that its lanes have marks above the old rows
                shop.put(app, "paid", "other")
                await shop.handled(1)
            shop.put(app, "paid", "order-0")

            first = await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
            shop.put(old, "paid", "straggler")
            second = await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
            await shop.finish(app, "paid")
            (row,) = await shop.stored(app, "invoicing")

    assert first.stored == {"dead": 1, "held": 1, "ready": 1, "scheduled": 1, "waiting": 1}
    assert (second.stored, second.ids) == ({"ready": 1}, 0)
    assert (row.state, row.message.key) == (State.SCHEDULED, later[1])


async def test_a_task_moves_with_its_calls_its_schedule_and_its_pause(shop):
    calls = []

    def application(name):
        app = shop.application()
        consumer = app.consumer(name, broker=None)

        @app.task(consumer=consumer)
        def ship(number: int) -> None:
            calls.append(number)

        @app.periodic("0 3 * * *", consumer=consumer)
        def close_day() -> None:
            calls.append("tick")

        return app, ship

    app, ship = application("billing")
    async with app:
        await app.store.migrate()
        async with shop.running(app):
            (before,) = await until(app.store.schedules)
        await Operations(app).pause(task="close_day", actor=ACTOR, reason="audit")
        with app.begin() as session:
            ship.defer(session, 42)

    app, _ = application("invoicing")
    async with app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        (after,) = await app.store.schedules()
        pauses = {pause.route: pause.reason for pause in await app.store.pauses()}
        async with shop.running(app):
            await until(lambda: calls)

    assert calls == [42]
    assert (after.consumer, after.covered_until) == ("invoicing", before.covered_until)
    assert pauses == {periodic_route("invoicing", "close_day"): "audit"}


@on("sqlite-embedded", "postgresql-rabbitmq", "sqlite-redis", "sqlite-nats")
@pytest.mark.soak_except("embedded")
async def test_dead_letters_in_the_broker_go_along(shop):
    options = {"billing": {"mode": "broker"}}
    async with shop.deployed(options=options, billing="paid") as app, shop.running(app):
        shop.put(app, "paid", "dead", error=Undecodable("declined"))
        await shop.send(app, "paid")
        await shop.handled(1)
        await until(lambda: app.broker.dead_letters("billing"))

    async with shop.deployed(invoicing="paid") as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        (row,) = await shop.stored(app, "invoicing")
        await shop.finish(app, "paid")

    assert (row.state, "declined" in row.error) == (State.DEAD, True)


async def test_a_type_that_both_have_handled_moves_only_when_both_are_drained(shop):
    async with shop.deployed(billing="placed", shipping="placed") as old:
        async with shop.running(old):
            await shop.send(old, "placed", rounds=3)
            await shop.handled(6)
        await shop.send(old, "placed")

    async with shop.deployed(shipping="placed") as app:
        with pytest.raises(InvalidOperation, match=r"because both have handled .*; they have 2"):
            await shop.move(app, "billing", "shipping").apply(actor=ACTOR)
        assert await app.store.pauses() == []

        async with shop.deployed(billing="placed", shipping="placed") as old, shop.running(old):
            await shop.handled(8)
        result = await shop.move(app, "billing", "shipping").apply(actor=ACTOR)

    assert result.retired


async def test_a_pause_and_a_gap_of_the_old_consumer_go_along(shop):
    await run_old(shop, billing="placed paid")
    gap = Gap(group="billing", topic=f"{shop.prefix}paid", log="0", start=0, end=5)

    async with shop.deployed(invoicing="placed paid") as app:
        await app.store.pause(inbox_route("billing"), actor="cli:bob", reason="ledger is down")
        await write_gap(app.store, RECORDED, gap, actor="billing")
        result = await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        (pause,) = await app.store.pauses()
        status = await Operations(app).status()

    assert (pause.route, pause.actor) == (inbox_route("invoicing"), "cli:bob")
    assert [notice.code for notice in result.warnings] == ["paused"]
    assert [(gap.group, gap.count) for gap in status.gaps] == [("invoicing", 5)]


async def test_a_preview_counts_and_changes_nothing(shop):
    await run_old(shop, billing="placed paid")

    async with shop.deployed(billing="placed", invoicing="paid") as app:
        before = await shop.stored(app, "billing"), await app.broker.queues()
        preview = await shop.move(app, "billing", "invoicing").preview()

        assert (await shop.stored(app, "billing"), await app.broker.queues()) == before
        assert (await app.store.pauses(), await app.store.audit(limit=1)) == ([], [])
    assert (preview.queued, preview.ids, sum(preview.stored.values())) == (6, 8, 3)


async def test_a_move_is_refused_while_a_worker_runs(shop):
    async with (
        shop.deployed(billing="placed paid") as old,
        shop.running(old),
        shop.deployed(billing="placed", invoicing="paid") as app,
    ):
        with pytest.raises(InvalidOperation, match=r"billing is running: process .*SIGTERM"):
            await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)


@on("postgresql-rabbitmq")
@pytest.mark.soak
async def test_the_backlog_of_a_source_moves_without_its_declaration(shop):
    await shop.create_foreign_group("legacy", "paid")
    options = {"billing": {"source": Source(queue="postroom.legacy")}}
    async with shop.deployed(options=options, billing="paid") as app:
        async with shop.running(app):
            await shop.send(app, "paid")
            await shop.handled(1)
        await shop.send(app, "paid", rounds=3)

    async with shop.deployed(invoicing="paid") as app:
        result = await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
    async with shop.deployed(invoicing="paid") as app:
        await shop.finish(app, "paid")
        resources_of(app).know(["legacy"])

        assert "legacy" in {queue.group for queue in await app.broker.queues()}
    assert "still_subscribed" in [notice.code for notice in result.warnings]


@on("sqlite-rabbitmq")
async def test_keyless_messages_of_a_source_keep_their_order(shop):
    await shop.create_foreign_group("legacy", "paid")
    options = {"billing": {"source": Source(queue="postroom.legacy")}}
    async with shop.deployed(options=options, billing="paid") as app:
        async with shop.running(app):
            await shop.send(app, "paid")
            await shop.handled(1)
        with app.begin() as session:
            for number in range(100, 120):
                app.put(session, {"number": number}, type=f"{shop.prefix}paid")
        await shop.publish(app)

    async with shop.deployed(invoicing="paid") as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        rows = await shop.stored(app, "invoicing")

    assert len(rows) == 20
    assert len({row.lane for row in rows}) == 1


@pytest.mark.parametrize(
    ("code", "options", "arguments", "error"),
    [
        ({"billing": "placed paid", "invoicing": "paid"}, {}, {}, "no handler has moved"),
        ({"billing": "placed paid"}, {}, {}, "application has no consumer 'invoicing'"),
        ({"invoicing": "paid"}, {}, {"types": ["other"]}, "has no handler for 'other'"),
        ({"invoicing": "paid"}, {"mode": "broker"}, {}, "give it on_failover='pause'"),
        ({"invoicing": "paid"}, {"ids": ids.every_delivery}, {}, "cannot recognize a second"),
        ({"invoicing": "paid"}, {"ids": ids.optional()}, {}, "cannot recognize a second"),
    ],
)
async def test_a_move_that_is_not_safe_is_refused(shop, code, options, arguments, error):
    async with shop.deployed(billing="placed paid") as app, shop.running(app):
        pass

    async with shop.deployed(options={"invoicing": options}, **code) as app:
        with pytest.raises((InvalidOperation, ConsumerNotFound), match=error):
            await shop.move(app, "billing", "invoicing", **arguments).apply(actor=ACTOR)

        assert await app.store.pauses() == []


async def test_a_shared_topic_is_refused_until_both_ignore_the_other_types(shop):
    shop.share_topic()
    await run_old(shop, billing="placed paid")

    for options in ({}, {"billing": IGNORES}, {"invoicing": IGNORES}):
        async with shop.deployed(options=options, billing="placed", invoicing="paid") as app:
            with pytest.raises(
                InvalidOperation, match="would receive types that it has no handler"
            ):
                await shop.move(app, "billing", "invoicing").preview()
    options = {"billing": IGNORES, "invoicing": IGNORES}
    async with shop.deployed(options=options, billing="placed", invoicing="paid") as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")


async def test_without_a_record_of_the_old_workers_the_types_must_be_named(shop):
    await run_old(shop, billing="placed paid")

    async with shop.deployed(invoicing="placed paid") as app:
        workers = [worker.name for worker in await app.store.workers()]
        await app.store.consumer_tables().delete_consumer("billing", workers)
        converted = ConsumerRecord(name="billing", owns_group=True)  # known by its inbox rows
        await app.store.change_consumer("billing", lambda *_: converted)
        with pytest.raises(ConsumerNotFound, match="no record of a handler of 'billing'"):
            await shop.move(app, "billing", "invoicing").preview()

        types = [f"{shop.prefix}placed", f"{shop.prefix}paid"]
        result = await shop.move(app, "billing", "invoicing", types=types).apply(actor=ACTOR)
        await shop.finish(app, "placed paid")

    assert not result.retired


async def _count(rows, expected):
    return len(await rows) == expected
