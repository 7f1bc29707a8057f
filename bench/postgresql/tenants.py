"""One `postroom relay` for 100 tenant schemas, publishing to Redis.

One tenant has no tables. CPU time is measured while all are idle. Latency is measured for random
other tenants, from just before the commit until a client reads the message from Redis: first
without a backlog, then while the relay drains one tenant's backlog.
"""

import asyncio
import random
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

import psutil

from bench import fixtures
from bench.database import opened
from bench.postgresql.database import PostgresqlDatabase
from bench.postgresql.lanes import until
from bench.processes import TIMEOUT, peak_megabytes, run_commands
from bench.report import Result, quantile
from bench.scale import Scale
from postroom import Message, Outbox
from postroom.broker import Broker, Builder
from postroom.drivers import open_broker
from postroom.lab.servers import redis

RATE = 50
"""Messages a second of the other tenants together, at random times."""
_TOPIC = "probe"
_APPLICATION = "postroom-bench-tenants"
_CLIENTS = f"""
select pid from pg_stat_activity
where datname = current_database() and application_name = '{_APPLICATION}'
"""  # noqa: S608


@dataclass
class _Run:
    tenants: Sequence[PostgresqlDatabase]
    flooded: PostgresqlDatabase
    broker: Broker
    connections: int = 0
    """The most that the relay had at once."""
    put_at: dict[str, float] = field(default_factory=dict)
    latencies: list[float] = field(default_factory=list)


def measure(database: PostgresqlDatabase, scale: Scale) -> Iterator[Result]:
    """Measure the relay's connections, memory, idle CPU time and latency."""
    tenants = [replace(database, schema=f"{database.schema}_{n}") for n in range(scale.tenants - 2)]
    server = redis.RedisServer(next(iter(redis.installed().values())))
    try:
        server.start()
        asyncio.run(_migrate(tenants))
        config = database.directory / "tenants.toml"
        schemas = [database.schema, f"{database.schema}_missing", *(one.schema for one in tenants)]
        url = f"{database.url}{'&' if '?' in database.url else '?'}application_name={_APPLICATION}"
        lines = [f'broker = "{server.url}"', "[log]", 'level = "warning"', "[outboxes]"]
        lines += [f't{number} = "{url}&schema={name}"' for number, name in enumerate(schemas)]
        config.write_text("\n".join(lines))
        with run_commands([(sys.executable, "-m", "postroom", "--config", str(config), "relay")]):
            (relay,) = [one for one in psutil.Process().children() if "relay" in one.cmdline()]
            run = _Run(tenants, database, open_broker(server.url))
            results = asyncio.run(_measure(run, relay, scale))
    finally:
        server.remove()
        asyncio.run(
            database.sql(*(f"drop schema if exists {one.schema} cascade" for one in tenants))
        )
    return (
        replace(one, name=f"{scale.tenants} tenants: {one.name}{scale.suffix}") for one in results
    )


async def _migrate(tenants: Sequence[PostgresqlDatabase]) -> None:
    for tenant in tenants:
        async with opened(tenant.store()) as store:
            await store.migrate()


async def _measure(run: _Run, relay: psutil.Process, scale: Scale) -> list[Result]:
    await run.broker.open()
    assert isinstance(run.broker, Builder)
    await run.broker.apply_topology({"probe": [_TOPIC], "flood": [fixtures.topic()]})
    for tenant in run.tenants:
        await until(tenant, "select count(owner) = 64 from postroom_lane")
    background = [asyncio.create_task(one) for one in (_count_connections(run), _receive(run))]
    try:
        await asyncio.sleep(scale.tenant_idle_seconds / 6)
        relay_cpu, server_cpu = await _idle_cpu(run, relay, scale.tenant_idle_seconds)
        calm = await _latencies(run, asyncio.sleep(scale.tenant_idle_seconds / 2))
        flooded: list[float] = []
        seconds = 0.0
        for number in range(scale.tenant_rounds):
            await run.flooded.add(scale.tenant_backlog, number * scale.tenant_backlog)
            began = time.monotonic()
            flooded += await _latencies(run, _drained(run.flooded))
            seconds += time.monotonic() - began
    finally:
        for task in background:
            task.cancel()
        await asyncio.wait(background)
        await run.broker.close()
    results = [
        Result(name="most connections", value=run.connections, unit="", goal=20),
        Result(name="peak memory", value=peak_megabytes(relay.pid), unit="MB", goal=200),
        Result(name="idle CPU of the relay", value=relay_cpu, unit="% of a core", goal=10),
        Result(name="idle CPU of its PostgreSQL backends", value=server_cpu, unit="% of a core"),
    ]
    beside = f"beside a backlog of {scale.tenant_backlog:,}"
    for name, part, goal in (("p50", 0.5, None), ("p99", 0.99, 500)):
        value, baseline = (1000 * quantile(one, part) for one in (flooded, calm))
        name_ = f"{name} of {len(flooded):,} messages {beside}"
        results.append(Result(name=name_, value=value, baseline=baseline, unit="ms", goal=goal))
    rate = scale.tenant_rounds * scale.tenant_backlog / seconds
    return [*results, Result(name="rate of that backlog", value=rate, unit="messages/s")]


async def _idle_cpu(run: _Run, relay: psutil.Process, seconds: float) -> tuple[float, float]:
    """Return the percentages of the relay and its backends; 0 for a server on another machine."""
    async with run.flooded.connected() as connection:
        pids = [pid for (pid,) in await connection.fetch(_CLIENTS)]
    backends = [
        one for one in psutil.process_iter() if one.pid in pids and "postgres" in one.name()
    ]
    for process in (relay, *backends):
        process.cpu_percent()
    await asyncio.sleep(seconds)
    return relay.cpu_percent(), sum(one.cpu_percent() for one in backends if one.is_running())


async def _latencies(run: _Run, during: Any) -> list[float]:
    """Put messages while `during` runs, and return the latencies of all of them."""
    run.latencies = []
    running, chance = asyncio.ensure_future(during), random.Random(1)  # noqa: S311
    outboxes = [Outbox(tenant.store()) for tenant in run.tenants]
    async with run.flooded.unprepared() as connection:
        while not running.done():
            message = Message(type=_TOPIC, payload=b"{}")
            async with connection.transaction():
                await chance.choice(outboxes).put(connection, message)
                run.put_at[message.id] = time.monotonic()
            await asyncio.sleep(chance.expovariate(RATE))
    await running
    async with asyncio.timeout(TIMEOUT):
        while run.put_at:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    return run.latencies


async def _receive(run: _Run) -> None:
    subscription = run.broker.subscribe([_TOPIC], group="probe", prefetch=1000)
    async with subscription as deliveries, asyncio.TaskGroup() as acks:
        async for delivery in deliveries:
            with suppress(KeyError):  # a duplicate
                run.latencies.append(time.monotonic() - run.put_at.pop(delivery.message.id))
            acks.create_task(delivery.ack())


async def _drained(tenant: PostgresqlDatabase) -> None:
    async with asyncio.timeout(5 * TIMEOUT), tenant.connected() as connection:
        query = "select exists (select from postroom_outbox where state = 'ready')"
        while await connection.fetchval(query):  # noqa: ASYNC110
            await asyncio.sleep(0.5)


async def _count_connections(run: _Run) -> None:
    async with run.flooded.connected() as connection:
        while True:
            run.connections = max(run.connections, len(await connection.fetch(_CLIENTS)))
            await asyncio.sleep(0.25)
