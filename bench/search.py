"""Searches and scrapes among many sent rows, and what their index costs a put and a relay."""

import asyncio
import sqlite3
import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, closing
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from pathlib import Path
from urllib.request import ProxyHandler, build_opener
from uuid import uuid4

from bench import fixtures
from bench.postgresql.database import PostgresqlDatabase, prepared
from bench.report import Result, compared
from bench.scale import Scale
from postroom import Outbox, Postroom, Settings, SyncOutbox
from postroom.message import Message
from postroom.operations import Monitor, Operations, Search
from postroom.outcome import sent
from postroom.store import Store
from postroom.stores.sqlite import SqliteStore

PER_KEY = 4
"""The messages of one order; they share its key and correlation id."""
DAYS = 6
PAYLOAD = b'{"lines":[%s]}' % b",".join(
    b'{"product":"article-%04d","quantity":1,"price":"19.90","currency":"EUR"}' % number
    for number in range(7)
)
"""About 500 bytes."""
_COLUMNS = (
    "insert into postroom_outbox (id, route, lane, state, created_at, settled_at, key, type, "
    "topic, content_type, headers, payload) select '01950000-0000-7000-8000-' || {digits}, "
    "'default', n % 64, 'sent', {start} + n * {step}, {start} + n * {step} + 2000, "
    "'order-' || (n / {per_key}), '{topic}', '{topic}', 'application/json', "
    """'{{"traceparent":"00-4bf92f3577b34da6a3ce' || {digits} || '-00f067aa0ba902b7-01",' || """
    """'"correlation-id":"checkout-' || (n / {per_key}) || '"}}', {payload} from {numbers}"""
)
_WITHOUT = ("drop index postroom_outbox_sent_key", "drop table postroom_failure")
_LOOKS = 5
_PUTS = 50
_BATCH = 500

Put = Callable[[Sequence[Message]], Awaitable[None]]
"""Commits the messages in one transaction, without waiting for the disk."""


@dataclass(frozen=True, slots=True)
class _Outbox:
    store: Store
    put: Put


def fill_sqlite(path: Path, count: int) -> None:
    """Create a database with this many rows that were sent over the last six days."""
    asyncio.run(fixtures.new_outbox(path, iter(())))
    numbers = (
        "(with recursive series (n) as (select 0 union all select n + 1 from series "  # noqa: S608
        f"where n + 1 < {count}) select n from series)"
    )
    sql = _fill(count, digits="printf('%012x', n)", payload="?", numbers=numbers)
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("pragma journal_mode = off")
        connection.execute(sql, [PAYLOAD])
        connection.execute("pragma journal_mode = wal")


async def fill_postgresql(database: PostgresqlDatabase, count: int) -> None:
    """Add this many rows that were sent over the last six days."""
    numbers = f"generate_series(0, cast({count - 1} as bigint)) as n"
    async with database.connected() as connection:
        await connection.execute(
            _fill(count, digits="lpad(to_hex(n), 12, '0')", payload="$1", numbers=numbers), PAYLOAD
        )
    await database.sql("vacuum analyze postroom_outbox")
    await database.flush()


def _fill(count: int, **parts: str) -> str:
    span = DAYS * 86_400 * 10**6
    start = time.time_ns() // 1000 - span
    return _COLUMNS.format(
        start=start, step=span // count, per_key=PER_KEY, topic=fixtures.topic(), **parts
    )


def measure_sqlite(directory: Path, scale: Scale) -> Iterator[Result]:
    """Measure on SQLite."""
    large, indexed, plain = (directory / f"{name}.db" for name in ("large", "with", "without"))
    fill_sqlite(large, scale.sent)
    yield from asyncio.run(_searches(SqliteStore(large), scale.sent, scale.suffix))
    large.unlink()
    for path in (indexed, plain):
        fill_sqlite(path, scale.sent // 40)
    with closing(sqlite3.connect(plain)) as connection:
        connection.executescript(";".join(_WITHOUT))
    yield from asyncio.run(_costs(_sqlite(indexed), _sqlite(plain), scale.rounds, scale.suffix))


def measure_postgresql(database: PostgresqlDatabase, scale: Scale) -> Iterator[Result]:
    """Measure on PostgreSQL."""
    asyncio.run(fill_postgresql(database, scale.sent))
    yield from asyncio.run(_searches(database.store(), scale.sent, scale.suffix))
    asyncio.run(database.truncate())
    with prepared(database.url, "without", database.directory) as plain:
        asyncio.run(plain.sql(*_WITHOUT))
        for one in (database, plain):
            asyncio.run(fill_postgresql(one, scale.sent // 40))
        costs = _costs(_postgresql(database), _postgresql(plain), scale.rounds, scale.suffix)
        yield from asyncio.run(costs)


async def _searches(store: Store, count: int, suffix: str) -> list[Result]:
    """Look for old rows, which a search from the newest row reaches last."""
    async with Postroom(Settings(broker="memory:"), store=store, observers=()) as postroom:
        operations = Operations(postroom)

        async def find(search: Search) -> None:
            assert len((await operations.find(search)).entries) == PER_KEY

        def show(number: int, *, quick: bool = False) -> Callable[[int], Awaitable[object]]:
            return lambda _: operations.timeline(
                f"01950000-0000-7000-8000-{number:012x}", quick=quick
            )

        measurements = (
            ("find by key", lambda n: find(Search(key=f"order-{n}")), 1000.0),
            (
                "find by correlation id",
                lambda n: find(Search(correlation_id=f"checkout-{n}")),
                None,
            ),
            ("show, an hour old", show(count - count // (DAYS * 24)), None),
            ("show, six days old", show(0), None),
            ("show without --json, six days old", show(0, quick=True), 300.0),
        )
        scrape = Result(
            name=f"scrape, {count:,} sent rows{suffix}",
            value=await _scrape_seconds(postroom) * 1000,
            unit="ms",
            goal=100.0,
        )
        return [scrape] + [
            Result(
                name=f"{name}, {count:,} sent rows{suffix}",
                value=statistics.median([await seconds(look(n)) for n in range(_LOOKS)]) * 1000,
                unit="ms",
                goal=goal,
            )
            for name, look, goal in measurements
        ]


async def _scrape_seconds(postroom: Postroom) -> float:
    """Return the median time of a request for /metrics that has to read the database."""

    def scrape() -> None:
        with build_opener(ProxyHandler({})).open(f"{url}/metrics") as response:
            assert b"postroom_database_up 1.0" in response.read()

    times = []
    async with Monitor(postroom).running("127.0.0.1:0") as url:
        for _ in range(_LOOKS):
            await asyncio.sleep(1.1)  # a reading is reused for one second
            times.append(await seconds(asyncio.to_thread(scrape)))
    return statistics.median(times)


async def _costs(
    indexed: AbstractAsyncContextManager[_Outbox],
    plain: AbstractAsyncContextManager[_Outbox],
    rounds: int,
    suffix: str,
) -> list[Result]:
    """Use many short rounds, because the difference is smaller than the machine's noise."""
    async with AsyncExitStack() as stack:
        both = [await stack.enter_async_context(one) for one in (indexed, plain)]
        puts = await _alternating(both, _put_micros, 60 * rounds)
        settles = await _alternating(both, _settle_micros, 8 * rounds)
    tail = f"with the index of sent keys and without{suffix}"
    return [
        compared(f"put, {tail}", puts, unit="us/transaction", goal=1.03),
        compared(f"settle, {tail}", settles, unit="us/message"),
    ]


async def _alternating(
    both: Sequence[_Outbox], measure: Callable[[_Outbox], Awaitable[float]], rounds: int
) -> list[tuple[float, float]]:
    """Begin with either in turn; the first round only warms up."""
    pairs = []
    for number in range(rounds + 1):
        found = {side: await measure(both[side]) for side in ((0, 1) if number % 2 else (1, 0))}
        pairs.append((found[0], found[1]))
    return pairs[1:]


async def _put_micros(outbox: _Outbox) -> float:
    return sum([await seconds(outbox.put([one])) for one in _messages(_PUTS)]) / _PUTS * 1e6


async def _settle_micros(outbox: _Outbox) -> float:
    store, hour = outbox.store, timedelta(hours=1)
    await outbox.put(_messages(_BATCH))
    lanes = await store.lease("bench", routes={"default": True}, lease=hour, renewal=hour)
    entries = await store.read(lanes, limit=_BATCH, per_lane=_BATCH, max_bytes=2**30)
    settled = [sent(one) for one in entries]
    return await seconds(store.settle(lanes, settled, keep=True)) / len(settled) * 1e6


def _messages(count: int) -> list[Message]:
    """Return messages with random keys, which scatter an index most."""
    template = partial(Message, type=fixtures.topic(), payload=PAYLOAD)
    return [template(key=uuid4().hex) for _ in range(count)]


async def seconds(work: Awaitable[object]) -> float:
    """Return how long the work takes."""
    began = time.perf_counter()
    await work
    return time.perf_counter() - began


@asynccontextmanager
async def _sqlite(path: Path) -> AsyncIterator[_Outbox]:
    store = SqliteStore(path)
    outbox = SyncOutbox(store)
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("pragma synchronous = off")

        async def put(messages: Sequence[Message]) -> None:
            connection.execute("begin immediate")
            outbox.put(connection, *messages)
            connection.execute("commit")

        await store.open()
        try:
            yield _Outbox(store, put)
        finally:
            await store.close()


@asynccontextmanager
async def _postgresql(database: PostgresqlDatabase) -> AsyncIterator[_Outbox]:
    store = database.store()
    outbox = Outbox(store)
    async with database.connected() as connection:
        await connection.execute("set synchronous_commit = off")

        async def put(messages: Sequence[Message]) -> None:
            async with connection.transaction():
                await outbox.put(connection, *messages)

        await store.open()
        try:
            yield _Outbox(store, put)
        finally:
            await store.close()
