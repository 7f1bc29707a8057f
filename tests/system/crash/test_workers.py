"""`postroom run --workers 3` under SIGKILL: no orphan, and nothing lost, repeated or reordered."""

import os
import random
import re
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.parse import quote

import psutil
import pytest

from postroom import Message, Postroom, Settings
from postroom.connections import sqlite3_transactions
from tests.cli.service import service
from tests.cli.shop import Shop
from tests.system.matrix.brokers import Place
from tests.system.matrix.site import pairs, site
from tests.system.matrix.worker import CONSUMER

__all__ = ["site"]

pytestmark = pytest.mark.crash

KEYS = 10
MAX_BACKLOG = 150
"""The producer waits beyond it; on a slow machine the workers would otherwise never catch up."""
COMMAND = "run effects:consumer --workers 3 --listen 127.0.0.1:0"
SETTINGS = """
store = "{store}"
broker = "{broker}"

[relay]
poll = "50ms"
lease = "{lease}ms"
renewal = "250ms"
publish_timeout = "{publish_timeout}ms"

[[routes]]
name = "orders"
types = ["shop.*"]
topic = "{topic}"
"""
APPLICATION = """
import ctypes, os, time
from pathlib import Path

from postroom import Consumer, Postroom

{begin}
# The test's kills must not count as crashes that a message causes.
consumer = Consumer("{name}", begin=begin, store=Postroom.from_settings().store, starts=100)

@consumer.on("shop.order-placed")
def record(message, context):
    number = int(message.payload)
    execute(context.connection, f"insert into effect (amount) values ({{number}})")
    if (hang := Path(f"hang-{{number}}")).exists():
        hang.write_text(str(os.getpid()))
        hang.rename(f"hanging-{{number}}")
        ctypes.PyDLL(None).sleep(600)  # keeps the GIL
    time.sleep({seconds})
"""
SQLITE = """
import sqlite3
from postroom.connections import sqlite3_transactions
begin, execute = sqlite3_transactions("billing.db"), sqlite3.Connection.execute
"""
POSTGRESQL = """
import sqlalchemy as sa
engine = sa.create_engine({url!r}, connect_args={{"options": {options!r}}})
begin, execute = engine.begin, sa.Connection.exec_driver_sql
"""


def deploy(folder, place, store, begin, *, lease, seconds):
    """Write the settings and the application; return the outbox."""
    config = folder / "postroom.toml"
    times = {"lease": lease, "publish_timeout": lease - 250}
    config.write_text(SETTINGS.format(store=store, broker=place.url, topic=place.topic, **times))
    source = APPLICATION.format(begin=begin, name=CONSUMER, seconds=seconds)
    (folder / "effects.py").write_text(source)
    return Postroom(Settings.load(config, {})).sync_outbox


def orders(start, end):
    return [
        Message(type="shop.order-placed", key=f"key-{number % KEYS}", payload=b"%d" % number)
        for number in range(start, end)
    ]


def effects(site):
    return [number for (number,) in site.database.query("select amount from effect order by place")]


def count_effects(site):
    ((count,),) = site.database.query("select count(distinct amount) from effect")
    return count


def assert_once_and_in_order(numbers, total):
    for key in range(KEYS):
        assert [number for number in numbers if number % KEYS == key] == [*range(key, total, KEYS)]


def handled(running):
    series = re.findall(r"(?m)^postroom_\w*handled_total\S* (\S+)", running.get("/metrics")[1])
    return sum(map(float, series))


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere a worker needs the GIL to exit")
@pytest.mark.parametrize("site", pairs("sqlite-embedded"), indirect=True)
def test_a_worker_and_then_the_supervisor_are_killed_in_a_handler(site, tmp_path):
    outbox = deploy(tmp_path, site.place, "sqlite:///billing.db", SQLITE, lease=1000, seconds=0)

    def put(start, end):
        with closing(sqlite3_transactions(tmp_path / "billing.db")) as begin, begin() as connection:
            outbox.put(connection, *orders(start, end))

    def hang_at(number):
        (tmp_path / f"hang-{number}").touch()
        put(number - 15, number + 15)
        running.until((tmp_path / f"hanging-{number}").exists)
        return int((tmp_path / f"hanging-{number}").read_text())

    with service(Shop(tmp_path), COMMAND) as running:
        running.ready_workers()
        put(0, 30)
        running.until(lambda: handled(running) == 30)
        os.kill(victim := hang_at(45), signal.SIGKILL)
        assert len(running.ready_workers(without=victim)) == 3
        assert handled(running) >= 30
        hang_at(75)
        assert running.kill() == 3
    with service(Shop(tmp_path), "run effects:consumer --until-empty") as running:
        assert running.process.wait(120) == 0, running.output

    assert_once_and_in_order(effects(site), 90)


def on_postgresql(broker, option=""):
    (pair,) = pairs(f"postgresql-{broker}")
    return pytest.param(*pair.values, option, id=f"{pair.id}{option}", marks=pair.marks)


@pytest.mark.soak
@pytest.mark.xdist_group("workers")  # each keeps a core busy
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("site", "option"),
    [
        on_postgresql("rabbitmq"),
        on_postgresql("rabbitmq", "&partitions=6"),
        on_postgresql("kafka"),
        on_postgresql("nats"),
        on_postgresql("nats", "&partitions=6"),
        on_postgresql("redis"),
        on_postgresql("redis", "&partitions=6"),
        on_postgresql("servicebus"),
        on_postgresql("sqs"),
    ],
    indirect=["site"],
)
@pytest.mark.one_case
def test_random_kills_under_load(site, option, tmp_path):
    place, sandbox = Place(site.place.url + option, site.place.topic), site.database.place
    place.prepare()
    url = sandbox.url.replace("postgresql:", "postgresql+psycopg:")
    begin = POSTGRESQL.format(url=url, options=sandbox.options)
    store = f"{sandbox.url}?schema={quote(sandbox.schema)}"
    outbox = deploy(tmp_path, place, store, begin, lease=3000, seconds=0.03)
    engine, stop = sandbox.engine("psycopg"), threading.Event()
    # On SQS, each message of a key takes one request to publish and one to delete.
    interval = 2 if place.url.startswith("sqs:") else 0.5

    def produce():
        total = 0
        while not stop.wait(interval):
            if total - count_effects(site) >= MAX_BACKLOG:
                continue
            with engine.begin() as connection:
                outbox.put(connection, *orders(total, total + 30))
            total += 30
        return total

    def wait_for_progress():
        before = count_effects(site)
        running.until(lambda: count_effects(site) > before + 30)
        time.sleep(random.random() / 10)  # noqa: S311

    with ThreadPoolExecutor() as pool:
        producing = pool.submit(produce)
        try:
            for _ in range(2):
                with service(Shop(tmp_path), COMMAND) as running:
                    # Each worker in turn, which includes a single active consumer.
                    for victim in random.sample(running.ready_workers(), 3):
                        wait_for_progress()
                        counted = handled(running)
                        os.kill(victim, signal.SIGKILL)
                        running.until(lambda pid=victim: not psutil.pid_exists(pid))
                        assert handled(running) >= counted > 0
                    wait_for_progress()
                    assert running.kill() > 0
        finally:
            stop.set()
    total = producing.result() + KEYS
    with engine.begin() as connection:  # each key's last message follows all its redeliveries
        outbox.put(connection, *orders(total - KEYS, total))
    engine.dispose()
    with service(Shop(tmp_path), COMMAND) as running:
        running.ready_workers()
        running.until(lambda: count_effects(site) == total)
        assert running.stop() == 0, running.output

    sys.stdout.write(f"{total} messages\n")
    assert_once_and_in_order(effects(site), total)
