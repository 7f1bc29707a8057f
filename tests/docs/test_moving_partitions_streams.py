"""A group on RabbitMQ, NATS or Redis moves between partitions while a writer never stops."""

import asyncio
import json
import subprocess
import sys
from contextlib import ExitStack

import psycopg
import pytest

from postroom import Message, SyncOutbox
from postroom.stores.postgresql import PostgresqlStore
from tests.brokers.redis.fixtures import forget
from tests.cli.shop import Shop
from tests.support import nats, rabbitmq
from tests.support.servers import nats_servers, needed, rabbitmq_servers, redis_servers
from tests.support.waiting import until

pytestmark = [pytest.mark.soak, pytest.mark.crash]

PROGRAM = """
import itertools, os, time

from psycopg_pool import ConnectionPool

from postroom import Consumer, Message, Postroom
from postroom.connections import psycopg_transactions

postroom = Postroom.from_settings()
begin = psycopg_transactions(ConnectionPool(postroom.settings.store, max_size=10, open=False))
consumer = Consumer("billing", begin=begin, store=postroom.store)
TOPIC = os.environ["TOPIC"]


@consumer.on(TOPIC)
def bill(message, context):
    row = (message.key, int(message.payload), os.getpid())
    context.connection.execute("INSERT INTO bills (key, number, pid) VALUES (%s, %s, %s)", row)


if __name__ == "__main__":
    for number in itertools.count():
        with begin() as connection:
            connection.execute("INSERT INTO orders VALUES (%s)", (number,))
            order = Message(type=TOPIC, key=str(number % 40), payload=b"%d" % number)
            postroom.sync_outbox.put(connection, order)
        time.sleep(0.04)
"""


@pytest.fixture(
    params=[
        *needed(rabbitmq_servers(), "RabbitMQ"),
        *needed(nats_servers(), "NATS"),
        *needed(redis_servers()[:1], "Redis"),
    ]
)
async def broker(request):
    """A URL with names of this test's own, and a topic."""
    url = request.param.url
    if url.startswith("amqp"):
        with rabbitmq.sandbox(url) as own:
            yield f"{own.url}?exchange=shop", "orders.placed"
        return
    sandbox = nats.sandbox(url)
    if url.startswith("nats"):
        yield f"{url}?stream={sandbox.stream}", sandbox.topic
        await sandbox.remove()
    else:
        yield f"{url}?prefix={sandbox.stream}", sandbox.topic
        forget(url, sandbox.stream)


@pytest.mark.timeout(600)  # it starts over 30 processes, one after the other
async def test_a_group_moves_while_orders_are_placed(broker, postgresql, tmp_path):
    url, topic = broker
    shop = Shop(tmp_path)
    shop.environ |= {"POSTROOM_STORE": postgresql, "POSTROOM_BROKER": url, "TOPIC": topic}
    (tmp_path / "billing.py").write_text(PROGRAM)
    apply = ("topology", "billing:consumer", "--apply")

    async def finish(process, code=0):
        out, err = await asyncio.to_thread(process.communicate, timeout=60)
        assert process.returncode == code, err
        return out + err

    with ExitStack() as stack, psycopg.connect(postgresql, autocommit=True) as database:

        def owned(process):
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        def start(*arguments, url=url):
            return owned(shop.process(*arguments, POSTROOM_BROKER=url))

        async def refusal(*flags, url):
            text = " ".join((await finish(start(*apply, *flags, url=url), code=2)).split())
            assert "postroom init" not in text
            return text

        def has_billed(process):
            return database.execute("SELECT 1 FROM bills WHERE pid = %s", (process.pid,)).rowcount

        database.execute("CREATE TABLE orders (number int)")
        database.execute("CREATE TABLE bills (at serial, key text, number int, pid int)")
        await finish(start("init"))
        await finish(start(*apply))
        command = [sys.executable, "billing.py"]
        writer = owned(subprocess.Popen(command, cwd=tmp_path, env=shop.environ))  # noqa: ASYNC220
        old = url
        for new in (f"{url}&partitions=4", f"{url}&partitions=6", url):
            relay = start("relay", url=old)
            count = 1 if old == url else 2
            consumers = [start("consume", "billing:consumer", url=old) for _ in range(count)]
            await until(lambda consumers=consumers: all(map(has_billed, consumers)))
            assert "while relays are running" in await refusal(url=new)
            relay.terminate()
            await finish(relay)
            if old != url:
                assert "while consumers are running (2)" in await refusal(url=new)
            for process in consumers:
                process.terminate()
                await finish(process)
            await finish(start("relay", "--once", url=old))
            assert "unfinished message" in await refusal("--force", url=new)

            await finish(start("consume", "billing:consumer", "--until-empty", url=old))
            assert "moved the group 'billing' from" in await finish(start(*apply, url=new))
            old = new
        assert writer.poll() is None
        writer.kill()
        writer.wait()
        await finish(start("relay", "--until-empty"))
        await finish(start("consume", "billing:consumer", "--until-empty"))

        orders = [number for (number,) in database.execute("SELECT number FROM orders")]
        bills = database.execute("SELECT key, number FROM bills ORDER BY key, at").fetchall()
    assert sorted(number for _, number in bills) == sorted(orders)
    assert bills == sorted(bills)


async def test_processes_that_join_stop_and_drain_repeat_nothing(broker, postgresql, tmp_path):
    url, topic = broker
    shop, total = Shop(tmp_path), 1000
    url += "&partitions=6"
    shop.environ |= {"POSTROOM_STORE": postgresql, "POSTROOM_BROKER": url, "TOPIC": topic}
    (tmp_path / "billing.py").write_text(PROGRAM)

    with ExitStack() as stack, psycopg.connect(postgresql, autocommit=True) as database:

        def start(*arguments):
            process = stack.enter_context(shop.process(*arguments))
            stack.callback(process.kill)
            return process

        async def finish(process):
            out, err = await asyncio.to_thread(process.communicate, timeout=120)
            assert process.returncode == 0, err
            return out

        database.execute("CREATE TABLE bills (at serial, key text, number int, pid int)")
        await finish(start("init"))
        await finish(start("topology", "billing:consumer", "--apply"))
        with database.transaction():
            orders = (Message(type=topic, key=str(n % 40), payload=b"%d" % n) for n in range(total))
            SyncOutbox(PostgresqlStore(postgresql)).put(database, *orders)
        await finish(start("relay", "--until-empty"))

        consume = ("consume", "billing:consumer", "--until-empty", "--json")
        processes = [start(*consume) for _ in range(3)]
        await until(lambda: database.execute("SELECT FROM bills OFFSET 200").rowcount)
        [pid] = database.execute("SELECT pid FROM bills ORDER BY at DESC LIMIT 1").fetchone()
        next(one for one in processes if one.pid == pid).terminate()
        processes.append(start(*consume))
        summaries = [json.loads(await finish(one)) for one in processes]

        bills = database.execute("SELECT number FROM bills ORDER BY key::int, at").fetchall()
    assert [number for (number,) in bills] == sorted(range(total), key=lambda n: n % 40)
    assert sum(one["duplicates"] for one in summaries) == 0
