"""Drain a RabbitMQ queue of Postroom's messages, and one with the id, type and key in the body."""

import asyncio
import json
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from uuid import uuid4

import amqp
import kombu

from bench.database import opened
from bench.processes import serving
from bench.report import Result
from bench.workers.drain import (
    BASELINE,
    Run,
    RunFailed,
    Work,
    environment,
    new_database,
    python_process,
    ratios,
    sample_progress,
    summarize,
)
from bench.workers.workload import CONSUMER, PADDING, TYPE
from postroom import Message
from postroom.brokers.rabbitmq import RabbitmqBroker
from postroom.lab.servers.rabbitmq import any_server
from postroom.stores.postgresql import PostgresqlStore

_COMMAND = ("postroom", "--app", "bench.workers.foreign_app:app", "run")


def measure(server: str, count: int, rounds: int, directory: Path) -> Iterator[Result]:
    """Yield the ratios of alternating rounds."""
    names = ["own", "foreign", *(["baseline"] if BASELINE else [])]
    runs: dict[str, list[Run]] = {name: [] for name in names}
    with serving("rabbitmq", any_server) as url:
        broker = url.partition("?")[0]
        for _ in range(rounds):
            for name in names:
                runs[name].append(asyncio.run(_drain(server, broker, name, count, directory)))
            names.append(names.pop(0))
    for name, other, goal in (("foreign", "own", 0.9), ("own", "baseline", 1)):
        if other in runs:
            title = f"RabbitMQ, {count:,} messages: {name} against {other}"
            yield from ratios(title, runs[name], runs[other], goal)


async def _drain(server: str, broker: str, name: str, count: int, directory: Path) -> Run:
    exchange = f"bench-{uuid4().hex[:8]}"
    log = directory / "worker.log"
    await _fill(broker, exchange, count, is_foreign=name == "foreign")
    async with new_database(server) as (url, connection):
        await connection.execute("create table effect (n int)")
        async with opened(PostgresqlStore(url)) as store:
            await store.migrate()
        env = environment(url, name, Work())
        env["BENCH_BROKER"] = f"{broker}?exchange={exchange}&queue_type=classic"
        with python_process(_COMMAND, env, log) as process:
            return summarize(await sample_progress(connection, process, count, log), count)


async def _fill(url: str, exchange: str, count: int, *, is_foreign: bool) -> None:
    messages = list(map(_message, range(count)))
    broker = RabbitmqBroker(url, exchange=exchange, queue_type="classic")
    await broker.open()
    try:
        await broker.apply_topology({CONSUMER: [TYPE]})
        if not is_foreign and any(await broker.publish(messages, timeout=timedelta(minutes=1))):
            raise RunFailed("the broker refused a message")
    finally:
        await broker.close()
    if is_foreign:
        with kombu.Connection(url) as connection, connection.channel() as channel:
            for message in messages:
                sent = amqp.Message(
                    message.payload, content_type="application/json", delivery_mode=2
                )
                channel.basic_publish(sent, exchange, TYPE)


def _message(number: int) -> Message:
    key = f"k{number % Work().keys}"
    body = {"event_id": str(uuid4()), "kind": TYPE, "order": key, "n": number, "pad": PADDING}
    return Message(type=TYPE, topic=TYPE, key=key, payload=json.dumps(body).encode())
