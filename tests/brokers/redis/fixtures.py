"""What the tests of the Redis driver share, and do to a server besides what it does."""

import asyncio
import json
import re
import socket
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from postroom.broker import Delivery
from postroom.brokers.partitioned import PartitionedSubscription
from postroom.brokers.redis import RedisBroker
from postroom.brokers.redis.protocol import command
from postroom.errors import BrokerError, BrokerUnavailable
from postroom.lab.servers.redis import RedisServer
from postroom.message import Message

TOPIC = "shop.order-placed"
TIMEOUT = timedelta(seconds=10)
SHORT = timedelta(seconds=1)
SOON = timedelta(milliseconds=50)
LEASE = timedelta(seconds=1)
Client = Callable[..., RedisBroker]
Serve = Callable[..., RedisServer]
Box = AsyncIterator[Delivery]
PAGE = Path(__file__).parents[3] / "docs/drivers/redis.md"


def do(url: str, *commands: Iterable[str | bytes | int]) -> list[Any]:
    """Send commands, as a program that knows nothing of Postroom; errors are returned."""
    parts = urlsplit(url)
    with socket.create_connection((parts.hostname or "", parts.port or 0), timeout=20) as wire:
        chosen = ("SELECT", parts.path[1:] or "0")
        wire.sendall(b"".join(command(*each) for each in (chosen, *commands)))
        with wire.makefile("rb") as reader:
            return [_reply(reader) for _ in (chosen, *commands)][1:]


class Refused(Exception):
    """An error of the server."""


def _reply(reader: Any) -> Any:
    line = reader.readline()
    kind, rest = line[:1], line[1:-2]
    match kind:
        case b"+":
            return rest
        case b"-":
            return Refused(rest.decode())
        case b":":
            return int(rest)
        case b"$":
            size = int(rest)
            return None if size < 0 else reader.read(size + 2)[:-2]
        case b"*":
            count = int(rest)
            return None if count < 0 else [_reply(reader) for _ in range(count)]
        case _:
            raise EOFError(line)


async def ask(url: str, *parts: str | bytes | int) -> Any:
    """Send one command; raise what the server refuses."""
    [reply] = await asyncio.to_thread(do, url, parts)
    if isinstance(reply, Refused):
        raise reply
    return reply


def forget(url: str, prefix: str) -> None:
    """Delete every key that begins so."""
    cursor = b"0"
    while True:
        [(cursor, keys)] = do(url, ("SCAN", cursor, "MATCH", f"{prefix}*", "COUNT", 1000))
        if keys:
            do(url, ("DEL", *keys))
        if cursor == b"0":
            return


def message(name: str, *, topic: str = TOPIC, key: str | None = None, **more: Any) -> Message:
    """Return a message of this id."""
    return Message(id=name, type=TOPIC, topic=topic, payload=b"{}", key=key, **more)


def kinds(results: Iterable[BrokerError | None]) -> list[type[BrokerError] | None]:
    """Return the classes of the results."""
    return [None if result is None else type(result) for result in results]


async def outcome(
    broker: RedisBroker, *messages: Message, timeout: timedelta = TIMEOUT
) -> list[BrokerError | None]:
    """Publish, and return what the driver says of each."""
    return list(await broker.publish(messages, timeout=timeout))


async def pings(broker: RedisBroker) -> bool:
    """Say whether a publish has a chance."""
    try:
        await broker.ping()
    except BrokerUnavailable:
        return False
    return True


async def ids(url: str, stream: str) -> list[str]:
    """Return the ids of the messages in a stream."""
    return await _each(url, stream, b"id")


async def payloads(url: str, stream: str) -> list[str]:
    """Return the payloads of the messages in a stream."""
    return await _each(url, stream, b"payload")


async def _each(url: str, stream: str, field: bytes) -> list[str]:
    entries = await ask(url, "XRANGE", stream, "-", "+")
    return [dict(zip(f[::2], f[1::2], strict=True))[field].decode() for _, f in entries]


@pytest.fixture
async def broker(client: Client, redis_url: str) -> RedisBroker:
    """An open client, with everything in place for the group billing."""
    return await prepared(client, redis_url)


async def prepared(client: Client, url: str, **options: Any) -> RedisBroker:
    """Return an open client, with everything in place for the group billing."""
    made = client(url, **{"lease": LEASE, **options})
    await made.open()
    await made.apply_topology({"billing": [TOPIC]})
    return made


async def receive(box: Box) -> Delivery:
    """Return the next delivery, or fail if none comes."""
    async with asyncio.timeout(15):
        return await anext(box)


async def receive_all(box: Box) -> None:
    """Receive until there is an error."""
    while True:
        await receive(box)


@asynccontextmanager
async def billing(broker: RedisBroker, prefetch: int = 10) -> AsyncIterator[Box]:
    """Receive for the group billing."""
    async with broker.subscribe([TOPIC], group="billing", prefetch=prefetch) as box:
        yield box


async def freeze(broker: RedisBroker) -> None:
    """Stop its reads, heartbeats and leases, as in a hung process."""
    for subscription in broker._subscriptions:
        if not isinstance(subscription, PartitionedSubscription):
            await subscription.freeze()
            continue
        for task in subscription._tasks:
            task.cancel()
        for reader in subscription._readers.values():
            await reader.freeze()
            reader._heartbeat_at += 60  # it can be newer than the last renewal of the lease


async def heartbeat(broker: RedisBroker) -> None:
    """Send the next heartbeat of its only reader now."""
    [subscription] = broker._subscriptions
    await subscription._readers[0]._heartbeat()


async def holders(url: str, prefix: str) -> dict[str, int]:
    """Return who holds how many entries of the group billing, by name."""
    found = await ask(url, "XINFO", "CONSUMERS", f"{prefix}:{TOPIC}", "billing")
    named = [dict(zip(one[::2], one[1::2], strict=True)) for one in found]
    return {one[b"name"].decode(): one[b"pending"] for one in named}


@asynccontextmanager
async def client_process(url: str, prefix: str, *, how: str = "shared") -> AsyncIterator[Process]:
    """Run another process that receives for the group billing."""
    program = Path(__file__).with_name("consumer_process.py")
    arguments = (url, prefix, TOPIC, "billing", "3", str(LEASE.total_seconds()), how)
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, str(program), *arguments), stdin=PIPE, stdout=PIPE
    )
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def said(process: Process) -> str:
    """Return the id of the message that the process has received."""
    assert process.stdout is not None
    async with asyncio.timeout(15):
        found: str = json.loads(await process.stdout.readline())["id"]
        return found


@pytest.fixture(autouse=True)
def forgotten_scripts(request: pytest.FixtureRequest) -> None:
    """Let scripts be unknown to the server at first: it may have been restarted."""
    if "redis_url" in request.fixturenames:
        do(request.getfixturevalue("redis_url"), ("SCRIPT", "FLUSH"))


async def opened(client: Client, url: str, **options: Any) -> RedisBroker:
    """Return an open client that makes missing streams."""
    broker = client(url, **{"missing_stream": "create", **options})
    await broker.open()
    return broker


def rights(who: str) -> list[str]:
    """Return what the page says that this user needs."""
    [row] = re.findall(rf"^\| {who} \| (.+) \|$", PAGE.read_text(), flags=re.MULTILINE)
    return re.findall(r"\+[a-z|]+", row.replace("\\|", "|"))
