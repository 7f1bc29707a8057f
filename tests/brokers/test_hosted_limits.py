"""Limits and defaults of hosted brokers are refused, handled or reported."""

import pytest

from postroom.brokers.kafka import producer
from postroom.drivers import open_broker
from postroom.errors import SettingsError


def test_a_duplicate_window_below_azures_minimum_is_refused():
    open_broker("servicebus://shop?duplicate_window=20s")

    with pytest.raises(SettingsError, match="at least 20s"):
        open_broker("servicebus://shop?duplicate_window=19s")


async def test_a_partitioned_servicebus_entity_is_reported(bus):
    bus.create(topic={"enable_partitioning": True})
    broker = await bus.broker(url=bus.url)

    problems = await broker.check_subscription("billing", [bus.topic], repair=False)

    assert any("is partitioned" in report.problem for report in problems)


@pytest.mark.parametrize(
    ("url", "timeout"),
    [
        ("kafka://localhost", 10_000),
        ("kafka+ssl://shop.servicebus.windows.net:9093", 60_000),
        ("kafka+ssl://$ConnectionString:secret@localhost:9093", 60_000),
        ("kafka+ssl://shop.servicebus.windows.net:9093?request.timeout.ms=30000", 30_000),
    ],
)
def test_event_hubs_gets_a_longer_request_timeout(monkeypatch, url, timeout):
    configs = []
    monkeypatch.setattr(producer, "Producer", configs.append)

    producer.BatchProducer(open_broker(url)._config, batch_bytes=1, lifetime=1, unbatched=False)

    assert int(configs[0]["request.timeout.ms"]) == timeout <= configs[0]["socket.timeout.ms"]
