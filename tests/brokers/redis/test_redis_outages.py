"""Outages of a real Redis, and what a publish says of its messages meanwhile."""

import asyncio
import signal

import pytest

from postroom.errors import BrokerUnavailable, OutcomeUnknown
from postroom.lab.servers.proxy import Proxy
from tests.brokers.redis.fixtures import (
    SHORT,
    TOPIC,
    Client,
    Serve,
    ask,
    do,
    ids,
    kinds,
    message,
    opened,
    outcome,
    pings,
)
from tests.brokers.timing import publish_in_time
from tests.support.waiting import until


async def test_short_of_memory_is_unavailable_until_there_is_some(
    client: Client, serve: Serve
) -> None:
    server = serve()
    broker = await opened(client, server.url)
    assert await outcome(broker, message("a")) == [None]
    await ask(server.url, "CONFIG", "SET", "maxmemory", 1)

    [result] = await outcome(broker, message("b"))
    with pytest.raises(BrokerUnavailable, match="OOM"):
        await broker.ping()

    assert isinstance(result, BrokerUnavailable)
    assert "OOM" in result.reason
    await ask(server.url, "CONFIG", "SET", "maxmemory", 0)
    await broker.ping()
    assert await outcome(broker, message("b")) == [None]


async def test_a_replica_is_unavailable_until_it_is_the_primary(
    client: Client, serve: Serve
) -> None:
    server = serve()
    broker = await opened(client, server.url)
    await ask(server.url, "REPLICAOF", "127.0.0.1", 1)

    results = await outcome(broker, message("a", key="k"), message("b", key="k"))
    with pytest.raises(BrokerUnavailable, match="READONLY"):
        await broker.ping()

    assert kinds(results) == [BrokerUnavailable] * 2
    assert "READONLY" in str(results[0])
    await ask(server.url, "REPLICAOF", "NO", "ONE")
    await broker.ping()
    assert await outcome(broker, message("a")) == [None]


async def test_a_disk_that_cannot_be_written_is_unavailable(client: Client, serve: Serve) -> None:
    server = serve(save="3600 1")
    broker = await opened(client, server.url)
    assert server._home is not None
    (server._home / "dump.rdb").mkdir()  # what is to be replaced is a folder: every save fails
    await ask(server.url, "SET", "something", "to save")
    await ask(server.url, "BGSAVE")

    async def failed() -> bool:
        return b"rdb_last_bgsave_status:err" in await ask(server.url, "INFO", "persistence")

    await until(failed)

    [result] = await outcome(broker, message("a"))

    assert isinstance(result, BrokerUnavailable)
    assert "MISCONF" in result.reason
    assert not await pings(broker)


async def test_too_few_replicas_by_the_servers_own_rule_is_unavailable(
    client: Client, serve: Serve
) -> None:
    server = serve(min_replicas_to_write="1")
    broker = await opened(client, server.url)

    [result] = await outcome(broker, message("a"))

    assert isinstance(result, BrokerUnavailable)
    assert "NOREPLICAS" in result.reason
    assert not await pings(broker)


async def test_a_server_that_reads_its_data_is_unavailable(
    client: Client, serve: Serve, prefix: str
) -> None:
    server = serve(appendonly="no")
    broker = await opened(client, server.url, accept_losses=True)
    await asyncio.to_thread(do, server.url, *(("SET", f"key-{n}", "x" * 2000) for n in range(400)))
    await ask(server.url, "SAVE")
    server.stop()
    server._settings |= {"key-load-delay": "5000", "loading-process-events-interval-bytes": "1024"}
    starting = asyncio.create_task(asyncio.to_thread(server.start))

    async def loading() -> list[str]:
        results = await outcome(broker, message("a"))
        assert kinds(results) == [BrokerUnavailable]
        return [str(result) for result in results if "LOADING" in str(result)]

    await until(loading)
    assert not await pings(broker)

    await starting
    await until(lambda: pings(broker))
    assert await outcome(broker, message("a")) == [None]
    assert await ids(server.url, f"{prefix}:{TOPIC}") == ["a"]


async def test_a_refused_connection_is_unavailable_and_comes_back(
    client: Client, serve: Serve
) -> None:
    server = serve()
    broker = await opened(client, server.url)
    assert await outcome(broker, message("a")) == [None]
    server.stop()

    results = await outcome(broker, message("b"), message("c"))
    assert kinds(results) == [BrokerUnavailable] * 2
    assert not await pings(broker)

    server.start()
    await broker.ping()
    assert await outcome(broker, message("b")) == [None]


@pytest.mark.usefixtures("cached_layouts")
async def test_a_cut_wire_is_unknown_in_time_and_over_when_it_is_whole(
    client: Client, serve: Serve
) -> None:
    server = serve()
    with Proxy("127.0.0.1", server.port) as proxy:
        broker = await opened(client, f"redis://127.0.0.1:{proxy.port}", connect_timeout=SHORT)
        await until(lambda: pings(broker))
        assert await outcome(broker, message("a")) == [None]
        proxy.silence()

        results = await publish_in_time(broker, message("b"), message("c"), timeout=SHORT)
        assert not await pings(broker)

        assert kinds(results) == [OutcomeUnknown] * 2
        assert isinstance(results[0], OutcomeUnknown)
        assert results[0].timed_out
        proxy.restore()
        await until(lambda: pings(broker))
        assert await outcome(broker, message("b")) == [None]


@pytest.mark.usefixtures("cached_layouts")
async def test_a_hanging_server_is_unknown_and_sends_nothing_twice_by_itself(
    client: Client, serve: Serve, prefix: str
) -> None:
    server = serve()
    broker = await opened(client, server.url)
    assert await outcome(broker, message("first")) == [None]
    server.signal(signal.SIGSTOP)

    known = await outcome(broker, message("a"), message("b"), timeout=SHORT)
    unsent = await outcome(broker, message("c"), timeout=SHORT)
    server.signal(signal.SIGCONT)

    assert kinds(known) == [OutcomeUnknown] * 2
    assert kinds(unsent) == [BrokerUnavailable]
    await until(lambda: pings(broker))
    assert await outcome(broker, message("last")) == [None]
    found = await ids(server.url, f"{prefix}:{TOPIC}")
    # What the frozen server had in its buffers may come late, whole and once.
    assert [name for name in found if name not in {"a", "b"}] == ["first", "last"]
    assert [name for name in found if name in {"a", "b"}] in ([], ["a", "b"])


@pytest.mark.parametrize("end", ["reset", "killed"])
@pytest.mark.usefixtures("cached_layouts")
async def test_a_connection_that_ends_in_the_middle_is_unknown_for_what_was_written(
    client: Client, serve: Serve, prefix: str, end: str
) -> None:
    server = serve(persistent=True)
    with Proxy("127.0.0.1", server.port) as proxy:
        broker = await opened(client, f"redis://127.0.0.1:{proxy.port}", max_in_flight=10)
        assert await outcome(broker, message("first")) == [None]
        server.signal(signal.SIGSTOP)
        before = proxy.passed
        batch = [message(str(n), key="k") for n in range(30)]
        publishing = asyncio.create_task(outcome(broker, *batch))
        await until(lambda: proxy.passed > before)

        if end == "reset":
            proxy.reset()
        else:
            server.stop(how=signal.SIGKILL)
        results = await publishing

        assert kinds(results) == [OutcomeUnknown] * 10 + [BrokerUnavailable] * 20
        assert isinstance(results[0], OutcomeUnknown)
        assert not results[0].timed_out
        if end == "reset":
            server.signal(signal.SIGCONT)
        else:
            server.start()
        await until(lambda: pings(broker))
        assert await outcome(broker, *batch) == [None] * 30
        found = await ids(server.url, f"{prefix}:{TOPIC}")
        again = [str(n) for n in range(10)]
        whole = [str(n) for n in range(30)]
        assert found[0] == "first"
        assert found[1:] in (whole, again + whole)
