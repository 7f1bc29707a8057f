"""Health, metrics and logs of many outboxes."""

import asyncio
import logging
import sqlite3
from contextlib import closing

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader

from postroom import Message, Postroom, Route, Settings, events
from postroom.connections import sqlite3_transactions
from postroom.errors import BrokerUnavailable, StoreError
from postroom.observe.logs import LogObserver
from postroom.operations import Monitor
from postroom.operations.members import CONCURRENCY
from postroom.outboxes import Outboxes, TenantConsumer
from postroom.stores.sqlite import SqliteStore
from tests.observe.monitored import consumer_in, monitored, problems
from tests.observe.prometheus import promtool
from tests.support import probing, servers
from tests.support.waiting import until
from tests.system.matrix.brokers import place

ORDER = "shop.order-placed"


@pytest.fixture
def urls(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return {name: f"sqlite:///{name}.db" for name in ("acme", "bolt")}


@pytest.fixture
async def outboxes(urls):
    routes = (Route(name="orders", types=(ORDER,), per_outbox=True),)
    settings = Settings(broker="sqlite:///broker.db", routes=routes)
    async with Outboxes(settings, discover=lambda: urls, observers=()) as opened:
        await opened.migrate()
        yield opened


@pytest.fixture
def billing():
    consumer = TenantConsumer("billing", begin_for=lambda name: sqlite3_transactions(f"{name}.db"))
    consumer.on(ORDER)(lambda _message, _context: None)
    return consumer


def put(postroom, kind=ORDER):
    with closing(sqlite3.connect(postroom.store.path)) as connection, connection:
        connection.execute("BEGIN IMMEDIATE")
        postroom.sync_outbox.put(connection, Message(type=kind, payload=b"{}"))


async def reaches(endpoint, series, value):
    async def reached():
        return (await endpoint.metrics()).get(series) == value

    await until(reached)


async def test_series_name_their_outbox_and_others_have_no_label(outboxes, billing, tmp_path):
    store = SqliteStore("audit.db")
    await store.open()
    await store.migrate()
    await store.close()
    audit = consumer_in(tmp_path / "audit.db", "audit")
    audit.on("shop.signed-up")(lambda _message, _context: None)

    async with (
        monitored(outboxes, billing, audit) as endpoint,
        outboxes.running_consumer(billing),
        outboxes.running_consumer(audit),
        outboxes.running_relay(),
    ):
        put(outboxes["acme"])
        put(outboxes["bolt"], "shop.signed-up")
        await reaches(endpoint, "handled_total{consumer=billing,outbox=acme}", 1)
        await reaches(endpoint, "handled_total{consumer=audit}", 1)
        await reaches(endpoint, "sent_total{outbox=acme,route=orders}", 1)
        found, text = await endpoint.metrics(), await endpoint.text()

    assert found["handled_total{consumer=billing,outbox=bolt}"] == 0
    assert found["consumer_lag_messages{broker=default,consumer=billing,outbox=bolt}"] == 0
    assert found["database_up{consumer=audit}"] == found["broker_up{broker=default}"] == 1
    shared = [one for one in found if "outbox=" not in one and "consumer=audit" not in one]
    assert shared == ["broker_up{broker=default}", "process_start_time_seconds"]
    assert 'outbox=""' not in text
    promtool("check", "metrics", text=text)


async def test_opentelemetry_has_the_attribute(outboxes):
    reader = InMemoryMetricReader()
    provider = MeterProvider(metric_readers=[reader], shutdown_on_exit=False)
    monitor = Monitor(outboxes, meter_provider=provider)
    put(outboxes["acme"])

    async with monitor.running():
        await outboxes["acme"].relay().step()
        await monitor.health()
        (scope,) = reader.get_metrics_data().resource_metrics[0].scope_metrics

    named = {
        metric.name: {point.attributes.get("outbox") for point in metric.data.data_points}
        for metric in scope.metrics
    }
    assert named["postroom.sent"] == named["postroom.commit_to_sent"] == {"acme"}
    assert named["postroom.outbox.messages"] == {"acme", "bolt"}


async def test_health_is_degraded_until_no_outbox_works(outboxes, urls):
    urls["new"] = "sqlite:///new.db"
    await outboxes.refresh()

    async with monitored(outboxes) as endpoint, outboxes.running_relay():

        async def only_new_fails():
            code, status, reasons = await endpoint.health()
            named = {one.partition(":")[0] for one in reasons}
            return (code, status, named) == (200, "degraded", {"outbox new"})

        await until(only_new_fails)
        assert (await probing.probe(endpoint.url, "ready"))[0] == 200
        assert (await endpoint.metrics())["database_up{outbox=new}"] == 0

        del urls["acme"], urls["bolt"]
        await outboxes.refresh()

        assert (await endpoint.health())[:2] == (503, "unhealthy")
        assert (await probing.probe(endpoint.url, "live"))[0] == 200


async def test_the_gauges_of_a_removed_tenant_disappear(outboxes, urls, billing):
    async with outboxes.running_consumer(billing):
        pass
    async with monitored(outboxes, billing) as endpoint:
        assert any("outbox=bolt" in one for one in await endpoint.metrics())
        del urls["bolt"]

        await outboxes.refresh()

        assert not any("bolt" in one for one in await endpoint.metrics())


async def test_a_broker_is_read_and_reported_once(outboxes, monkeypatch):
    calls = []

    async def refuse():
        calls.append(1)
        raise BrokerUnavailable("refused")

    monkeypatch.setattr(outboxes.brokers["default"], "queues", refuse)
    monitor = Monitor(outboxes)

    report = await monitor.health()

    assert (report.status, list(report.reasons), calls) == (
        "unhealthy",
        ["broker: refused (see docs/guides/runbook.md#postroombrokerdown)"],
        [1],
    )


async def test_hanging_tenants_leave_the_gauges_of_the_others(outboxes, urls, monkeypatch):
    hanging = [f"a{number}" for number in range(CONCURRENCY)]
    urls |= {name: f"sqlite:///{name}.db" for name in hanging}
    await outboxes.refresh()
    for name in hanging:
        monkeypatch.setattr(outboxes[name].store, "quick_stats", asyncio.Event().wait)
    monkeypatch.setattr("postroom.operations.status.reader._DATABASE_TIMEOUT", 0.01)
    put(outboxes["bolt"])

    async with monitored(outboxes) as endpoint:
        await reaches(endpoint, "outbox_messages{outbox=bolt,route=orders,state=ready}", 1)

        assert (await endpoint.metrics())["database_up{outbox=a0}"] == 0
        assert (await endpoint.health())[:2] == (200, "degraded")


async def test_one_named_outbox_labels_every_series(outboxes, billing):
    settings = outboxes.settings.for_outbox("acme", "sqlite:///acme.db")
    async with Postroom(settings) as postroom, monitored(postroom, billing) as endpoint:
        put(postroom)

        found, (_, _, reasons) = await endpoint.metrics(), await endpoint.health()

    assert found["broker_up{broker=default,outbox=acme}"] == 1
    assert all("outbox=acme" in one for one in found)
    assert reasons == ["outbox acme: 1 unsent and no relay alive (postroom --outbox acme relay)"]


async def test_problems_name_their_outbox_and_include_the_discovery(outboxes, urls):
    put(outboxes["acme"])
    urls["not a name"] = "sqlite:///other.db"
    await outboxes.refresh()

    async with monitored(outboxes) as endpoint:
        assert problems(await endpoint.metrics()) == {"no_relay,outbox=acme", "discovery_failed"}


async def test_a_monitor_that_outlasts_the_outboxes_leaves_no_store_open(urls):
    outboxes = Outboxes(Settings(outboxes=urls, broker="memory:"), observers=())
    monitor = Monitor(outboxes)

    async with monitor.running():
        async with outboxes:
            await outboxes.migrate()
        await monitor.health()

    with pytest.raises(StoreError, match="open"):
        await outboxes["acme"].store.stats()


@pytest.mark.soak
@pytest.mark.parametrize(
    "broker",
    [
        pytest.param((kind, *one.values), id=kind, marks=one.marks)
        for kind in ("rabbitmq", "kafka", "nats", "redis")
        for one in servers.needed(getattr(servers, f"{kind}_servers")()[:1], kind)
    ],
)
def test_each_tenant_has_its_own_lag(broker, urls, billing, tmp_path):
    async def run(made):
        routes = (Route(per_outbox=True, topic=made.topic),)
        settings = Settings(outboxes=urls, broker=f"{made.url}&declare=true", routes=routes)
        async with Outboxes(settings, observers=()) as outboxes:
            await outboxes.migrate()
            async with outboxes.running_consumer(billing):
                pass
            put(outboxes["bolt"])
            async with monitored(outboxes, billing) as endpoint, outboxes.running_relay():
                series = "consumer_lag_messages{{broker=default,consumer=billing,outbox={}}}"
                await reaches(endpoint, series.format("bolt"), 1)
                await reaches(endpoint, series.format("acme"), 0)

    with place(*broker, tmp_path) as made:
        asyncio.run(run(made))


def test_each_outbox_has_its_own_log_burst(caplog):
    observer = LogObserver(burst=1, elapsed=lambda: 0)

    with caplog.at_level(logging.WARNING, "postroom"):
        for name in ("acme", "acme", "acme", "bolt"):
            observer(events.Warned(about="test", problem="down", cure="wait", outbox=name))
        observer.flush()

    logged = [(one.msg.fields["outbox"], one.msg.fields.get("more")) for one in caplog.records]
    assert logged == [("acme", None), ("bolt", None), ("acme", 2)]


@pytest.mark.parametrize("ending", ["delete from postroom_outbox", "drop table postroom_outbox"])
async def test_a_removed_tenant_is_reported_while_it_has_unsent_messages(outboxes, urls, ending):
    put(outboxes["bolt"])
    del urls["bolt"]
    async with monitored(outboxes) as endpoint:
        for _ in range(2):
            await outboxes.refresh()
            _, health, (reason,) = await endpoint.health()
            assert health == "degraded"
            assert reason.startswith("outbox bolt: the outbox was removed")
            assert problems(await endpoint.metrics()) == {"outbox_abandoned"}
        with closing(sqlite3.connect("bolt.db")) as connection, connection:
            connection.execute(ending)
        await outboxes.refresh()

        assert await endpoint.health() == (200, "healthy", [])
