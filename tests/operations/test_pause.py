"""An operator pauses and resumes consumers and routes."""

import asyncio
from datetime import timedelta

import pytest

from postroom import Consumer, Message, Postroom, Query, Route, Settings, State, events
from postroom.connections import sqlite3_transactions
from postroom.errors import ConsumerNotFound, InvalidOperation, StoreError, StoreUnavailable
from postroom.observe import metrics
from postroom.operations import Operations
from postroom.operations.status import health
from postroom.operations.status.gauges import gauges_of
from postroom.policies.route import Routes
from postroom.relay import RelayOptions
from postroom.store.outcome import Retry
from postroom.stores.sqlite import SqliteStore
from tests.operations.system import ACTOR, DAY
from tests.support.operating import running, seen
from tests.support.waiting import until

MODES = ["direct", "store-first", "broker"]


def order():
    return Message(type="order", topic="order", key="k", payload=b"{}")


def billing(system, handled, **options):
    options = {"store": system.postroom.store, "lease": "300ms", "poll": "20ms", **options}
    consumer = Consumer("billing", begin=sqlite3_transactions(system.path / "shop.db"), **options)
    consumer.on("order")(lambda message, context: handled.append((message.id, context.attempt)))
    return consumer


@pytest.mark.parametrize("mode", MODES)
async def test_a_consumer_that_starts_paused_is_ready_and_handles_nothing(system, mode):
    handled, postroom = [], system.postroom
    consumer = billing(system, handled, mode=mode)
    stored = [system.stored(), system.stored(Retry(delay=timedelta(0), error="later"))]
    await system.operations.pause("billing", actor=ACTOR, reason="bad release")

    async with running(postroom.run_consumer, consumer):
        await until(lambda: seen(system.events, events.Subscribed))
        assert [queue.group for queue in await postroom.broker.queues()] == ["billing"]
        published = await system.publish(order(), order(), order())
        system.events.clear()
        await until(lambda: len(seen(system.events, events.Renewed)) > 1)
        report = postroom.health.report()
        assert (handled, report.ready, report.live) == ([], True, True)
        assert "consumer billing: paused by web:alice: bad release" in report.warnings
        await system.operations.resume("billing", actor=ACTOR)
        await until(lambda: len(handled) == 5)
        assert "paused by" not in str(postroom.health.report().warnings)

    assert [pair for pair in handled if pair[0] not in stored] == [(id_, 1) for id_ in published]


@pytest.mark.parametrize(
    ("mode", "transaction"),
    [
        ("direct", True),
        ("broker", True),
        pytest.param("store-first", False, marks=pytest.mark.soak),
    ],
)
async def test_a_running_handler_finishes_and_the_next_one_waits(mode, transaction):
    log, started, finish = [], [], asyncio.Event()
    async with Postroom(Settings(store="memory:", broker="memory:"), observers=[log.append]) as app:
        operations, messages = Operations(app), [order(), order(), order()]
        lease = "300ms" if transaction else "15s"  # an expired lease would repeat a call
        consumer = Consumer(
            "billing", begin=app.store.begin, store=app.store, lease=lease, mode=mode
        )

        @consumer.on("order", transaction=transaction)
        async def handle(message, context):
            started.append((message.id, context.attempt))
            await finish.wait()

        async with running(app.run_consumer, consumer):
            await until(lambda: seen(log, events.Subscribed))
            await app.broker.publish(messages, timeout=DAY)
            await until(lambda: started)
            await operations.pause("billing", actor=ACTOR, consumers=[consumer])
            await until(lambda: seen(log, events.OperatorPaused))
            await asyncio.sleep(0.1)  # after a fifth of the lease, an outage would unsubscribe
            finish.set()
            await until(lambda: seen(log, events.Committed))
            await asyncio.sleep(0.02)
            assert len(started) == 1
            await operations.resume("billing", actor=ACTOR)
            await until(lambda: len(seen(log, events.Committed)) == 3)

    assert started == [(message.id, 1) for message in messages]
    assert not seen(log, events.ConsumerPaused | events.AcknowledgeFailed)


async def test_a_paused_route_publishes_nothing_while_others_continue(system):
    await system.operations.pause(route="default", actor=ACTOR)
    first, second, parcel = await system.publish(
        order(), order(), Message(type="parcel", payload=b"")
    )
    await system.operations.resume(route="default", actor=ACTOR)
    await system.publish()

    sent = [event.entry for event in seen(system.events, events.Sent)]
    assert [(row.message.id, row.attempts) for row in sent] == [
        (parcel, 0),
        (first, 0),
        (second, 0),
    ]


async def test_a_running_relay_follows_a_pause_and_needs_no_broker_meanwhile():
    log, options = [], RelayOptions(share="10ms", poll="1h")
    settings = Settings(store="memory:", broker="memory:", relay=options)
    async with Postroom(settings, observers=[log.append]) as app:
        relay = app.relay()
        async with running(relay.run):
            await until(lambda: app.health.report().ready)
            await Operations(app).pause(route="default", actor=ACTOR)
            await until(lambda: seen(log, events.OperatorPaused))
            with app.store.begin() as transaction:
                app.sync_outbox.put(transaction, order())
            app.health(events.Paused(route="default", error="down", delay=DAY))

            assert not await relay.drain()
            assert app.health.report().ready
            assert await app.store.find(Query(states=[State.READY]), limit=1)
            await Operations(app).resume(route="default", actor=ACTOR)
            await until(lambda: seen(log, events.Sent))


@pytest.mark.parametrize("error", [StoreError, StoreUnavailable])
async def test_a_consumer_reports_a_pause_that_it_cannot_read(system, error):
    class Unreadable(SqliteStore):
        async def pauses(self):
            raise error("no access")

    consumer = billing(system, [], mode="broker", store=Unreadable(system.path / "shop.db"))

    async with running(system.postroom.run_consumer, consumer):
        await until(lambda: seen(system.events, events.Subscribed | events.ConsumerPaused))
        await until(lambda: "cannot see an operator's pause" in str(system.events))

    assert bool(seen(system.events, events.Subscribed)) is (error is StoreError)


async def test_status_names_the_pause_instead_of_a_stall(system, monkeypatch):
    operations, postroom = system.operations, system.postroom
    routes = {"default": True, "inbox:billing": True}
    system.stored()
    await operations.pause("billing", actor=ACTOR, reason="bad\nrelease")
    async with postroom.broker.subscribe(["order"], group="billing", prefetch=1):
        monkeypatch.setattr(health, "_PAUSE_DELAY", timedelta(0))
        assert "still subscribed" in str((await operations.status()).problems)
    await system.sent()
    await operations.pause(route="default", actor=ACTOR)
    await system.sent()
    await postroom.store.lease("worker", routes=routes, lease=DAY, renewal=DAY)

    status, report = await operations.status(max_age=timedelta(0)), await operations.checks()

    of_route, of_consumer = status.problems
    assert of_route.startswith("route default: paused by web:alice since 20")
    assert of_consumer.endswith("Z: bad release (postroom resume billing)")
    assert (status.health, status.consumers[0].paused) == ("degraded", False)
    assert not report.findings
    assert "postroom resume --route default" in [finding.fix for finding in report.warnings]
    gauges = gauges_of(status, routes=["parcels"], consumers=[])[metrics.OPERATOR_PAUSED]
    assert {labels[:2] for labels in gauges if gauges[labels]} == {("default", ""), ("", "billing")}


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"consumer": "biling"}, "did you mean 'billing'"),
        ({"consumer": "default"}, "there is a route of that name"),
        ({"route": "defualt"}, "did you mean 'default'"),
        ({"route": "local"}, "name its consumers instead: billing"),
        ({}, "either a consumer or a route"),
        ({"consumer": "billing", "reason": "é" * 201}, "at most 400 bytes"),
        ({"consumer": "billing", "reason": "\0"}, "cannot be printed"),
        ({"consumer": "billing", "actor": " "}, "actor is empty"),
        ({"route": "log"}, "its connector"),
    ],
)
async def test_a_refused_pause_changes_nothing(arguments, text):
    local = Route(name="local", types=("order",), consumers=("billing",))
    async with Postroom(Settings(store="memory:", broker="memory:"), observers=[]) as app:
        app.routes = Routes([local, Route(name="log", external=True)])
        with pytest.raises((InvalidOperation, ConsumerNotFound), match=text):
            await Operations(app).pause(**{"actor": ACTOR, **arguments})

        assert not await app.store.pauses()
