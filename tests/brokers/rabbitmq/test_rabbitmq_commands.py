"""The commands, for a removed handler and for a service that only reads an existing queue."""

import asyncio
import shlex
import sys

import pytest
from pamqp import commands

from postroom.brokers.rabbitmq import frames
from postroom.message import Message
from tests.brokers.rabbitmq.fixtures import TOPIC, count, do, exchange, put, restricted
from tests.cli.shop import billing_shop

__all__ = ["exchange"]

CONSUMER = "billing:consumer"


@pytest.fixture
def shop(tmp_path, monkeypatch):
    yield billing_shop(tmp_path, monkeypatch)
    sys.modules.pop("billing", None)


def succeed(shop, *arguments):
    ended = shop.cli(*arguments)
    assert ended.code == 0, ended.out + ended.err
    return ended


def read_from(shop, queue):
    module = shop.path / "billing.py"
    text = module.read_text().replace('"billing",', f'"billing", source=Source(queue={queue!r}),')
    module.write_text(f"from postroom import Source\n{text}")


def test_status_and_topology_cure_a_removed_handler(shop, rabbit, exchange, monkeypatch):
    monkeypatch.setenv("POSTROOM_BROKER", f"{rabbit.url}?exchange={exchange}&queue_type=classic")
    succeed(shop, "topology", f"--group=billing={TOPIC},shop.withdrawn", "--apply")
    succeed(shop, "init")
    shop.put(Message(type="shop.withdrawn", key="1", payload=b"{}"), shop.order(key="1"))
    succeed(shop, "relay", "--until-empty")
    shop.cli("consume", CONSUMER, "--until-empty")

    problems = shop.cli("status", CONSUMER, "--json").json["problems"]
    [problem] = [text for text in problems if "no handler takes shop.withdrawn" in text]
    assert f"binding with `postroom topology {CONSUMER} --prune`" in problem
    assert "--prune removes 1 unused binding" in succeed(shop, "topology", CONSUMER, "--apply").out
    [binding] = succeed(shop, "topology", CONSUMER, "--prune", "--json").json["unused"]
    assert (binding["detail"], binding["state"]) == ("shop.withdrawn", "removed")
    succeed(shop, *shlex.split(problem.rpartition(": postroom ")[2].removesuffix(")")), "--yes")

    asyncio.run(put(rabbit.url, exchange, "shop.withdrawn", b"{}"))
    succeed(shop, "consume", CONSUMER, "--until-empty")
    succeed(shop, "status", CONSUMER, "--check")


def test_a_service_that_may_only_read_a_queue_is_healthy(shop, rabbit, exchange, monkeypatch):
    queue = f"theirs-{exchange}"
    read_from(shop, queue)
    monkeypatch.setattr("postroom.brokers.rabbitmq.foreign_queue._POLL_SECONDS", 0.02)
    succeed(shop, "init")
    with restricted(rabbit, read=f"^{queue}$") as url:
        monkeypatch.setenv("POSTROOM_BROKER", f"{url}?exchange={exchange}")
        assert f"does not create them: {queue}" in succeed(shop, "topology", CONSUMER).out
        [missing] = shop.cli("status", CONSUMER, "--json").json["problems"]
        assert f"its queue {queue!r} does not exist" in missing
        asyncio.run(do(rabbit.url, commands.Queue.Declare(queue=queue, durable=True)))
        fields = {frames.MESSAGE_ID: frames.short("1"), frames.TYPE: frames.short(TOPIC)}
        asyncio.run(put(rabbit.url, "", queue, b"{}", fields=fields))

        [part] = succeed(shop, "topology", CONSUMER, "--apply", "--json").json["parts"]
        [backlog] = shop.cli("status", CONSUMER, "--json").json["broker"]["queues"]
        succeed(shop, "consume", CONSUMER, "--until-empty")
        succeed(shop, "status", CONSUMER, "--check")
        [warning] = succeed(shop, "doctor", CONSUMER, "--json").json["warnings"]

    assert (part["name"], part["state"], part["foreign"]) == (queue, "found", True)
    assert (backlog["group"], backlog["ready"]) == ("billing", 1)
    assert "cannot tell whether" in warning["problem"]
    assert asyncio.run(count(rabbit.url, queue)) == 0


def test_a_route_still_gets_its_exchange(shop, rabbit, exchange, monkeypatch):
    read_from(shop, f"theirs-{exchange}")
    asyncio.run(do(rabbit.url, commands.Queue.Declare(queue=f"theirs-{exchange}", durable=True)))
    (shop.path / "postroom.toml").write_text('store = "sqlite:///shop.db"\n[[routes]]\n')
    monkeypatch.setenv("POSTROOM_BROKER", f"{rabbit.url}?exchange={exchange}")

    states = [
        succeed(shop, "topology", CONSUMER, "--json", *flags).json["parts"][0]["state"]
        for flags in ([], ["--apply"], [])
    ]

    assert states == ["missing", "created", "found"]
