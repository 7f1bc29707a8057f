"""A Kafka that keeps only the newest message of each key: who reads such topics is told."""

from pathlib import Path

import pytest

from postroom import events
from postroom.app import Postroom
from postroom.consumer import Consumer
from postroom.settings import Settings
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
    assert (done.code, found["about"]) == (1, "broker default")
    assert f"it compacts {topic}: " in found["problem"]
    assert "cleanup.policy=delete" in found["cure"]


async def test_a_consumer_of_a_compacted_topic_warns_once_when_it_starts(
    log: kafka.Sandbox, kafka_client: Client
) -> None:
    topic = make_topic(log.servers, f"{log.prefix}prices", config={"cleanup.policy": "compact"})
    store, warned = MemoryStore(), list[str]()

    def note(event: events.Event) -> None:
        if isinstance(event, events.Warned):
            warned.append(event.problem)

    settings = Settings(store="memory:", broker="memory:")
    postroom = Postroom(settings, store=store, broker=kafka_client(), observers=[note])
    consumer = Consumer("billing", begin=store.begin, store=store)
    consumer.on(topic)(lambda _message, _context: None)

    async with postroom, postroom.running_consumer(consumer):
        await until(lambda: warned)

    assert [f"it compacts {topic}: " in problem for problem in warned] == [True]
