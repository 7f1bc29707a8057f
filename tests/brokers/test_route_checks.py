"""`topology`, `doctor` and `status` for a service that only publishes to what others own."""

import json
import sqlite3
import sys
from contextlib import closing
from types import SimpleNamespace

import kombu
import pytest
from confluent_kafka import Producer
from typer.testing import CliRunner

from postroom import Postroom, Routes, Settings, Source
from postroom.checks.routes import RouteCheck
from postroom.cli.main import app as cli
from postroom.message import MessageType
from tests.brokers.kafka.fixtures import make_topic
from tests.support.rabbitmq import sandbox
from tests.support.servers import needed, rabbitmq_servers


@pytest.fixture(autouse=True)
def declared(monkeypatch):
    """The loaded classes, without those of other tests."""
    types = {}
    monkeypatch.setattr(sys.modules["postroom.message"], "_declared_types", types)
    return types


@pytest.fixture
def configure(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def write(broker, *routes):
        lines = ['store = "sqlite:///shop.db"', f'broker = "{broker}"']
        for route in routes:
            lines += ["[[routes]]", *(f"{key} = {json.dumps(route[key])}" for key in route)]
        (tmp_path / "postroom.toml").write_text("\n".join(lines))
        run("init")

    return write


@pytest.fixture(params=needed(rabbitmq_servers(), "RabbitMQ"))
def vhost(request):
    with sandbox(request.param.url) as own:
        yield own.url


def run(*arguments):
    return CliRunner().invoke(cli, arguments, catch_exceptions=False)


def report(*arguments):
    return json.loads(run(*arguments, "--json").stdout)


def problems(kind):
    return [finding["problem"] for finding in report("doctor")[kind]]


def states(*options):
    return {part["name"]: part["state"] for part in report("topology", *options)["parts"]}


def put(**options):
    with closing(sqlite3.connect("shop.db")) as connection, connection:
        connection.execute("begin")
        Postroom(Settings.load()).sync_outbox.put(connection, {}, **options)


def test_kafka_topics_are_known_from_routes_rows_and_classes(configure, declared, log):
    topics = [make_topic(log.servers, f"{log.prefix}{name}", partitions=3) for name in "abcd"]
    producer = Producer({"bootstrap.servers": log.servers})
    for topic in topics:
        for number in range(30):
            producer.produce(topic, b"{}", f"order-{number}")
        producer.list_topics(topic, 30)
    assert producer.flush(30) == 0
    url = f"kafka://{log.servers}?connect_timeout=30s"
    route = {"name": "orders", "types": ["order.*"], "topic": topics[0]}
    configure(url, route)
    put(type="paid", topic=topics[1])
    put(type="paid", topic=topics[2])
    declared[int] = MessageType(name="shipped", topic=topics[3])
    declared[str] = MessageType(name=f"{log.prefix}never-put")

    advice = "set partitioner=consistent_random"
    assert [advice in warning for warning in problems("warnings")] == [True] * 4
    assert run("topology", "--group", f"billing={topics[0]}").stderr.count(advice) == 4

    configure(f"{url}&partitioner=consistent_random", route)
    assert problems("warnings") == []


def test_a_topic_that_the_service_also_consumes_is_checked(declared):
    declared[int] = MessageType(name="arrived", topic="stations")
    consumer = SimpleNamespace(source=Source(topics=["stations"]))
    check = RouteCheck(routes=Routes(), rows=(), consumers=[consumer], outboxes=())

    assert check._assumed_topics(check.routes.named("default")) == {("arrived", "stations")}


def test_existing_exchanges_need_none_of_postrooms(configure, declared, vhost):
    configure(vhost, {"name": "club", "types": ["Joined", "Club.*"], "exchange": "{type}"})
    declared[int] = MessageType(name="Club.Left")

    assert states("--apply") == {"Joined": "missing", "Club.Left": "missing"}
    assert ["Joined does not exist" in problem for problem in problems("findings")] == [True]
    assert any("Club.Left does not exist" in warning for warning in problems("warnings"))

    with kombu.Connection(vhost.partition("?")[0]) as connection:
        for name in ("Joined", "Club.Left"):
            connection.channel().exchange_declare(name, "fanout", durable=True, auto_delete=False)
    assert states() == {"Joined": "found", "Club.Left": "found"}
    assert problems("findings") == report("status")["problems"] == []
    assert "no consumer" not in run("topology").stderr


def test_an_ordinary_route_still_needs_postrooms_exchange(configure, vhost):
    configure(vhost, {"name": "theirs", "types": ["a.*"], "exchange": "amq.topic"}, {})

    assert "the exchange postroom does not exist" in problems("warnings")
    assert states("--apply") == {"postroom": "created", "amq.topic": "found"}


def test_a_destination_without_known_types_is_not_called_checked(configure, vhost):
    configure(vhost, {"exchange": "{type}"})

    assert "not all destinations" in run("topology").stdout
    assert any("none of its types is known" in note for note in problems("notes"))
