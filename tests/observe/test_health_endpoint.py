"""`/health` gives the verdict of `status --check`, and also covers its own process."""

import asyncio
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from prometheus_client import CollectorRegistry

from postroom import Message, Postroom, Settings
from postroom._internal.clock import to_micros
from postroom.app.wiring import resources_of
from postroom.errors import BrokerUnavailable, InvalidOperation, SettingsError, StoreUnavailable
from postroom.operations import Monitor
from postroom.settings import HealthOptions
from tests.observe.monitored import consumer_in, monitored
from tests.support import probing
from tests.support.waiting import until

MINUTE = timedelta(minutes=1)


def ago(minutes):
    return to_micros(datetime.now(UTC) - minutes * MINUTE)


async def live_relay(system):
    routes = {"default": True, "parcels": True}
    await system.postroom.store.lease("one", routes=routes, lease=60 * MINUTE, renewal=MINUTE)


def put(system, **fields):
    with system._begin() as connection:
        system.postroom.sync_outbox.put(connection, Message(type="order", payload=b"", **fields))


async def never(*_, **__):
    await asyncio.Event().wait()


async def test_an_idle_system_is_healthy_although_this_process_runs_nothing(endpoint):
    assert await endpoint.health() == (200, "healthy", [])
    assert (await probing.probe(endpoint.url, "ready"))[0] == 503
    assert (await probing.probe(endpoint.url, "live"))[0] == 200


@pytest.mark.parametrize(("minutes", "status"), [(4, "healthy"), (6, "degraded")])
async def test_a_message_may_wait_for_five_minutes(system, endpoint, minutes, status):
    await live_relay(system)
    put(system)
    system.sql("update postroom_outbox set created_at = ?", ago(minutes))

    found = await endpoint.health()

    expected = ["route default: the oldest unsent message has waited for 6m"]
    assert found[:2] == (200, status)
    assert [text[: len(expected[0])] for text in found[2]] == expected[: status == "degraded"]


async def test_the_settings_change_the_limit_for_health_and_status(system, endpoint):
    await live_relay(system)
    put(system)
    system.sql("update postroom_outbox set created_at = ?", ago(2))

    health = HealthOptions(max_age=MINUTE)
    system.postroom.settings = replace(system.postroom.settings, health=health)

    assert (await endpoint.health())[1] == "degraded"
    assert (await system.operations.status()).health == "degraded"


async def test_every_problem_of_the_status_is_a_reason(system, endpoint):
    await system.fill()

    code, status, reasons = await endpoint.health()

    assert (code, status) == (200, "degraded")
    assert reasons == list((await system.operations.status()).problems)
    assert reasons[0].startswith("route default: 2 dead, the first because its payload")
    assert "group billing: 1 dead letter (postroom dead list --from billing)" in reasons


async def test_a_stopping_process_is_unhealthy(system, endpoint):
    system.postroom.stopping()

    assert await endpoint.health() == (503, "unhealthy", ["the process was told to stop"])


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (StoreUnavailable("postgresql://shop:secret@db refused"), "postgresql://shop:***@db"),
        (ZeroDivisionError("in a driver"), "ZeroDivisionError('in a driver')"),
    ],
)
async def test_without_the_database_no_stale_gauge_is_reported(
    system, endpoint, monkeypatch, error, reason
):
    async def fail():
        raise error

    assert (await endpoint.metrics())["database_up"] == 1
    started_at = (await endpoint.metrics())["process_start_time_seconds"]
    with monkeypatch.context() as patch:
        patch.setattr(system.postroom.store, "quick_stats", fail)
        code, status, (text,) = await endpoint.health()
        assert await endpoint.metrics() == {
            "database_up": 0,
            "process_start_time_seconds": started_at,
        }

    assert (code, status) == (503, "unhealthy")
    assert text.startswith(f"cannot read the database: {reason}")
    assert await endpoint.health() == (200, "healthy", [])


async def test_a_slow_reading_is_shared_and_answers_later_requests(system, monkeypatch):
    store, calls, finish = system.postroom.store, [], asyncio.Event()
    read = store.quick_stats

    async def slow():
        calls.append(1)
        await finish.wait()
        finish.clear()
        return await read()

    monkeypatch.setattr(store, "quick_stats", slow)
    monkeypatch.setattr("postroom.operations.status.monitor._TIMEOUT", 0.01)
    async with monitored(system.postroom) as endpoint:
        first, second = await asyncio.gather(endpoint.health(), endpoint.health())
        assert first == second == (503, "unhealthy", ["the database did not answer in 0.01 s"])
        assert len(calls) == 1
        finish.set()

        async def healthy():
            return await endpoint.health() == (200, "healthy", [])

        await until(healthy)
        monkeypatch.setattr("postroom.operations.status.readings.STALE", 0)
        await until(lambda: not finish.is_set())
        assert (await endpoint.health())[:2] == (503, "unhealthy")


@pytest.mark.parametrize("hangs", [False, True])
async def test_a_broker_that_fails_leaves_the_other_gauges(system, endpoint, monkeypatch, hangs):
    async def refuse():
        raise BrokerUnavailable("refused")

    await system.dead()
    monkeypatch.setattr(system.postroom.broker, "queues", never if hangs else refuse)
    monkeypatch.setattr("postroom.operations.status.reader._BROKER_TIMEOUT", 0.05 if hangs else 60)

    code, status, reasons = await endpoint.health()
    found = await endpoint.metrics()

    assert (code, status) == (503, "unhealthy")
    assert any(("did not answer" if hangs else "refused") in text for text in reasons)
    assert (found["broker_up{broker=default}"], found["dead_letters{route=default}"]) == (0, 1)


async def test_a_consumers_database_may_come_later(system, tmp_path):
    billing = consumer_in(tmp_path / "later" / "billing.db")

    async with monitored(system.postroom, billing) as endpoint:
        code, status, (reason,) = await endpoint.health()
        before = await endpoint.metrics()
        (tmp_path / "later").mkdir()
        await billing.store.open()
        await billing.store.migrate()
        after = await endpoint.metrics()

    assert (code, status) == (503, "unhealthy")
    assert reason.startswith("consumer billing: cannot read its database: ")
    assert (before["database_up"], before["database_up{consumer=billing}"]) == (1, 0)
    assert "dead_letters{consumer=billing}" not in before
    assert after["database_up{consumer=billing}"] == 1
    assert after["dead_letters{consumer=billing}"] == 0


async def test_the_monitor_may_start_before_the_store_is_open(system, tmp_path):
    postroom = Postroom(system.postroom.settings, observers=())

    async with monitored(postroom, consumer_in(tmp_path / "shop.db")) as endpoint:
        assert (await endpoint.health())[:2] == (503, "unhealthy")
        async with postroom:
            assert await endpoint.health() == (200, "healthy", [])
        assert (await endpoint.health())[:2] == (503, "unhealthy")


async def test_misuse_is_explained():
    postroom, registry = Postroom(Settings(store="memory:", broker="memory:")), CollectorRegistry()
    monitor = Monitor(postroom, registry=registry)

    with pytest.raises(InvalidOperation, match=r"consumers\[0\] must be"):
        Monitor(postroom, "127.0.0.1:8080")
    with pytest.raises(InvalidOperation, match="not running"):
        await monitor.metrics()
    with pytest.raises(SettingsError, match="not HOST:PORT"):
        await monitor.running("8080").__aenter__()
    async with postroom, monitor.running():
        with pytest.raises(InvalidOperation, match="already running"):
            await monitor.running().__aenter__()
        with pytest.raises(SettingsError, match="one Monitor per process"):
            await Monitor(postroom, registry=registry).running().__aenter__()
        assert b"postroom_database_up 1.0" in await monitor.metrics()
    assert list(registry.collect()) == []


async def test_without_the_extra_only_the_metrics_are_missing(system, monkeypatch):
    monkeypatch.setattr("postroom.operations.status.monitor.find_spec", lambda _: None)

    async with monitored(system.postroom) as endpoint:
        code, answer = await probing.probe(endpoint.url, "metrics")
        assert await endpoint.health() == (200, "healthy", [])

    assert code == 501
    assert "pip install 'postroom[prometheus]'" in answer["error"]


async def test_a_busy_consumer_database_is_not_down(system, tmp_path, monkeypatch):
    billing = consumer_in(tmp_path / "billing.db")
    await resources_of(system.postroom).open_store(billing.store)
    await billing.store.migrate()

    async with monitored(system.postroom, billing) as endpoint:
        monkeypatch.setattr(billing.store, "quick_stats", never)
        monkeypatch.setattr("postroom.operations.status.reader._DATABASE_TIMEOUT", 0.01)

        assert await endpoint.health() == (200, "healthy", [])
        assert (await endpoint.metrics())["database_up{consumer=billing}"] == 1
