"""Relay throughput for other keys while a failing message holds back its own key."""

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

from bench import fixtures
from bench.database import Database, migrate, relay_rate
from bench.fake_brokers import STUCK, RefuseKeyBroker
from bench.postgresql.database import PostgresqlDatabase, prepared
from bench.report import Result, compared
from bench.scale import Scale
from bench.sqlite.database import SqliteDatabase
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.lane import lane_of
from postroom.message import State
from postroom.relay import Relay
from postroom.retry import Backoff, RetryPolicy
from postroom.route import Route, Routes
from postroom.store import Query
from postroom.stores.sqlite import SqliteStore

ROUTE = Route(
    retry=RetryPolicy(
        max_attempts=1_000_000,
        backoff=Backoff(initial=timedelta(seconds=1), maximum=timedelta(seconds=1)),
    )
)


def measure_sqlite(directory: Path, scale: Scale) -> Iterator[Result]:
    """Run each round on a new copy of the file, and keep the sent rows."""
    held, free = SqliteDatabase(directory / "held.db"), SqliteDatabase(directory / "free.db")
    asyncio.run(_hold_by_relay(held.path, scale.held))
    asyncio.run(migrate(free))
    for database in (held, free):
        asyncio.run(database.add(scale.rows, first=scale.held + 1))

    def rate(template: SqliteDatabase) -> float:
        with template.copy() as database:
            return asyncio.run(_rate(database, scale, keep_sent=True))

    yield _result([(rate(held), rate(free)) for _ in range(scale.rounds)], scale)


def measure_postgresql(held: PostgresqlDatabase, scale: Scale) -> Iterator[Result]:
    """Run all rounds on the same table, and delete the sent rows. The first round warms up."""
    asyncio.run(add_held_key(held, scale.held))

    def rate(database: PostgresqlDatabase, number: int) -> float:
        asyncio.run(database.add(scale.rows, first=scale.held + 1 + number * scale.rows))
        asyncio.run(database.flush())
        return asyncio.run(_rate(database, scale, keep_sent=False))

    with prepared(held.url, "free", held.directory) as free:
        pairs = [(rate(held, number), rate(free, number)) for number in range(scale.rounds + 1)]
    yield _result(pairs[1:], scale)


async def _rate(database: Database, scale: Scale, *, keep_sent: bool) -> float:
    async with database.broker() as broker:
        return await relay_rate(
            database, scale.rows, broker=RefuseKeyBroker(broker), route=ROUTE, keep_sent=keep_sent
        )


def _result(pairs: Sequence[tuple[float, float]], scale: Scale) -> Result:
    name = f"other keys beside {scale.held:,} held{scale.suffix}"
    return compared(name, pairs, unit="messages/s", goal=0.9, bound="at least")


async def add_held_key(
    database: PostgresqlDatabase,
    held: int,
    key: str = STUCK,
    head: str = "waiting",
    route: str = ROUTE.name,
) -> None:
    """Add a key that is stuck: a head that is due or dead, and what it holds back."""
    row = {"route": route, "key": f"'{key}'", "lane": str(lane_of(key, "")), "blocks": "true"}
    moment = {"due": "1"} if head == "waiting" else {"settled": "1"}
    await database.add(1, 0, **row, state=head, **moment)
    await database.add(held, 1, **row, state="held")
    await database.flush()


async def _hold_by_relay(path: Path, held: int) -> None:
    """Let a relay itself hold messages behind a head that was refused."""
    (head,) = fixtures.orders(1)
    stuck = (replace(one, key=STUCK) for one in fixtures.orders(held, first=1))
    await fixtures.new_outbox(path, iter([replace(head, key=STUCK)]))
    store, broker = SqliteStore(path), EmbeddedBroker(path.with_name("preparing.db"))
    await store.open()
    await broker.open()
    relay = Relay(store, RefuseKeyBroker(broker), routes=Routes([ROUTE]))
    assert (await relay.step()).refused == 1
    fixtures.add(path, stuck)
    while (await relay.step()).read:
        pass
    await relay.leave()
    assert len(await store.find(Query(states=[State.HELD]), limit=held + 1)) == held
    await store.close()
    await broker.close()
