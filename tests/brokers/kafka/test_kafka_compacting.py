"""A Kafka that keeps only the newest message of each key: its consumers are refused."""

import asyncio
from pathlib import Path

import pytest

from postroom import IgnoreStale, events
from postroom.app import Postroom
from postroom.consumer import Consumer
from postroom.errors import SettingsError
from postroom.settings import HealthOptions, Settings
from postroom.stores.memory import MemoryStore
from tests.brokers.kafka.fixtures import Client, make_topic
from tests.cli.shop import billing_shop
from tests.support import kafka
from tests.support.waiting import until


async def test_topics_are_compacted_also_where_old_messages_are_deleted_besides(
    log: kafka.Sandbox, kafka_client: Client
) -> None:
    policies = ("delete", "compact", "compact,delete")
    names = [f"{log.prefix}{number}" for number in range(len(policies))]
    for name, policy in zip(names, policies, strict=True):
        make_topic(log.servers, name, config={"cleanup.policy": policy})
    broker = kafka_client()
    await broker.open()

    assert await broker.compacted([*names, f"{log.prefix}missing"]) == names[1:]


def test_the_doctor_names_the_compacted_topics_of_a_consumer(
    log: kafka.Sandbox, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = billing_shop(tmp_path, monkeypatch)
    topic = make_topic(log.servers, f"{log.prefix}prices", config={"cleanup.policy": "compact"})
    module = shop.path / "billing.py"
    module.write_text(module.read_text().replace("shop.order-placed", topic))
    environ = {"POSTROOM_BROKER": log.url}
    assert shop.cli("init", **environ).code == 0

    done = shop.cli("doctor", "billing:consumer", "--json", **environ)

    [found] = [one for one in done.json["findings"] if "compacts" in one["problem"]]
    assert (done.code, found["about"]) == (1, "consumer billing")
    assert f"compacts {topic}: " in found["problem"]
    assert "cleanup.policy=delete" in found["cure"]


async def test_a_consumer_of_a_compacted_topic_is_refused(log, kafka_client):
    topic = make_topic(log.servers, f"{log.prefix}prices", config={"cleanup.policy": "compact"})
    store, broker = MemoryStore(), kafka_client()
    await broker.open()
    consumer = Consumer("billing", begin=store.begin, store=store)
    consumer.on(topic)(lambda _message, _context: None)

    with pytest.raises(SettingsError, match=rf"compacts {topic}: .*accept_losses"):
        await consumer.run(broker, asyncio.Event())


@pytest.mark.parametrize(("accepted", "versions"), [(["*prices"], None), ([], IgnoreStale())])
async def test_it_starts_if_only_the_newest_message_matters(log, kafka_client, accepted, versions):
    topic = make_topic(log.servers, f"{log.prefix}prices", config={"cleanup.policy": "compact"})
    store, seen = MemoryStore(), []
    health = HealthOptions(accept_losses=accepted)
    settings = Settings(store="memory:", broker="memory:", health=health)
    postroom = Postroom(settings, store=store, broker=kafka_client(), observers=[seen.append])
    consumer = Consumer("billing", begin=store.begin, store=store, versions=versions)
    consumer.on(topic)(lambda _message, _context: None)

    async with postroom, postroom.running_consumer(consumer):
        assert await until(lambda: any(isinstance(event, events.Subscribed) for event in seen))
