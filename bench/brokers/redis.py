"""Redis Streams: redis-py's pipeline, and commands that were made beforehand."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from urllib.parse import urlsplit

import redis.asyncio as client

from bench.brokers.benchmark import TOPIC, BrokerBenchmark, Workload
from bench.processes import serving
from postroom.brokers.redis import RedisBroker, mapping
from postroom.brokers.redis.protocol import bulk
from postroom.brokers.redis.topology import Names
from postroom.lab.servers.redis import any_server


async def bare(workload: Workload) -> float:
    """Publish as redis-py's manual shows it, without a look at the order of keys."""
    stream = Names(workload.name).stream(TOPIC)
    server = client.Redis.from_url(workload.url)
    await server.exists(stream)  # connect
    began = time.perf_counter()
    for part in workload.parts():
        pipeline = server.pipeline(transaction=False)
        for message in part:
            pipeline.xadd(
                stream,
                {
                    "id": message.id,
                    "type": message.type,
                    "content_type": message.content_type,
                    "key": message.key or "",
                    **{f"header:{name}": text for name, text in message.headers.items()},
                    "payload": message.payload,
                },
            )
        assert len(await pipeline.execute()) == len(part)
    spent = time.perf_counter() - began
    await server.aclose()
    return len(workload.batch) / spent


async def ceiling(workload: Workload) -> float:
    """Write commands that were made beforehand, and count the lines that come back."""
    stream = Names(workload.name).stream(TOPIC)
    parts = []
    for part in workload.parts():
        made = []
        for message in part:
            count, fields = mapping.encode(message, None)
            made.append(b"*%d\r\n%b%b%b" % (count + 3, bulk(b"XADD"), bulk(stream), bulk(b"*")))
            made.append(fields)
        parts.append((b"".join(made), len(part) * 2))
    place = urlsplit(workload.url)
    reader, writer = await asyncio.open_connection(place.hostname, place.port)
    began = time.perf_counter()
    for data, lines in parts:
        writer.write(data)
        left = lines
        while left > 0:
            left -= (await reader.read(65_536)).count(b"\n")
    spent = time.perf_counter() - began
    writer.close()
    await writer.wait_closed()
    return len(workload.batch) / spent


@asynccontextmanager
async def made(url: str, name: str) -> AsyncIterator[None]:
    """Delete the stream that the first message makes."""
    yield
    await forget(url, name)


async def forget(url: str, name: str) -> None:
    """Delete all keys of that prefix."""
    server = client.Redis.from_url(url)
    async for key in server.scan_iter(f"{name}[.:]*", count=1000):
        await server.delete(key)
    await server.aclose()


async def version(url: str) -> str:
    """Return what the server says of itself."""
    server = client.Redis.from_url(url)
    said = await server.info()
    await server.aclose()
    return f"Redis {said['redis_version']}, appendonly {'on' if said['aof_enabled'] else 'off'}"


BENCHMARK = BrokerBenchmark(
    title="Redis",
    serve=partial(serving, server=any_server),
    version=version,
    made=made,
    forget=forget,
    broker=lambda url, name, **more: RedisBroker(url, prefix=name, missing_stream="create", **more),
    bare={"redis-py": bare, "commands made beforehand": ceiling},
)
ON_DISK = replace(
    BENCHMARK,
    title="Redis with appendonly",
    serve=partial(serving, server=partial(any_server, persistent=True)),
)
