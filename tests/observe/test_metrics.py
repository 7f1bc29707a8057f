"""The values of the metrics, in Prometheus and in OpenTelemetry."""

import asyncio
import os
import re
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from prometheus_client import REGISTRY, CollectorRegistry, Counter

from postroom import Backoff, Message, RetryPolicy
from postroom._internal.clock import to_micros
from postroom.observe.metrics import BUCKETS, METRICS
from postroom.operations import Monitor, Selection
from postroom.operations.status.gauges import MAX_NAMES
from tests.observe.monitored import Endpoint, consumer_in, monitored, samples
from tests.operations.system import ACTOR, DAY, recent
from tests.support.waiting import until

AT_ONCE = Backoff(initial=timedelta(milliseconds=1), maximum=timedelta(milliseconds=1))


def nonzero(found):
    return {
        series: value
        for series, value in found.items()
        if value and not re.search("_seconds|_created", series)
    }


async def test_gauges_and_relay_counters(system, endpoint):
    await system.fill()
    (parked,) = await system.operations.blocked_keys()

    assert nonzero(await endpoint.metrics()) == {
        f"blocking_dead_letter{{message_id={parked.head.message.id},route=parcels}}": 1,
        "database_up": 1,
        "broker_up{broker=default}": 1,
        "broker_up{broker=audit}": 1,
        "outbox_messages{route=parcels,state=held}": 1,
        "inbox_messages{consumer=billing,state=waiting}": 1,
        "dead_letters{route=default}": 2,
        "dead_letters{route=parcels}": 1,
        "dead_letters{consumer=billing}": 1,
        "dead_letters{broker=default,consumer=billing}": 1,
        "held_keys{route=parcels}": 1,
        "problems{code=dead_letters,route=default}": 1,
        "problems{code=dead_letters,route=parcels}": 2,
        "problems{code=dead_letters,consumer=billing}": 2,
        "problems{code=handler_failing,consumer=billing}": 1,
        "problems{code=no_relay}": 1,
        "problems{code=no_subscription}": 1,
        "problems{code=no_worker,consumer=billing}": 1,
        "sent_total{route=default}": 1,
        "dead_total{route=default}": 2,
        "dead_total{route=parcels}": 1,
    }


async def test_ages(system, endpoint):
    await system.fill()
    system.age(2)

    found = await endpoint.metrics()

    two_days = pytest.approx(2 * DAY.total_seconds(), abs=600)
    assert found["outbox_oldest_age_seconds{route=parcels}"] == two_days
    assert found["outbox_oldest_age_seconds{route=default}"] == 0
    assert found["inbox_oldest_age_seconds{consumer=billing}"] == two_days
    assert found["dead_letters_oldest_age_seconds{route=default}"] == two_days
    assert found["dead_letters_oldest_age_seconds{consumer=billing}"] == two_days
    assert 0 < found["dead_letters_oldest_age_seconds{broker=default,consumer=billing}"] < 600


async def test_repairs_bring_gauges_back_to_zero_rather_than_removing_them(system, endpoint):
    await system.dead()
    await system.operations.discard_dead(Selection()).apply(actor=ACTOR)

    found = await endpoint.metrics()

    assert found["dead_letters{route=default}"] == 0
    assert found["dead_letters_oldest_age_seconds{route=default}"] == 0


async def test_relays_and_pauses_come_from_the_heartbeats(system, endpoint):
    for name, reachable in (("a", True), ("b", False)):
        routes = {"default": True, "parcels": reachable}
        await system.postroom.store.lease(name, routes=routes, lease=DAY, renewal=DAY / 9)

    found = await endpoint.metrics()

    assert found["relays{route=default}"] == 2
    assert (found["route_paused{route=default}"], found["route_paused{route=parcels}"]) == (0, 1)


@pytest.mark.parametrize(("scheduled", "bucket"), [(False, "+Inf"), (True, "1800.0")])
async def test_commit_to_sent_starts_when_a_message_is_due(system, endpoint, scheduled, bucket):
    with system._begin() as connection:
        system.postroom.sync_outbox.put(connection, Message(type="order", payload=b""))
    due = to_micros(datetime.now(UTC) - timedelta(minutes=10)) if scheduled else None
    system.age(1)
    system.sql("update postroom_outbox set deliver_at = ?", due)

    await system.publish()

    found = await endpoint.metrics()
    filled = [
        bound
        for bound in (*map(str, BUCKETS), "+Inf")
        if found[f"commit_to_sent_seconds_bucket{{le={bound},route=default}}"]
    ]
    assert filled[0] == bucket


async def test_consumer_counters_and_handler_times(system, tmp_path):
    billing = consumer_in(tmp_path / "shop.db", retry=RetryPolicy(max_attempts=2, backoff=AT_ONCE))

    @billing.on("order")
    def bill(message, _context):
        assert message.payload == b"good"

    postroom = system.postroom
    async with monitored(postroom, billing) as endpoint, postroom.running_consumer(billing):
        before = await endpoint.metrics()
        good, _ = await system.publish(
            *(Message(type="order", payload=text) for text in (b"good", b"bad"))
        )
        await system.operations.replay_sent(recent(ids=[good])).apply(actor=ACTOR)
        await system.publish()

        async def finished():
            found = await endpoint.metrics()
            names = ("duplicates", "dead_lettered")
            return all(found[f"{name}_total{{consumer=billing}}"] for name in names) and found

        after = await until(finished)

    counters = ("handled", "duplicates", "handler_retried", "dead_lettered")
    assert [before[f"{name}_total{{consumer=billing}}"] for name in counters] == [0] * 4
    assert [after[f"{name}_total{{consumer=billing}}"] for name in counters] == [1] * 4
    (runs,) = (series for series in after if series.startswith("handler_duration_seconds_count"))
    assert re.search(r"consumer=billing,handler=\S*bill}", runs)
    assert after[runs] == 3


async def test_labels_are_bounded_and_stay_text(system, endpoint):
    odd = '"a\\b"\n} 1'
    for route in (odd, *(f"a{number}" for number in range(MAX_NAMES + 49))):
        system.sql(
            "insert into postroom_outbox (id, route, lane, state, created_at, type, topic,"
            " content_type, payload) values ('1', ?, 0, 'ready', 1, 't', 't', 'x', x'')",
            route,
        )

    found = await endpoint.metrics()

    ready = {
        name: value for name, value in found.items() if re.match("outbox.*ready", name, re.DOTALL)
    }
    assert len(ready) == MAX_NAMES + 3
    assert ready["outbox_messages{route=_other,state=ready}"] == 50
    assert ready["outbox_messages{route=parcels,state=ready}"] == 0
    assert ready[f"outbox_messages{{route={odd},state=ready}}"] == 1


async def test_the_applications_registry_and_endpoint_get_both_sets_of_metrics(system):
    registry = CollectorRegistry()
    Counter("shop_orders", "Orders.", registry=registry).inc()
    await system.dead()

    async with Monitor(system.postroom, registry=registry).running("127.0.0.1:0") as url:
        labels = {"route": "default"}
        assert await until(lambda: registry.get_sample_value("postroom_dead_letters", labels)) == 1
        assert (await Endpoint(url).metrics())["shop_orders_total"] == 1


def exported(reader):
    """Return OpenTelemetry's data points in the form of `samples`."""
    found = {}
    for metric in reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics:
        (ours,) = (one for one in METRICS if one.name == metric.name)
        assert metric.unit == ("s" if ours.seconds else "")
        for point in metric.data.data_points:
            labels = ",".join(f"{name}={text}" for name, text in sorted(point.attributes.items()))
            name, labels = (
                ours.prometheus_name.removeprefix("postroom_"),
                labels and f"{{{labels}}}",
            )
            if ours.kind == "histogram":
                assert point.explicit_bounds == BUCKETS
                found[f"{name}_count{labels}"] = point.count
            else:
                found[name + labels] = point.value
    return found


async def test_opentelemetry_gets_the_same_values_also_from_a_second_monitor(system):
    reader = InMemoryMetricReader()
    provider = MeterProvider([reader], shutdown_on_exit=False)
    options = {"registry": CollectorRegistry(), "meter_provider": provider}
    async with Monitor(system.postroom, **options).running():
        pass

    monitor = Monitor(system.postroom, **options)
    async with monitor.running():
        await system.fill()
        await monitor.health()  # may share a reading that began earlier
        prometheus = samples((await monitor.metrics()).decode())
        otel = await asyncio.to_thread(exported, reader)

    assert nonzero(otel) == nonzero(prometheus)
    assert otel["commit_to_sent_seconds_count{route=default}"] == 1
    assert otel["dead_letters_oldest_age_seconds{route=default}"] > 0
    assert "database_up" not in exported(reader)


async def test_a_meter_provider_replaces_the_default_registry(system):
    """Its Prometheus exporter uses that registry, where each series would then appear twice."""
    provider = MeterProvider(shutdown_on_exit=False)

    for options, expected in (({}, 1), ({"meter_provider": provider}, None)):
        async with (monitor := Monitor(system.postroom, **options)).running():
            assert b"postroom_database_up 1.0" in await monitor.metrics()
            assert REGISTRY.get_sample_value("postroom_database_up") == expected


WORKER = """
import asyncio, sys
from postroom import Message, Postroom, Settings
from postroom.connections import sqlite3_transactions
from postroom.operations import Monitor

async def main():
    settings = Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db")
    async with Postroom(settings) as postroom, (monitor := Monitor(postroom)).running():
        with sqlite3_transactions("shop.db")() as connection:
            postroom.sync_outbox.put(connection, Message(type="order", payload=b""))
        relay = postroom.relay()
        await relay.step()
        await relay.leave()
        sys.stdout.buffer.write(await monitor.metrics())

asyncio.run(main())
"""


@pytest.mark.soak
async def test_workers_share_counters_but_do_not_add_up_gauges(system, tmp_path):
    await system.dead()
    (tmp_path / "metrics").mkdir()

    def work():
        environ = {**os.environ, "PROMETHEUS_MULTIPROC_DIR": str(tmp_path / "metrics")}
        command = [sys.executable, "-c", WORKER]
        return samples(subprocess.check_output(command, cwd=tmp_path, env=environ, text=True))

    _, found = work(), work()

    assert found["sent_total{route=default}"] == 2
    assert found["commit_to_sent_seconds_count{route=default}"] == 2
    assert found["dead_letters{route=default}"] == 1


def test_the_reference_lists_every_metric_with_its_labels():
    page = (Path(__file__).parents[2] / "docs/reference/metrics.md").read_text()

    rows = re.findall(r"^\| `(postroom_\w+)` \| `([\w.]+)` \| (.*?) \|", page, re.MULTILINE)

    assert {name: (otel, tuple(re.findall(r"`(\w+)`", text))) for name, otel, text in rows} == {
        one.prometheus_name: (one.name, one.labels) for one in METRICS
    }
