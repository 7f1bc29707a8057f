"""Produce every JSON output and list its keys as `path:type`."""

import asyncio
import dataclasses
import io
import json
import logging
import os
import sqlite3
import subprocess
import sys
from contextlib import chdir, closing, contextmanager, redirect_stdout
from datetime import UTC, datetime
from functools import cache
from http.client import HTTPConnection
from pathlib import Path
from socket import socket
from types import ModuleType
from typing import get_args, get_origin, get_type_hints
from unittest.mock import patch
from urllib.parse import urlsplit

import typer

from postroom import (
    Consumer,
    Entry,
    Postroom,
    Query,
    Settings,
    Source,
    State,
    SyncOutbox,
    events,
)
from postroom.broker import Sample, TopologyPart
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.cli.main import app
from postroom.codecs import encode
from postroom.connections import sqlite3_transactions
from postroom.lane import Lane
from postroom.observe.logs import LogObserver, handler
from postroom.stores.sqlite import SqliteStore
from postroom.testing.clock import ManualClock
from postroom.testing.delivering import deliver
from tests.compat import data, databases, durable_cancellations, gaps, running, skips
from tests.compat.payload_codecs import Declared
from tests.support.waiting import until

# Run in this order, on one database. `@name` is the id of that message.
COMMANDS = """\
schema
status
doctor
audit
show @scheduled
show @json
show @waiting --route inbox:billing
dead list
dead list --from billing
dead show @dead
dead show @dead --from billing
dead show 2 --from billing
dead groups
dead groups --from billing
find
find --key Köln --limit 1
held list
held release --yes
dead discard --dry-run
dead replay --force --yes
replay @sent --dry-run
retry --yes
discard @scheduled --yes
prune --dry-run
topology --config partitions.toml --group billing=orders
topology --config kafka.toml --group billing=orders"""
OUTBOX_COMMANDS = ("init", "status", "doctor", "prune --dry-run")
# Run in this order, on another database, with consumers of an application object.
APPLICATION_COMMANDS = """\
pause billing --reason Wartung
pause --route default
status
doctor
resume billing
resume --route default
rehearse
reconcile --include-in-flight
reconcile --include-in-flight --repair --yes
prune --sent-older-than 1s --archive archive
replay --archive archive --since 1d --yes
erase --key Köln --dry-run
erase --key Köln --unsent discard --yes"""
# Run in this order, on a database with a periodic task. `TICK` is the id of its dead call.
TASK_COMMANDS = """\
status
doctor
find
show TICK
dead show TICK --from tasks
dead list --from tasks
dead replay --from tasks --allow-duplicates --yes
reprocess --from billing @handled --dry-run
replay --from billing @handled --yes
prune --allow-duplicates --dry-run"""
# Run in this order, on a database with a running attempt and a periodic task.
WORKER_COMMANDS = """\
show @long
cancel @long --timeout 1ms
trigger close_day
pause --task close_day --reason Inventur
status
resume --task close_day"""
# Run in this order, with a consumer that has a source and a codec.
SOURCE_COMMANDS = """\
topology
topology --prune
rehearse --yes
status
doctor
show 1041
show broken
dead show broken --from billing
cancel 1041 --from billing"""
# Run in this order, on a database with gaps and skipped deliveries.
LOSS_COMMANDS = """\
status
doctor
reconcile --from billing --clear-gaps --yes
audit"""
MANY_OUTBOXES_COMMANDS = (
    "pause --route default",
    "resume --route default",
    "rehearse",
    "reconcile --include-in-flight",
    "audit",
    "dead list",
    "dead groups",
    "held list",
    "dead replay --dry-run",
    "retry --dry-run",
)


def paths(value, path=""):
    if isinstance(value, dict):
        yield f"{path}:object"
        for key, item in value.items():
            yield from paths(item, f"{path}.{key.replace(' ', '_')}")
    elif isinstance(value, list):
        yield f"{path}:array"
        for item in value:
            yield from paths(item, f"{path}[]")
    else:
        yield path + {str: ":string", bool: ":boolean", type(None): ""}.get(type(value), ":number")


def keys(document):
    """Return the keys with their types. A null has no type."""
    return " ".join(sorted(set(paths(document)) - {":object"}))


def with_untyped(found):
    """Add each key without its type, so that a key that was null may have any value now."""
    return {
        subject: " ".join(f"{key} {key.rpartition(':')[0]}" for key in listed.split())
        for subject, listed in found.items()
    }


def environment():
    return {name: value for name, value in os.environ.items() if not name.startswith("POSTROOM_")}


async def fill():
    clock = ManualClock(datetime.now(UTC) - data.HOUR / 2)
    with closing(sqlite3_transactions("postroom.db")) as begin:
        async with data.opened(SqliteStore("postroom.db", clock=clock)) as store:
            await data.fill_store(store, begin, clock)
        with begin() as connection:
            readable = data.message("json", payload=b"{}", content_type="application/json")
            SyncOutbox(store).put(connection, readable)
    await fill_broker(clock)


async def fill_broker(clock):
    broker = EmbeddedBroker("postroom-broker.db", clock=clock)
    async with data.opened(broker), data.filled_broker(broker):
        pass


@cache
def _command_line():
    return typer.main.get_command(app)


def run(line):
    """Run in this process, because starting Python for each command would take too long."""
    words = [data.message(word[1:]).id if word[0] == "@" else word for word in line.split()]
    with redirect_stdout(io.StringIO()) as output:
        _command_line().main([*words, "--json"], standalone_mode=False)
    assert output.getvalue(), f"postroom {line} --json failed"
    return keys(json.loads(output.getvalue()))


def operator_commands(folder):
    variables = environment() | {"POSTROOM_BROKERS__AUDIT": "sqlite:///audit.db"}
    with chdir(folder), patch.dict(os.environ, variables, clear=True), socket() as closed:
        closed.bind(("127.0.0.1", 0))  # `topology` prints its plan although the broker is down
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        Path("kafka.toml").write_text(f'broker = "kafka://{address}"')
        Path("partitions.toml").write_text(f'broker = "redis://{address}?partitions=4"')
        found = {"init": run("init")}
        asyncio.run(fill())
        found |= {line: run(line) for line in COMMANDS.splitlines()}
        os.environ["POSTROOM_OUTBOXES__ACME"] = "sqlite:///acme.db"
        return found | {f"{line} (many outboxes)": run(line) for line in OUTBOX_COMMANDS}


@contextmanager
def importable(**attributes):
    """Provide the module `compat_shop` during the block."""
    module = sys.modules["compat_shop"] = ModuleType("compat_shop")
    vars(module).update(attributes)
    try:
        with patch.object(sys, "path", [*sys.path]):  # a command adds its working directory
            yield
    finally:
        del sys.modules["compat_shop"]


def mail_consumer(store, begin):
    """Return a consumer that has missed the sent messages, and cannot decode any."""
    mail = Consumer("mail", store=store, begin=begin)
    mail.on(data.TYPE, topic=data.TOPIC, into=data.Order)(lambda _order: None)
    return mail


def application_commands(folder):
    outputs = {}
    with (
        chdir(folder),
        patch.dict(os.environ, environment(), clear=True),
        closing(sqlite3_transactions("postroom.db")) as begin,
    ):
        asyncio.run(fill())
        shop = Postroom(Settings.load(), observers=[])
        shop.add_consumer(data.consumer("billing", shop.store, begin, []))
        shop.add_consumer(mail_consumer(shop.store, begin))
        with importable(app=shop):
            for line in APPLICATION_COMMANDS.splitlines():
                outputs[line] = run(f"--app compat_shop:app {line}")

        # `erase` has deleted the broker's dead letter, which the next commands list.
        for path in Path().glob("postroom-broker.db*"):
            path.unlink()
        asyncio.run(fill_broker(ManualClock(datetime.now(UTC) - data.HOUR / 2)))
        os.environ["POSTROOM_OUTBOXES__ACME"] = "sqlite:///acme.db"
        os.environ["POSTROOM_OUTBOXES__SHOP"] = "sqlite:///postroom.db"
        run("init")
        with importable(mail=mail_consumer(SqliteStore("postroom.db"), begin)):
            for line in MANY_OUTBOXES_COMMANDS:
                output = run(f"{line} --consumer compat_shop:mail")
                assert "outbox" in output, f"postroom {line} covered only one outbox"
                outputs[f"{line} (many outboxes)"] = output
    return outputs


async def _fill_with_tasks():
    """Store a schedule, a handled message and a dead sensitive tick; return the tick's id."""
    clock = ManualClock(datetime.now(UTC) - data.HOUR)
    store = SqliteStore("postroom.db", clock=clock)
    with closing(sqlite3_transactions("postroom.db")) as begin:
        async with Postroom(Settings(), store=store, observers=[]) as shop:
            await store.migrate()
            options = {"begin": begin, "broker": None, "poll": 0.05}
            tasks = shop.consumer("tasks", errors={ZeroDivisionError: "dead"}, **options)
            shop.periodic("10m", name="divide", sensitive=True)(lambda: 1 / 0)
            async with data.running(tasks):
                await until(store.schedules)
            clock.advance(data.HOUR / 2)
            async with data.running(tasks):
                dead = await until(lambda: shop.desk.find(Query(states=[State.DEAD])))

            data.keep(store, begin, "billing", data.message("handled"))
            billing = data.consumer("billing", store, begin, [], broker=None, keep_handled=True)
            await data.consume_until(billing)
    return dead[0].message.id


def task_commands(folder):
    with chdir(folder), patch.dict(os.environ, environment(), clear=True):
        tick_id = asyncio.run(_fill_with_tasks())
        return {line: run(line.replace("TICK", tick_id)) for line in TASK_COMMANDS.splitlines()}


async def fill_with_workers():
    """Store a running attempt, and a schedule whose first tick is decades away."""
    async with data.application("postroom.db", now=datetime.now(UTC)) as (shop, begin):
        tasks = shop.consumer("tasks", begin=begin, broker=None, poll=0.05)
        shop.periodic("36500d", name="close_day")(lambda: None)
        async with data.running(tasks):
            await until(shop.store.schedules)
        await running.hand_over(shop.store, begin)


def worker_commands(folder):
    with chdir(folder), patch.dict(os.environ, environment(), clear=True):
        asyncio.run(fill_with_workers())
        return {line: run(line) for line in WORKER_COMMANDS.splitlines()}


class _InspectedBroker(EmbeddedBroker):
    """Adds what only the drivers of servers have: a topology and samples."""

    def topology(self, _groups):
        return [TopologyPart(kind="queue", name=data.TOPIC, detail="", foreign=True)]

    async def inspect_topology(self, groups, **_):
        unused = TopologyPart(kind="binding", name="old", detail="", state="unused")
        return [*self.topology(groups), unused]

    async def apply_topology(self, _groups):
        pass

    async def remove_unused(self, _groups, **_):
        pass

    def sampling_risk(self, _group):
        return "it receives the messages"

    async def sample(self, _topics, **_):
        return [Sample(message=_DECLARED), Sample(message=_BROKEN)]


_DECLARED = encode(Declared(order_id="Köln", step=2), id="1041")
_BROKEN = dataclasses.replace(_DECLARED, id="broken", payload=b"\xff")


async def _fill_with_codec_messages(shop, billing, begin):
    """Store a waiting and a dead message, and a heartbeat that names a bottleneck."""
    async with shop:
        await shop.store.migrate()
        await deliver(billing, _BROKEN)
        data.keep(shop.store, begin, "billing", _DECLARED)
        await shop.store.record_worker(durable_cancellations.worker(datetime.now(UTC)), forget=())


def source_commands(folder):
    with (
        chdir(folder),
        patch.dict(os.environ, environment(), clear=True),
        closing(sqlite3_transactions("postroom.db")) as begin,
    ):
        shop = Postroom(Settings.load(), broker=_InspectedBroker("broker.db"), observers=[])
        billing = shop.consumer("billing", begin=begin, source=Source(topics=[data.TOPIC]))
        billing.on(Declared)(lambda _declared: None)
        asyncio.run(_fill_with_codec_messages(shop, billing, begin))
        with importable(app=shop):
            lines = SOURCE_COMMANDS.splitlines()
            return {line: run(f"--app compat_shop:app {line}") for line in lines}


async def _fill_with_losses():
    async with databases.migrated(databases.SQLITE, now=datetime.now(UTC)) as database:
        await gaps.fill(database)
        await skips.fill(database)
        with closing(sqlite3.connect("postroom.db")) as copy:
            copy.executescript(database.dump())


def loss_commands(folder):
    with (
        chdir(folder),
        patch.dict(os.environ, environment(), clear=True),
        closing(sqlite3_transactions("postroom.db")) as begin,
    ):
        asyncio.run(_fill_with_losses())
        shop = Postroom(Settings.load(), observers=[])
        shop.add_consumer(data.consumer("billing", shop.store, begin, []))
        with importable(app=shop):
            lines = LOSS_COMMANDS.splitlines()
            return {line: run(f"--app compat_shop:app {line}") for line in lines}


SHOP = """
from postroom import Consumer, Postroom
from postroom.connections import sqlite3_transactions

billing = Consumer("billing", begin=sqlite3_transactions("postroom.db"), store=Postroom().store)
billing.on("order")(lambda message, context: None)
"""


def process_commands(folder):
    """Run the commands that install signal handlers or start processes."""
    (folder / "shop.py").write_text(SHOP)
    found = {}
    for line in (
        "init --json",
        "relay --until-empty --json",
        "consume shop:billing --until-empty --json",
        "run shop:billing --until-empty --json",
        "lab --only crash-before-publish --seed 1 --json -",
    ):
        words = [sys.executable, "-m", "postroom", *line.split()]
        done = subprocess.run(
            words, cwd=folder, env=environment(), capture_output=True, text=True, check=False
        )
        assert done.stdout, f"postroom {line} failed: {done.stderr}"
        found[line] = keys(json.loads(done.stdout))
    return found


def example(kind):
    """Return a value for an event field of this type; None for an unknown type."""
    if arguments := get_args(kind):
        return (example(arguments[0]),) if get_origin(kind) is tuple else example(arguments[0])
    message = data.message("sent")
    entry = Entry(seq=1, route="default", lane=0, state=State.READY, message=message)
    values = ["x", 1, 0.5, True, data.HOUR, message, entry, Lane("default", 0, 1)]
    return ({type(one): one for one in values} | {BaseException: ValueError("x")}).get(kind)


def logs(_folder):
    """Log every event twice, so that the summary and rate limit lines appear too."""
    stream = io.StringIO()
    logger = logging.Logger("compat", logging.DEBUG)  # noqa: LOG001 - leaves global logging alone
    logger.addHandler(handler(stream, style="json"))
    observer = LogObserver(logger, burst=1, elapsed=lambda: 0.0)
    for kind in vars(events).values():
        if dataclasses.is_dataclass(kind) and events.Event in kind.__mro__[1:]:
            hints = get_type_hints(kind)
            event = kind(**{one.name: example(hints[one.name]) for one in dataclasses.fields(kind)})
            observer(event)
            observer(event)
    observer.flush()
    logger.info("not an event")
    lines = {}
    for line in map(json.loads, stream.getvalue().splitlines()):
        lines.setdefault(line.get("event", "(other loggers)"), {}).update(line)
    return {name: keys(line) for name, line in sorted(lines.items())}


def health(_folder):
    def get(url, route):
        with closing(HTTPConnection(urlsplit(url).netloc)) as connection:
            connection.request("GET", route)
            response = connection.getresponse()
            body = response.read()
        document = json.loads(body) if "json" in response.getheader("Content-Type", "") else {}
        return f"status={response.status} {keys(document)}"

    async def probe():
        health = Postroom(Settings(store="memory:", broker="memory:")).health
        found = {}
        async with health.served("127.0.0.1:0") as url:
            for kind in (events.ConsumerStarted, events.Subscribed):
                health(kind(**{name: example(hint) for name, hint in get_type_hints(kind).items()}))
                for route in ("/ready", "/live"):
                    answer = await asyncio.to_thread(get, url, route)
                    found[f"GET {route} after {kind.__name__}"] = answer
        return found

    return asyncio.run(probe())


SOURCES = {
    source.__name__: source
    for source in (
        operator_commands,
        application_commands,
        task_commands,
        worker_commands,
        source_commands,
        loss_commands,
        process_commands,
        logs,
        health,
    )
}
