"""Old code after a move, and the splits and merges in which a type is not all that matters."""

from datetime import UTC, datetime, timedelta

import pytest

from postroom import Route
from postroom.broker import Source
from postroom.consumer import IgnoreStale, ParkGaps
from postroom.drivers import open_store
from postroom.errors import InvalidOperation, Undecodable
from postroom.operations import Operations
from postroom.operations.changes.move_records import RecordMove
from tests.operations.moving.shop import ACTOR, IGNORES, database_url, on, run_old
from tests.support.waiting import until

OLD = {"billing": "placed paid"}
SPLIT = {"billing": "placed", "invoicing": "paid"}
RENAME = {"invoicing": "placed paid"}


def codes(result):
    return {notice.code for notice in result.warnings}


async def run_beside_audit(shop, types):
    shop.share_topic()
    async with shop.deployed(audit="*", billing=types) as app, shop.running(app):
        await shop.send(app, "paid", rounds=20)
        await shop.handled(40)


async def run_briefly(shop, **consumers):
    """Leave a record of the workers."""
    async with shop.deployed(**consumers) as app, shop.running(app):
        pass


# Old code


@on("sqlite-embedded", "postgresql-kafka", "postgresql-rabbitmq")
@pytest.mark.soak_except("embedded")
@pytest.mark.parametrize("code", [SPLIT, RENAME], ids=["split", "rename"])
async def test_old_code_pauses_itself_until_the_move_is_undone(shop, code):
    await run_old(shop, billing="placed paid")
    async with shop.deployed(**code) as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
    effects = len(shop.effects)

    async with shop.deployed(billing="placed paid") as app:
        async with shop.running(app):
            await shop.send(app, "placed paid")
            problems = (await Operations(app).status()).problems
        assert len(shop.effects) == effects
        (pause,) = [problem for problem in problems if "paused by" in problem]
        assert "a handler that was moved to invoicing" in pause
        assert "postroom resume" not in pause

        await shop.move(app, "invoicing", "billing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")


BOTH_IGNORE = {"billing": IGNORES, "shipping": IGNORES}
BEFORE = {"billing": "placed paid", "shipping": "sent"}
AFTER = {"billing": "placed", "shipping": "sent paid"}


@on("sqlite-embedded", "postgresql-rabbitmq", "postgresql-kafka", "mysql-nats", "mariadb-redis")
@pytest.mark.soak_except("embedded")
@pytest.mark.parametrize(
    ("before", "after"),
    [
        (OLD, SPLIT),
        (OLD, RENAME),
        (OLD | {"invoicing": "sent"}, SPLIT | {"invoicing": "paid sent"}),
    ],
    ids=["split", "rename", "to-existing"],
)
async def test_a_second_move_repairs_a_mistaken_start_of_old_code(shop, before, after):
    async with shop.deployed(**before) as app, shop.running(app):
        await shop.send(app, "placed paid", rounds=3)
        await shop.handled(6)
    async with shop.deployed(**after) as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")
    async with shop.deployed(**before) as app:
        shop.put(app, "paid", "order-0")
        await shop.publish(app)
        async with shop.running(app):
            await shop.send(app, "placed paid", rounds=3)

    async with shop.deployed(**after) as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")
        status = await Operations(app).status()

    assert {inbox.name for inbox in status.consumers} == set(after)
    assert not any(inbox.operator_pause for inbox in status.consumers)


async def test_a_second_move_copies_the_ids_again_after_the_new_consumer_was_retired(shop):
    async with shop.deployed(**OLD) as app, shop.running(app):
        await shop.send(app, "placed paid", rounds=3)
        await shop.handled(6)
    async with shop.deployed(**SPLIT) as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
    async with shop.deployed(**OLD) as app:
        await Operations(app).retire("invoicing", force=True).apply(actor=ACTOR)
    await run_briefly(shop, **OLD)

    async with shop.deployed(**SPLIT) as app:
        result = await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")
    assert result.ids == 6


async def test_old_code_gets_one_piece_of_advice(shop, caplog):
    await run_old(shop, **OLD)
    async with shop.deployed(**SPLIT) as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "paid")

    await run_briefly(shop, **OLD)

    logged = caplog.text + repr(shop.events)
    assert "repeat the move" in logged
    assert "move invoicing billing" not in logged


async def test_a_second_move_keeps_what_the_old_consumer_has_only_ignored(shop):
    options = {"billing": IGNORES, "invoicing": IGNORES}
    shop.share_topic()
    await run_briefly(shop, options=options, **OLD)
    async with shop.deployed(options=options, **SPLIT) as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
    async with shop.deployed(options=options, billing="placed") as app, shop.running(app):
        await shop.send(app, "paid paid paid placed placed placed")
        await shop.handled(3)
    await run_briefly(shop, options=options, **OLD)

    async with shop.deployed(options=options, **SPLIT) as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")


@pytest.mark.parametrize("mistakes", [1, 2])
async def test_a_second_move_keeps_unfinished_messages_whose_ids_the_old_consumer_has(
    shop, mistakes
):
    options = {"billing": IGNORES, "invoicing": IGNORES}
    shop.share_topic()
    await run_briefly(shop, options=options, **OLD)
    async with shop.deployed(options=options, **SPLIT) as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        async with shop.running(app):
            await shop.leave_unfinished(app, "invoicing", "paid")
            await until(lambda: _is_drained(app))
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)

    for _ in range(mistakes):
        await run_briefly(shop, options=options, **OLD)
        async with shop.deployed(options=options, **SPLIT) as app:
            result = await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)

    async with shop.deployed(options=options, **SPLIT) as app:
        await shop.finish(app, "placed paid")
    assert result.ids == 0


async def test_a_second_move_does_not_make_unfinished_messages_stale(shop):
    options = {name: IGNORES | {"versions": IgnoreStale()} for name in SPLIT}
    shop.share_topic()
    await run_briefly(shop, options=options, **OLD)
    async with shop.deployed(options=options, **SPLIT) as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
    async with shop.deployed(options=options, billing="placed") as app, shop.running(app):
        shop.put(app, "paid", "42", version=1)
        shop.put(app, "placed", "42", version=2)
        await shop.publish(app)
        await shop.handled(1)
    await run_briefly(shop, options=options, **OLD)

    async with shop.deployed(options=options, **SPLIT) as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")


@on("sqlite-embedded", "postgresql-rabbitmq", "postgresql-kafka")
@pytest.mark.soak_except("embedded")
async def test_a_second_move_needs_no_group_of_the_old_consumer(shop):
    await run_old(shop, **OLD)
    async with shop.deployed(**RENAME) as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
    # Without `shop.running`, nothing applies the old topology.
    async with shop.deployed(**OLD) as app, app.running_consumer(app.consumers[0]):
        await until(lambda: shop.are_recorded(app))

    async with shop.deployed(**RENAME) as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")
        status = await Operations(app).status()

    assert [(inbox.name, inbox.operator_pause) for inbox in status.consumers] == [
        ("invoicing", None)
    ]


@pytest.mark.soak
async def test_a_handler_of_a_local_route_moves_to_another_service(shop, tmp_path):
    local = {"billing": {"broker": None}}
    shop.routes = [Route(name="local", types=(f"{shop.prefix}paid",), consumers=("billing",))]
    async with shop.deployed(options=local, billing="paid") as old:
        async with shop.running(old):
            await shop.leave_unfinished(old, "billing", "paid")
        shop.put(old, "paid", "order-0")

    shop.routes = []
    own_url = f"sqlite:///{tmp_path}/invoicing.db"
    async with shop.deployed() as producer:
        await shop.send(producer, "paid", rounds=3)
        async with shop.deployed(own_url, options=local, billing="", invoicing="paid") as app:
            move = shop.move(app, "billing", "invoicing", old_store=producer.store)
            await move.apply(actor=ACTOR)

    async with shop.deployed() as producer, shop.deployed(own_url, invoicing="paid") as app:
        await shop.finish(app, "paid", producer=producer)

        assert await shop.stored(producer, "billing") == []


async def test_old_code_does_not_ignore_the_messages_that_it_was_given(shop):
    shop.share_topic()
    await run_briefly(shop, options=BOTH_IGNORE, **BEFORE)
    async with shop.deployed(options=BOTH_IGNORE, **AFTER) as app:
        await shop.send(app, "paid placed", rounds=2)
        await shop.move(app, "billing", "shipping").apply(actor=ACTOR)

    async with shop.deployed(options=BOTH_IGNORE, **BEFORE) as app, shop.running(app):
        await shop.send(app, "paid")
        problems = (await Operations(app).status()).problems
    assert any("without a handler that was moved to it" in problem for problem in problems)

    async with shop.deployed(options=BOTH_IGNORE, **AFTER) as app:
        await shop.move(app, "billing", "shipping").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")


async def test_a_handler_that_is_removed_on_purpose_needs_one_resume(shop):
    shop.share_topic()
    await run_briefly(shop, options=BOTH_IGNORE, **BEFORE)
    async with shop.deployed(options=BOTH_IGNORE, **AFTER) as app:
        await shop.move(app, "billing", "shipping").apply(actor=ACTOR)
    await run_briefly(shop, options=BOTH_IGNORE, shipping="sent")

    async with shop.deployed(options=BOTH_IGNORE, shipping="sent") as app:
        assert (await Operations(app).resume("shipping", actor=ACTOR)).changed
        await shop.finish(app, "sent")


async def test_a_repair_after_a_late_move_finds_what_both_have_ignored(shop):
    async def wait_for_next_second(app):
        stopped_at = max(worker.seen_at for worker in await app.store.workers())
        await until(lambda: datetime.now(UTC) > stopped_at + timedelta(seconds=1.1))

    shop.share_topic()
    await run_briefly(shop, options=BOTH_IGNORE, **BEFORE)
    async with shop.deployed(options=BOTH_IGNORE, billing="placed", shipping="sent") as app:
        await wait_for_next_second(app)
        async with shop.running(app):
            for kind in ("paid", "placed", "sent"):
                shop.put(app, kind, "42")
            await shop.publish(app)
            await shop.handled(2)

    async with shop.deployed(options=BOTH_IGNORE, **AFTER) as app:
        await shop.move(app, "billing", "shipping").apply(actor=ACTOR)
        report = await Operations(app).reconcile()
        assert await Operations(app).repair(report).apply(actor=ACTOR)
        await shop.finish(app, "placed paid sent")


async def test_an_interrupted_move_must_be_finished_before_it_is_undone(shop, monkeypatch):
    await run_old(shop, billing="placed paid")
    monkeypatch.setattr(RecordMove, "copy_ids", None)
    async with shop.deployed(**RENAME) as app:
        with pytest.raises(TypeError):
            await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)

    async with shop.deployed(billing="placed paid") as app:
        with pytest.raises(InvalidOperation, match="finish that move first"):
            await shop.move(app, "invoicing", "billing").preview()
        assert not any(
            "postroom resume" in text for text in (await Operations(app).status()).problems
        )
        assert "out_of_order" in codes(await Operations(app).resume("billing", actor=ACTOR))


async def test_undoing_a_split_on_a_shared_topic_retires_the_new_consumer(shop):
    shop.share_topic()
    options = {"billing": IGNORES, "invoicing": IGNORES}
    await run_old(shop, billing="placed paid")
    async with shop.deployed(options=options, **SPLIT) as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")
        await shop.send(app, "placed paid", rounds=2)

    async with shop.deployed(billing="placed paid") as app:
        result = await shop.move(app, "invoicing", "billing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")

    assert result.retired


# The same name in another database


@on("sqlite-embedded", "sqlite-rabbitmq", "sqlite-kafka")
@pytest.mark.soak_except("embedded")
async def test_a_consumer_keeps_its_name_and_its_group_in_a_new_database(shop, tmp_path):
    await run_old(shop, billing="placed paid")

    with database_url("sqlite", None, tmp_path) as url:
        async with shop.deployed(url, billing="placed paid") as service, shop.deployed() as app:
            with pytest.raises(InvalidOperation, match="--from-store"):
                await shop.move(service, "billing", "billing").preview()
            for _ in range(2):
                former = open_store(shop.store_url)
                await shop.move(service, "billing", "billing", old_store=former).apply(actor=ACTOR)
            retirement = await Operations(app).retire("billing").apply(actor=ACTOR)
            await shop.finish(service, "placed paid", producer=app)

            assert await shop.stored(app, "billing") == []
    assert retirement.queued == 0


# Splits


async def test_a_split_may_leave_empty_handlers(shop):
    shop.share_topic()
    await run_old(shop, billing="placed paid")

    async with shop.deployed(**SPLIT) as app:
        for consumer, kind in zip(app.consumers, ("paid", "placed"), strict=True):
            consumer.on(shop.prefix + kind, into=dict)(lambda _: None)
        warnings = [finding.fix for finding in (await Operations(app).checks()).warnings]

        result = await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")

    assert any("postroom move billing invoicing" in fix for fix in warnings)
    assert result.types == (f"{shop.prefix}paid",)


async def test_a_late_move_names_the_repair_for_what_the_old_consumer_has_ignored(shop):
    shop.share_topic()
    options = {"billing": IGNORES, "invoicing": IGNORES | {"source": Source(start="latest")}}
    await run_briefly(shop, billing="placed paid")
    async with shop.deployed(options=options, billing="placed") as app, shop.running(app):
        await shop.send(app, "paid placed", rounds=3)
        await shop.handled(3)

    async with shop.deployed(options=options, **SPLIT) as app:
        result = await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)

    (warning,) = [notice.message for notice in result.warnings if notice.code == "messages_ignored"]
    assert "billing has run without the handlers, and has ignored" in warning
    assert "postroom reconcile --from invoicing --repair" in warning


async def test_a_split_of_a_local_route_needs_both_to_ignore_the_others_type(shop):
    options = {name: {"broker": None} for name in SPLIT}
    shop.routes = [Route(name="local", types=(f"{shop.prefix}*",), consumers=("billing",))]
    await run_briefly(shop, options=options, billing="placed paid")
    shop.routes = [Route(name="local", types=(f"{shop.prefix}*",), consumers=tuple(SPLIT))]

    async with shop.deployed(options=options, **SPLIT) as app:
        with pytest.raises(InvalidOperation, match="no handler for, on route local"):
            await shop.move(app, "billing", "invoicing").preview()
    options = {name: own | IGNORES for name, own in options.items()}
    async with shop.deployed(options=options, **SPLIT) as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "placed paid")


async def test_a_split_warns_that_parked_gaps_may_never_fill(shop):
    options = {name: {"versions": ParkGaps()} for name in SPLIT}
    await run_briefly(shop, options=options, billing="placed paid")

    async with shop.deployed(options=options, **SPLIT) as app:
        assert "version_gaps" in codes(await shop.move(app, "billing", "invoicing").preview())


@pytest.mark.parametrize(
    ("versions", "before"),
    [(IgnoreStale(), BEFORE), (ParkGaps(), {"billing": "placed paid"})],
    ids=["own versions", "split"],
)
async def test_a_backlog_with_versions_must_be_drained_first(shop, versions, before):
    shop.share_topic()
    options = {name: IGNORES | {"versions": versions} for name in AFTER}
    await run_briefly(shop, options=options, **before)
    async with shop.deployed(options=options, **AFTER) as app:
        shop.put(app, "placed", "42", version=1)
        shop.put(app, "paid", "42", version=2)
        await shop.publish(app)

        with pytest.raises(InvalidOperation, match="no unfinished message, because both have vers"):
            await shop.move(app, "billing", "shipping").preview()

    async with shop.deployed(options=options, **before) as app, shop.running(app):
        await shop.handled(2)
        await until(lambda: _is_drained(app))
    async with shop.deployed(options=options, **AFTER) as app:
        await shop.move(app, "billing", "shipping").apply(actor=ACTOR)
        shop.put(app, "placed", "42", version=3)
        shop.put(app, "paid", "42", version=4)
        await shop.finish(app, "paid")


async def _is_drained(app):
    return not any(queue.ready or queue.out for queue in await app.broker.queues())


async def test_the_versions_of_types_that_stay_do_not_hide_the_new_consumers_messages(shop):
    options = {name: {"versions": IgnoreStale()} for name in SPLIT}
    deployment = shop.deployed(options=options, billing="placed paid", invoicing="sent")
    async with deployment as app, shop.running(app):
        shop.put(app, "placed", "42", version=7)
        shop.put(app, "sent", "42", version=1)
        await shop.publish(app)
        await shop.handled(2)

    async with shop.deployed(options=options, billing="placed", invoicing="sent paid") as app:
        result = await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        shop.put(app, "sent", "42", version=2)
        await shop.finish(app, "sent")

    assert "versions_not_moved" in codes(result)


# Patterns


async def test_a_merge_into_a_consumer_with_a_pattern_waits_until_both_are_drained(shop):
    await run_beside_audit(shop, "paid")

    async with shop.deployed(audit="*") as app:
        await shop.send(app, "paid")
        with pytest.raises(InvalidOperation, match="both have handled"):
            await shop.move(app, "billing", "audit").preview()


async def test_a_consumer_that_always_had_a_pattern_takes_nothing_over(shop):
    await run_beside_audit(shop, "placed paid")

    async with shop.deployed(audit="*", **SPLIT) as app:
        warnings = (await Operations(app).checks()).warnings

    assert [finding.about for finding in warnings if "postroom move" in finding.fix] == [
        "consumer invoicing"
    ]


# Groups and queues of others


async def test_a_task_consumer_leaves_another_services_group_of_its_name(shop, tmp_path):
    def with_task(name):
        app = shop.application()
        app.task(name="send", consumer=app.consumer(name, broker=None))(lambda: None)
        return app

    with database_url("sqlite", None, tmp_path) as url:
        async with shop.deployed(url, mail="paid") as other:
            async with shop.running(other):
                pass
            await shop.send(other, "paid", rounds=2)
            async with with_task("mail") as app:
                await app.store.migrate()
                async with shop.running(app):
                    pass
                assert (await Operations(app).retire("mail").preview()).queued == 0
            async with with_task("notify") as app:
                await shop.move(app, "mail", "notify").apply(actor=ACTOR)
                await Operations(app).retire("mail").apply(actor=ACTOR)
                assert await shop.stored(app, "mail") == []
            assert [queue.ready for queue in await other.broker.queues()] == [2]


@on("sqlite-rabbitmq")
@pytest.mark.soak
async def test_dead_letters_go_along_if_both_read_one_existing_queue(shop):
    await shop.create_foreign_group("legacy", "paid")
    source = Source(queue=(await _queue_of(shop, "legacy")))
    own = {"source": source, "mode": "broker", "on_failover": "pause"}
    options = {"billing": own, "invoicing": own}
    async with shop.deployed(options=options, billing="paid") as app, shop.running(app):
        shop.put(app, "paid", "dead", error=Undecodable("declined"))
        await shop.publish(app)
        await until(lambda: app.broker.dead_letters("billing"))

    async with shop.deployed(options=options, invoicing="paid") as app:
        await shop.move(app, "billing", "invoicing").apply(actor=ACTOR)
        await shop.finish(app, "paid")


async def _queue_of(shop, group):
    async with shop.deployed() as app:
        parts = app.broker.topology({group: ()})
    return next(part.name for part in parts if part.name.endswith(f".{group}"))
