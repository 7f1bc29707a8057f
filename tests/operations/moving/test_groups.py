"""A consumer uses only its own group, stays with its backlog, and misses no new type."""

import pytest

from postroom import Route
from postroom.app import binding_gate
from postroom.cli.topology_checks import adopt_group, record_bindings
from postroom.drivers import open_store
from postroom.errors import InvalidOperation, SettingsError
from postroom.message import State
from postroom.operations import Operations
from postroom.operations.changes.drain import group_queues
from postroom.store import Query
from tests.operations.moving.shop import ACTOR, on
from tests.support.waiting import until

IN_USE = "in use, but this database has no record.*`postroom topology --adopt worker`"


async def start(shop, app):
    async with shop.starting(app):
        pass


@on("sqlite-embedded", "sqlite-rabbitmq", "sqlite-kafka", "sqlite-nats", "sqlite-redis")
@pytest.mark.soak_except("embedded")
async def test_a_second_service_with_the_same_consumer_name_is_refused(shop, tmp_path):
    async with (
        shop.deployed(worker="paid") as sales,
        shop.deployed(f"sqlite:///{tmp_path}/support.db", worker="paid") as support,
    ):
        async with shop.deployed(str(support.store.url), worker="paid") as command:
            await record_bindings(command.consumers[0], command.broker)
        async with shop.running(sales):
            await shop.send(sales, "paid", rounds=20)
            await shop.handled(20)
            with pytest.raises(SettingsError, match=IN_USE):
                await start(shop, support)
            findings = (await Operations(support).checks()).findings
            await shop.send(sales, "paid", rounds=20)
            await shop.handled(40)
        retired = await Operations(support).retire("worker").apply(actor=ACTOR)

        assert (await sales.store.consumer_tables().count_ids("worker"))[0] == 40
        assert await group_queues(sales.broker, "worker")
    assert any("--adopt worker" in finding.sentence() for finding in findings)
    assert "not_deleted" in [notice.code for notice in retired.warnings]


@on("sqlite-embedded", "sqlite-kafka", "sqlite-nats", "sqlite-redis")
@pytest.mark.soak_except("embedded")
async def test_a_recreated_database_continues_with_its_group(shop, tmp_path):
    async with shop.deployed(worker="paid") as app, shop.running(app):
        await shop.send(app, "paid", rounds=3)
        await shop.handled(3)

    shop.store_url = f"sqlite:///{tmp_path}/recreated.db"
    async with shop.deployed(worker="paid") as app:
        if not shop.broker_url.startswith("sqlite"):  # a development broker needs no command
            with pytest.raises(SettingsError, match=IN_USE):
                await start(shop, app)
            await adopt_group(open_store(shop.store_url), "worker")
        await shop.finish(app, "paid")


@on("sqlite-embedded", "sqlite-rabbitmq")
@pytest.mark.soak_except("embedded")
async def test_renaming_a_local_consumer_leaves_another_services_group(shop, tmp_path):
    other_url, local = f"sqlite:///{tmp_path}/other.db", {"mailer": {"broker": None}}
    async with shop.deployed(other_url, mailer="paid") as other:
        await start(shop, other)
        await shop.send(other, "paid", rounds=5)
    shop.routes = [Route(name="local", types=(f"{shop.prefix}paid",), consumers=("mailer",))]
    async with shop.deployed(options=local, mailer="paid") as app:
        await start(shop, app)

    shop.routes = [Route(name="local", types=(f"{shop.prefix}paid",), consumers=("notifier",))]
    async with shop.deployed(options={"notifier": local["mailer"]}, notifier="paid") as app:
        result = await shop.move(app, "mailer", "notifier").apply(actor=ACTOR)
        await Operations(app).retire("mailer", force=True).apply(actor=ACTOR)
        assert await shop.stored(app, "notifier") == []

    shop.routes = []
    async with shop.deployed(other_url, mailer="paid") as other:
        await shop.finish(other, "paid")
    assert (result.queued, result.retired, result.warnings) == (0, True, ())


async def test_a_move_does_not_drain_another_services_group_of_the_new_name(shop, tmp_path):
    async with shop.deployed(billing="paid") as app:
        await start(shop, app)

    async with (
        shop.deployed(f"sqlite:///{tmp_path}/other.db", worker="paid") as other,
        shop.running(other),
        shop.deployed(worker="paid") as app,
    ):
        with pytest.raises(InvalidOperation, match="group worker"):
            await shop.move(app, "billing", "worker").apply(actor=ACTOR)


@pytest.mark.parametrize("cure", ["former URL", "repair", "same broker"])
async def test_a_new_broker_url_is_refused_while_sent_messages_are_unhandled(shop, tmp_path, cure):
    old_url, new_url = shop.broker_url, f"sqlite:///{tmp_path}/new/broker.db"
    async with shop.deployed(billing="paid") as app:
        await start(shop, app)
        await shop.send(app, "paid", rounds=13)
        file = app.broker.path
    (tmp_path / "new").mkdir()

    shop.broker_url = new_url
    if cure == "same broker":
        (tmp_path / "new" / "broker.db").symlink_to(file)
    else:
        async with shop.deployed(billing="paid") as app:
            with pytest.raises(SettingsError, match="lacks 13 of the sent messages"):
                await start(shop, app)
            if cure == "repair":
                await Operations(app).repair(await Operations(app).reconcile()).apply(actor=ACTOR)
    if cure == "former URL":
        shop.broker_url = old_url
        async with shop.deployed(billing="paid") as app:
            await shop.finish(app, "paid")

    shop.broker_url = new_url
    async with shop.deployed(billing="paid") as app:
        await shop.finish(app, "paid")
        (record,) = await app.store.consumers()
    assert record.location.endswith("new/broker.db")


@on("sqlite-rabbitmq", "sqlite-nats")
@pytest.mark.soak_except("rabbitmq")
@pytest.mark.parametrize("cure", ["start", "topology"])
async def test_a_new_type_waits_until_every_declared_group_has_it(shop, monkeypatch, cure):
    monkeypatch.setattr(binding_gate, "_POLL_SECONDS", 0.05)
    code = {"billing": "placed paid", "shipping": "placed paid"}
    async with shop.deployed(billing="placed", shipping="placed") as app:
        await start(shop, app)

    async with (
        shop.deployed(**code) as app,
        app.running_consumer(app.consumers[0]),
        app.running_relay(),
    ):
        shop.put(app, "placed", "other")
        for _ in range(10):
            shop.put(app, "paid")
        await shop.handled(1)
        waiting = Query(states=[State.WAITING])
        row, *_ = await until(lambda: app.store.find(waiting, limit=1))
        if cure == "topology":
            async with shop.deployed(**code) as command:
                shipping = command.consumers[1]
                await command.broker.apply_topology({shipping.group: shipping.topics})
                await record_bindings(shipping, command.broker)
            await shop.handled(11)
        async with app.running_consumer(app.consumers[1]):
            await shop.handled(22)

    assert "consumer shipping does not receive" in row.error
    assert row.attempts == 0
    assert len(shop.effects) == len(set(shop.effects)) == 22
