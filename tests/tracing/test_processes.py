"""One trace from an HTTP request through a relay and two consumers, and through each broker."""

import asyncio
import json
import os
import subprocess
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from postroom import Consumer, Message, Relay, Route, Routes, SyncOutbox
from postroom.connections import sqlite3_transactions
from postroom.drivers import open_broker
from postroom.stores.sqlite import SqliteStore
from tests.system.matrix.brokers import GROUPS
from tests.system.matrix.site import pairs, site
from tests.tracing.traces import SAMPLED, TRACE_ID, is_child, remote, traces

__all__ = ["site", "traces"]

SERVERS = pairs("sqlite-rabbitmq", "sqlite-kafka", "sqlite-nats", "sqlite-redis")
EMBEDDED = pairs("sqlite-embedded")
SYSTEMS = {"amqp": "rabbitmq"}


async def create_store(path):
    store = SqliteStore(path)
    await store.open()
    await store.migrate()
    return store


@pytest.mark.parametrize("site", EMBEDDED + SERVERS, indirect=True)
async def test_the_context_survives_the_broker(site, traces, tmp_path):
    """As a plain message and as a CloudEvent."""
    topic, stop = site.place.topic, asyncio.Event()
    store, broker = await create_store(tmp_path / "shop.db"), open_broker(site.place.url)
    routes = Routes([Route(name="events", types=("event",), cloudevents="/shop")])
    loop, handled = asyncio.get_running_loop(), []
    begin = sqlite3_transactions(tmp_path / "shop.db")
    consumer = Consumer(GROUPS[0], begin=begin, store=store)

    @consumer.on("plain", "event", topic=topic)
    def handle(message, _context):
        handled.append(message)
        if len(handled) == 2:
            loop.call_soon_threadsafe(stop.set)

    messages = [Message(type=name, payload=b"", topic=topic) for name in ("plain", "event")]
    with remote(SAMPLED, "vendor=1,other=a b"), begin() as connection:
        SyncOutbox(store, routes=routes).put(connection, *messages)

    await broker.open()
    await asyncio.gather(Relay(store, broker, routes=routes).run(stop), consumer.run(broker, stop))
    await broker.close()
    await store.close()
    begin.close()

    assert len(traces.named("put")) == 2
    for created in traces.named("put"):
        children = [one for one in traces.named() if is_child(one, created)]
        assert {one.name for one in children} == {f"send {topic}", f"process {topic}"}
        for one in children:
            assert one.context.trace_state.to_header() == "vendor=1,other=a b"
            assert one.attributes["messaging.system"] == SYSTEMS.get(broker.name, broker.name)


# `make check` follows the context through each broker in one process.
@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("site", EMBEDDED + SERVERS, indirect=True)
def test_one_trace_through_four_processes(site, tmp_path):
    """The relay and the consumers export their spans only after SIGTERM."""

    async def migrate():
        await (await create_store(tmp_path / "shop.db")).close()

    asyncio.run(migrate())
    environment = {
        **{k: v for k, v in os.environ.items() if not k.startswith(("POSTROOM_", "OTEL_"))},
        "PYTHONPATH": str(Path(__file__).parents[2]),
        "POSTROOM_STORE": "sqlite:///shop.db",
        "POSTROOM_BROKER": site.place.url,
        "SHOP_TOPIC": site.place.topic,
        "SHOP_GROUPS": " ".join(GROUPS),
    }
    shop = "tests.tracing.traced_shop"

    with ExitStack() as stack:

        def start(*arguments):
            command = [sys.executable, "-m", *arguments]
            process = stack.enter_context(
                subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE)
            )
            stack.callback(process.kill)
            return process

        web, relay = start(shop, "web"), start(shop, "relay")
        billing = start("postroom", "consume", f"{shop}:billing")
        shipping = start("postroom", "consume", f"{shop}:shipping")
        with closing(HTTPConnection("127.0.0.1", int(web.stdout.readline()))) as client:
            client.request("POST", "/orders", headers={"traceparent": SAMPLED})
            assert client.getresponse().status == 204
        assert shipping.stdout.readline() == b"shipped\n"
        for process in (relay, billing, shipping):
            process.terminate()
        assert [one.wait(60) for one in (web, relay, billing, shipping)] == [0] * 4

    roles = {"web": web, "relay": relay, "billing": billing, "shipping": shipping}
    spans = {
        span["context"]["span_id"]: {**span, "label": f"{role} {span['name'].split()[0]}"}
        for role, process in roles.items()
        for span in map(json.loads, (tmp_path / f"{process.pid}.spans").read_text().splitlines())
    }

    def path(span):
        parent = spans.get(span["parent_id"])
        return (*(path(parent) if parent else ()), span["label"])

    placed = ("web POST", "web put")
    invoiced = (*placed, "billing process", "billing charge", "billing put")
    assert {span["context"]["trace_id"] for span in spans.values()} == {f"0x{TRACE_ID}"}
    assert {path(span) for span in spans.values()} >= {
        (*placed, "relay send"),
        (*invoiced, "relay send"),
        (*invoiced, "shipping process", "shipping ship"),
    }
