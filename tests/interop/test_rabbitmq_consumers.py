"""Unchanged Spring AMQP and NestJS consumers receive from a relay that is killed repeatedly."""

import os
import shutil
import subprocess
import sys
from collections import defaultdict
from contextlib import contextmanager
from pathlib import Path

import msgspec
import psycopg
import pytest

from postroom import Codec, Postroom, Route, message
from postroom.lab.servers import java
from tests.brokers.rabbitmq.fixtures import restricted
from tests.support import postgresql
from tests.support.rabbitmq import sandbox
from tests.support.servers import missing, needed, postgresql_servers, rabbitmq_servers
from tests.support.waiting import until

pytestmark = [pytest.mark.soak, pytest.mark.crash, pytest.mark.timeout(900)]

HERE = Path(__file__).parent
KEYS, KILLS, TRANSACTIONS_PER_KILL = 20, 5, 100
APPLICATION = """
from postroom import Postroom, Route
from postroom.relay import RelayOptions

app = Postroom.from_url(
    {database!r},
    broker={broker!r},
    routes=[Route(**{destination!r})],
    relay=RelayOptions(lease="4s", renewal="1s", publish_timeout="3s"),
)
"""


class Order(msgspec.Struct, rename="camel"):
    order_id: str
    number: int


@message("order.placed", key="order_id")
class SpringOrder(Order):
    pass


@message(
    "order_placed",
    key="order_id",
    codec=Codec(encode=lambda event, sent: {"pattern": sent.type, "data": event}),
)
class NestOrder(Order):
    pass


@pytest.fixture(params=needed(rabbitmq_servers(), "RabbitMQ"))
def vhost(request):
    with sandbox(request.param.url) as own:
        yield own


@pytest.fixture(params=needed(postgresql_servers()[:1], "PostgreSQL"))
def database(request):
    with postgresql.database(request.param.url) as url:
        yield url


async def test_spring_amqp_receives_every_committed_event(tmp_path, database, vhost):
    libraries = java.installed("spring-amqp-*/spring-rabbit-*.jar")
    if libraries is None:
        missing("Spring AMQP")
    command = java.command(libraries, str(HERE / "com/example/OrderConsumer.java"), vhost.url)
    options = {
        "headers": {"__TypeId__": "com.example.OrderPlaced"},
        "properties": {"content_encoding": "UTF-8", "priority": 0, "type": None},
    }

    with (
        running(command, tmp_path, "consumer"),
        restricted(vhost, read="^$", write="^orders$") as url,
    ):
        committed = await publish(
            tmp_path, database, url, {"exchange": "orders"}, SpringOrder, **options
        )

    assert by_key(received(tmp_path)) == by_key(committed)


async def test_nestjs_receives_every_committed_event(tmp_path, database, vhost, monkeypatch):
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    modules = cache / "postroom/nestjs/node_modules"
    if shutil.which("node") is None or not modules.exists():
        missing("NestJS")
    monkeypatch.setenv("NODE_PATH", str(modules))
    command = ["node", str(HERE / "nestjs/consumer.js"), vhost.url]

    with (
        running(command, tmp_path, "consumer"),
        restricted(vhost, read="^$", write="^amq.default$") as url,
    ):
        committed = await publish(tmp_path, database, url, {"queue": "orders_queue"}, NestOrder)

    assert by_key(received(tmp_path)) == by_key(committed)


async def publish(folder, database, broker, destination, order_class, **options):
    """Kill each relay during a backlog; return the committed events once all have arrived."""
    source = APPLICATION.format(database=database, broker=broker, destination=destination)
    (folder / "shop.py").write_text(source)
    relay = [sys.executable, "-m", "postroom", "--app", "shop:app", "relay"]
    committed = []
    await until(lambda: "ready" in (folder / "consumer.log").read_text().splitlines(), within=180)
    async with Postroom.from_url(database, broker=broker, routes=[Route(**destination)]) as app:
        await app.store.migrate()
        for kill in range(KILLS):
            earlier = len(committed)
            with psycopg.connect(database, autocommit=True) as connection:
                for number in range(
                    kill * TRANSACTIONS_PER_KILL, (kill + 1) * TRANSACTIONS_PER_KILL
                ):
                    orders = [(f"order-{key}", number) for key in range(KEYS)]
                    is_rolled_back = number % 5 == 0
                    with connection.transaction(force_rollback=is_rolled_back):
                        for order in orders:
                            app.sync_outbox.put(connection, order_class(*order), **options)
                    committed += [] if is_rolled_back else orders
            with running(relay, folder, "relay") as process:
                await wait_for(folder, process, earlier + 5 * KEYS)
    with running(relay, folder, "relay") as process:
        await wait_for(folder, process, len(committed))
    return committed


@contextmanager
def running(command, folder, name):
    """Run a process with its output in NAME.log, and end it with SIGKILL."""
    with (
        (folder / f"{name}.log").open("ab") as log,
        subprocess.Popen(command, cwd=folder, stdout=log) as process,
    ):
        try:
            yield process
        finally:
            process.kill()


async def wait_for(folder, relay, count):
    await until(lambda: len(received(folder)) >= count or relay.poll() is not None, within=180)
    assert relay.poll() is None


def received(folder):
    """Return the first arrival of each event, because these consumers have no inbox."""
    *lines, _unfinished = (folder / "consumer.log").read_text().split("\n")
    fields = (line.split() for line in dict.fromkeys(lines) if line != "ready")
    return [(key, int(number)) for key, number in fields]


def by_key(orders):
    numbers = defaultdict(list)
    for key, number in orders:
        numbers[key].append(number)
    return numbers
