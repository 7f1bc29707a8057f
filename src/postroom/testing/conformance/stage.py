"""Hooks, fixtures and helpers for the store tests."""

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path

import pytest
import pytest_asyncio

from postroom._internal.clock import Clock
from postroom.message import Entry, Message, State
from postroom.store import Addressed, Query, Store
from postroom.store.lane import Lane, Lease, Load
from postroom.store.outcome import Dead, Retry, Sent, Settled
from postroom.store.statement import Statement
from postroom.testing.clock import ManualClock

LEASE = timedelta(seconds=15)
RENEWAL = timedelta(seconds=5)
SECOND = timedelta(seconds=1)
ALL = 1_000_000

Run = Callable[[Statement], Awaitable[int]]
"""Runs a statement in the caller's transaction; returns the total number of affected rows."""


class Rollback(Exception):
    """Raised by a test to roll back its transaction."""


class StoreHooks:
    """The hooks that connect the suite to the store under test."""

    pytestmark = pytest.mark.asyncio
    looks_twice = False
    """Whether a commit that ends a `wait` also ends the next one at once, for a second poll."""
    overlapping_transactions: bool | None = None
    """Whether one `transaction` can commit while another has uncommitted writes.

    If so, a statement that waits for a lock must not block the event loop.
    """

    def make_store(self, clock: Clock, directory: Path) -> Store:
        """Return an unopened store whose database is empty or has no tables.

        `directory` is empty at the start of every test. A second call in the same test must return
        another store on the same data, as a second process would open it. That only happens if the
        store's features include `many_processes`.
        """
        raise NotImplementedError

    def transaction(self, store: Store) -> AbstractAsyncContextManager[Run]:
        """Open an application transaction; commit on exit, and roll back on an error."""
        raise NotImplementedError

    @pytest.fixture
    def clock(self) -> ManualClock:
        """The clock that the store and the test share."""
        return ManualClock()

    @pytest_asyncio.fixture
    async def stage(self, clock: ManualClock, tmp_path: Path) -> AsyncIterator[Stage]:
        """An open store with its tables, closed after the test."""
        stage = Stage(hooks=self, store=self.make_store(clock, tmp_path), clock=clock)
        await stage.store.open()
        await stage.store.migrate()
        yield stage
        await stage.store.close()


@dataclass(frozen=True, slots=True, kw_only=True)
class Stage:
    """A store and its clock, with helpers for common test steps."""

    hooks: StoreHooks
    store: Store
    clock: ManualClock

    async def put(self, *messages: Message, route: str = "default") -> None:
        """Insert these messages with one statement, and commit."""
        async with self.hooks.transaction(self.store) as run:
            assert await run(self.insert(*messages, route=route)) == len(messages)

    def insert(self, *messages: Message, route: str = "default") -> Statement:
        """Return the statement that inserts these messages."""
        return self.store.insert([Addressed(route, one) for one in messages])

    async def run(self, statement: Statement) -> int:
        """Run the statement in its own transaction; return the number of affected rows."""
        async with self.hooks.transaction(self.store) as run:
            return await run(statement)

    @asynccontextmanager
    async def rolled_back(self) -> AsyncIterator[Run]:
        """Open a transaction that is rolled back at the end of the block."""
        with suppress(Rollback):
            async with self.hooks.transaction(self.store) as run:
                yield run
                raise Rollback

    async def mark(self, consumer: str, message_id: str) -> int:
        """Insert an inbox row in its own transaction; return the number of affected rows."""
        return await self.run(self.store.mark(consumer, message_id))

    async def replay(self, query: Query, *, dry_run: bool = False) -> int:
        """Replay all matching rows as a test actor; return how many."""
        return await self.store.replay(query, limit=ALL, actor="ada", dry_run=dry_run)

    async def lease(
        self,
        relay: str = "relay-1",
        *,
        routes: Mapping[str, bool] | None = None,
        busy: Collection[Lane] = (),
    ) -> Sequence[Lane]:
        """Renew the lease with the default durations, and return the owned lanes."""
        return (await self.renew(relay, routes=routes, busy=busy)).lanes

    async def renew(
        self,
        relay: str = "relay-1",
        *,
        routes: Mapping[str, bool] | None = None,
        busy: Collection[Lane] = (),
        load: Load = Load.AVAILABLE,
    ) -> Lease:
        """Like `lease`, but return the whole result."""
        return await self.store.lease(
            relay,
            routes=routes or {"default": True},
            lease=LEASE,
            renewal=RENEWAL,
            busy=busy,
            load=load,
        )

    async def settled_shares(self, *relays: str) -> dict[str, Sequence[Lane]]:
        """Renew the relays' leases in turn, for enough rounds to rebalance the lanes."""
        owned: dict[str, Sequence[Lane]] = {}
        for _ in range(4):
            owned = {relay: await self.lease(relay) for relay in relays}
        return owned

    async def read(self, lanes: Sequence[Lane], *, limit: int = ALL) -> Sequence[Entry]:
        """Read with no byte limit."""
        return await self.store.read(lanes, limit=limit, per_lane=limit, max_bytes=2**40)

    async def put_and_read(self, *messages: Message) -> tuple[Sequence[Lane], Sequence[Entry]]:
        """Lease the default route and put these messages; return its lanes and ready rows."""
        lanes = await self.lease()
        await self.put(*messages)
        return lanes, await self.read(lanes)

    async def settle(
        self, lanes: Sequence[Lane], *settled: Settled, keep: bool = True
    ) -> frozenset[int]:
        """Settle these entries; return the `seq` of each row that was settled."""
        return await self.store.settle(lanes, settled, keep=keep)

    async def send_all(self, lanes: Sequence[Lane]) -> list[str]:
        """Act as a relay whose broker confirms everything; return the sent ids in order."""
        ids: list[str] = []
        while entries := await self.read(lanes):
            behind = [entry for entry in entries if entry.behind]
            await self.store.hold(lanes, behind)
            going = [entry for entry in entries if not entry.behind]
            done = await self.settle(lanes, *(sent(entry) for entry in going))
            assert done == {entry.seq for entry in going}
            ids += [entry.message.id for entry in going]
        return ids

    async def hold_all_behind(self, lanes: Sequence[Lane]) -> int:
        """Read the lanes, and hold the rows that are behind a blocked head."""
        entries = await self.read(lanes)
        return await self.store.hold(lanes, [entry for entry in entries if entry.behind])

    async def rows(self, *states: State) -> Sequence[Entry]:
        """Return all rows, or those of these states."""
        return await self.store.find(Query(states=states), limit=ALL)

    async def ids(self, *states: State) -> list[str]:
        """Return the ids of all rows, or of those of these states, in order."""
        return [entry.message.id for entry in await self.rows(*states)]

    async def row(self, message_id: str) -> Entry:
        """Return the one row of this id."""
        (entry,) = await self.store.find(Query(ids=[message_id]), limit=2)
        return entry

    async def state(self, message_id: str) -> State:
        """Return the state of the one row of this id."""
        return (await self.row(message_id)).state


def series(count: int) -> list[Message]:
    """Return messages of the key `k`, with the ids 0, 1, 2 and so on."""
    return [message(str(number), key="k") for number in range(count)]


def message(
    message_id: str,
    key: str | None = None,
    *,
    payload: bytes = b"{}",
    kind: str = "test.happened",
    topic: str = "test",
    deliver_at: datetime | None = None,
    expires_at: datetime | None = None,
) -> Message:
    """Return a test message with this id."""
    return Message(
        id=message_id,
        key=key,
        type=kind,
        payload=payload,
        topic=topic,
        deliver_at=deliver_at,
        expires_at=expires_at,
    )


def sent(entry: Entry) -> Settled:
    """Return the entry with the outcome `Sent`."""
    return Settled(entry, Sent())


def retry(entry: Entry, delay: timedelta = SECOND, error: str = "refused") -> Settled:
    """Return the entry with the outcome `Retry`."""
    return Settled(entry, Retry(delay=delay, error=error))


def dead(entry: Entry, *, blocks: bool = False, error: str = "given up") -> Settled:
    """Return the entry with the outcome `Dead`."""
    return Settled(entry, Dead(error=error, blocks=blocks))
