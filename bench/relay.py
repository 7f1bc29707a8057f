"""Publish an outbox's backlog: `postroom run` to each broker, and Debezium to Kafka."""

import asyncio
import os
import subprocess
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import asyncpg
from confluent_kafka import OFFSET_END, Consumer, TopicPartition

from bench.apps.workload import Workload
from bench.drain import Comparison, Figures, race, timed_drain
from bench.report import ROOT, Result
from bench.service import Service, new_topic, postroom
from bench.testbed import Bench
from postroom import Outbox
from postroom.lab.async_helpers import connected
from postroom.lab.servers.postgresql import free_port
from postroom.stores.postgresql import PostgresqlStore

_BACKLOG = Workload(messages=100_000, padding=260)
_KAFKA_BACKLOG = replace(_BACKLOG, messages=400_000)
"""Long enough for Debezium's JVM to compile its hot code."""
_MAX_SECONDS = 30


def measure(bench: Bench) -> Iterator[Result]:
    """Yield each broker's rate, also for a single key."""
    cases = {}
    comparisons = []
    for broker in ("RabbitMQ", "Kafka", "NATS", "Redis"):
        cases[f"{broker}, Postroom"] = partial(publish, bench, broker, _BACKLOG)
        if bench.baseline and broker in ("RabbitMQ", "Kafka"):
            earlier = replace(_BACKLOG, is_baseline=True)
            cases[f"{broker}, baseline"] = partial(publish, bench, broker, earlier)
            comparisons.append(Comparison(f"{broker}, Postroom", f"{broker}, baseline", 1))
    one_key = replace(_BACKLOG, keys=1, messages=4_000)
    cases["RabbitMQ, one key"] = partial(publish, bench, "RabbitMQ", one_key)
    return race(bench, cases, comparisons)


def measure_debezium(bench: Bench) -> Iterator[Result]:
    """Yield the rates of a relay and of Debezium, which this installs."""
    subprocess.run([ROOT / ".ci/debezium"], check=True)
    cases = {
        "Postroom": partial(publish, bench, "Kafka", _KAFKA_BACKLOG),
        "Debezium": partial(publish, bench, "Kafka", _KAFKA_BACKLOG, by_debezium=True),
    }
    return race(bench, cases, [Comparison(*cases)])


def publish(bench: Bench, broker: str, workload: Workload, *, by_debezium: bool = False) -> Figures:
    """Time one publisher on a new backlog."""
    with new_topic(bench, broker, workload) as addressed, Service(bench, addressed) as service:
        command = _prepare_debezium(service) if by_debezium else postroom("relay", "run")
        asyncio.run(_put_backlog(service.workload))
        service.database.execute("analyze")
        service.database.execute("checkpoint")
        service.start(*command)
        if broker == "Kafka":
            return timed_drain(service, _kafka_counter(service), _MAX_SECONDS)
        sent = "select count(*) from postroom_outbox where state = 'sent'"
        return timed_drain(service, partial(service.scalar, sent), _MAX_SECONDS)


async def _put_backlog(workload: Workload) -> None:
    async with (
        connected(PostgresqlStore(workload.database)) as store,
        asyncpg.create_pool(workload.database, min_size=3, max_size=3) as pool,
    ):
        outbox = Outbox(store)
        backlog = workload.backlog(500)

        async def write() -> None:
            for messages in backlog:
                async with pool.acquire() as connection, connection.transaction():
                    await outbox.put(connection, *messages)

        await asyncio.gather(write(), write(), write())


def _kafka_counter(service: Service) -> Callable[[], int]:
    address = urlsplit(service.workload.broker).netloc
    client = Consumer({"bootstrap.servers": address, "group.id": "bench"})
    service.callback(client.close)
    topic = service.workload.topic
    numbers = client.list_topics(topic).topics[topic].partitions
    partitions = [TopicPartition(topic, number, OFFSET_END) for number in numbers]
    return lambda: sum(end.offset for end in client.offsets_for_times(partitions, timeout=10))


def _prepare_debezium(service: Service) -> tuple[str, ...]:
    """Create the replication slot, so that the backlog comes from the log; return the command."""
    slot = service.workload.topic
    database = urlsplit(service.workload.database)
    execute = service.database.execute
    execute("create publication dbz_publication for table postroom_outbox")
    execute("select pg_create_logical_replication_slot(%s, 'pgoutput')", [slot])
    # A database with an active slot cannot be dropped.
    service.callback(
        execute, "select pg_terminate_backend(active_pid, 30000) from pg_replication_slots"
    )
    worker = {
        "bootstrap.servers": urlsplit(service.workload.broker).netloc,
        "listeners": f"http://127.0.0.1:{free_port()}",
        "offset.storage.file.filename": "offsets",
        "plugin.discovery": "service_load",
        "key.converter": "org.apache.kafka.connect.storage.StringConverter",
        "value.converter": "io.debezium.converters.BinaryDataConverter",
        "producer.acks": "all",
        "producer.enable.idempotence": "true",
        "producer.batch.size": 262_144,
        "producer.linger.ms": 5,
    }
    connector = {
        "name": slot,
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "database.hostname": database.hostname,
        "database.port": database.port,
        "database.user": database.username,
        "database.password": database.password or "unused",
        "database.dbname": database.path[1:],
        "plugin.name": "pgoutput",
        "slot.name": slot,
        "snapshot.mode": "no_data",
        "table.include.list": "public.postroom_outbox",
        "topic.prefix": slot,
        "transforms": "outbox",
        "transforms.outbox.type": "io.debezium.transforms.outbox.EventRouter",
        "transforms.outbox.table.field.event.key": "key",
        "transforms.outbox.route.by.field": "topic",
        "transforms.outbox.route.topic.replacement": "${routedByValue}",
    }
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "postroom"
    libraries = max(cache.glob("debezium-*"))
    return (
        *("java", "-Xmx1g", "-cp", f"{libraries}/*"),
        "org.apache.kafka.connect.cli.ConnectStandalone",
        _write_properties(service.directory / "worker.properties", worker),
        _write_properties(service.directory / "connector.properties", connector),
    )


def _write_properties(path: Path, properties: Mapping[str, object]) -> str:
    path.write_text("".join(f"{name}={value}\n" for name, value in properties.items()))
    return str(path)
