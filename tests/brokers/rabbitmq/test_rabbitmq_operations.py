"""Operating a service on exchanges and queues that others own."""

import pytest

from postroom import Postroom, Route, Source
from postroom.cli.commands.topology import create_topology
from postroom.operations import Operations, Selection
from tests.brokers.rabbitmq.fixtures import exchange
from tests.brokers.rabbitmq.plain_client import declare, plain, send
from tests.support.waiting import until

__all__ = ["exchange", "plain", "send"]


@pytest.mark.parametrize("has_rule", [False, True])
async def test_only_bound_keys_concern_a_consumer(
    tmp_path, rabbit, plain, send, exchange, has_rule
):
    def exchange_of(delivery):
        return delivery.message.broker_fields.properties["exchange"]

    declare(plain, exchange, "topic", "#")
    route = Route(exchange=exchange)
    url = f"{rabbit.url}?queue_type=classic&exchange={exchange}-own"
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker=url, routes=[route])
    source = Source(exchanges={exchange: ["success"]})
    tracker = app.consumer("tracker", source=source, type_from=exchange_of if has_rule else None)
    tracker.on(exchange if has_rule else "flow", into=dict)(lambda _: None)

    async with app:
        await app.store.migrate()
        await create_topology(app, app.consumers)
        for topic in ("success", "for-others"):
            await send(route, {}, type="flow", topic=topic)
        operations = Operations(app)
        rehearsal = await operations.rehearse(confirm=lambda _: True)
        [balance] = (await operations.reconcile()).consumers

    assert [(row.result, row.states["sent"]) for row in rehearsal.types] == [
        ("ok", int(not has_rule))
    ]
    assert "not_checked" in {notice.code for notice in rehearsal.warnings}
    assert (balance.not_subscribed, balance.unknown) == (1, int(has_rule))


@pytest.fixture
async def app(tmp_path, rabbit, exchange):
    url = f"{rabbit.url}?queue_type=classic&exchange={exchange}-own"
    routes = [Route(exchange=exchange)]
    async with Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker=url, routes=routes) as app:
        await app.store.migrate()
        yield app


async def test_a_recreated_exchange_is_bound_again(app, plain, exchange, monkeypatch):
    monkeypatch.setattr("postroom.consumer.receiving.checks._REBIND_SECONDS", 0.05)
    plain.exchange_declare(exchange, "topic", durable=True)
    handled = []
    consumer = app.consumer("rebinder", source=Source(exchanges=[exchange]))
    consumer.on("flow", into=dict)(lambda event: handled.append(event["n"]))
    await create_topology(app, app.consumers)

    async with app.running_consumer(consumer), app.running_relay():
        plain.exchange_delete(exchange)
        plain.exchange_declare(exchange, "topic", durable=True)
        with app.begin() as session:
            [sent] = app.put(session, {"n": 1}, type="flow")
        await until(lambda: handled)
    replay = await Operations(app).replay_sent(Selection(ids=[sent.id])).preview()

    assert handled == [1]
    assert "duplicate_risk" in {notice.code for notice in replay.warnings}


async def test_status_reports_that_another_program_reads_the_queue(app, plain, exchange):
    plain.queue_declare(exchange, durable=True)
    plain.basic_consume(exchange, lambda *_: None)
    consumer = app.consumer("standby", source=Source(queue=exchange))
    consumer.on("flow")(lambda _: None)

    async def is_reported():
        return any(worker.is_standing_by for worker in await app.store.workers())

    async with app.running_consumer(consumer):
        await until(is_reported)
        status = await Operations(app).status()

    [warning] = [notice for notice in status.warnings if notice.code == "no_worker"]
    assert "another program is reading its queue" in warning.message
