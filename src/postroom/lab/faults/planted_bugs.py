"""Deliberately buggy variants of Postroom's components, which prove that the checks can fail.

Each is a bug that similar systems have shipped with. `--plant` runs the scenario that must catch
it.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Any, cast

from postroom._internal.clock import SystemClock, to_micros
from postroom.broker import BrokerFeatures
from postroom.errors import BrokerError
from postroom.lab.databases.base import Database
from postroom.lab.roles.config import ProcessConfig
from postroom.lab.shop import routes
from postroom.message import Entry, Message
from postroom.outbox import SyncOutbox
from postroom.relay import RelayBroker
from postroom.store import Store
from postroom.store.lane import Lane, Lease, Load
from postroom.store.outcome import Dead, Retry, Sent, Settled
from postroom.store.statement import Statement
from postroom.stores.sqlite import SqliteStore

MARK_FIRST = "mark-first"
NO_FENCE = "no-fence"
INBOX_OUTSIDE = "inbox-outside"
NO_HOLD = "no-hold"
NO_SAVEPOINT_CHECK = "no-savepoint-check"
BY_POSITION = "by-position"
NO_CONFIRM = "no-confirm"
INBOX_MARK_FIRST = "inbox-mark-first"
INBOX_NO_HOLD = "inbox-no-hold"

PLANTS: Mapping[str, str] = {
    MARK_FIRST: "the relay marks a message as sent before publishing it",
    NO_FENCE: "a relay can still write after losing its lanes",
    INBOX_OUTSIDE: "the inbox row and the effect are separate transactions",
    NO_HOLD: "a message overtakes a waiting one with the same key",
    NO_SAVEPOINT_CHECK: "`put` is allowed outside a transaction",
    BY_POSITION: "the relay reads only past the last sent sequence number",
    NO_CONFIRM: "a message counts as sent without the broker's confirm",
    INBOX_MARK_FIRST: "a stored message is marked done before its handler runs",
    INBOX_NO_HOLD: "a stored message overtakes a waiting one with the same key",
}

_SEEN = "CREATE TABLE IF NOT EXISTS seen (id VARCHAR(255) PRIMARY KEY)"


def outbox(config: ProcessConfig) -> SyncOutbox:
    """Return the SQLite outbox of the `autocommit` order service."""
    store = SqliteStore(config.env.file("shop"))
    outbox_class = _Unchecked if config.plant == NO_SAVEPOINT_CHECK else SyncOutbox
    return outbox_class(store, routes=routes(config.env.broker.topic))


def relay_store(config: ProcessConfig) -> Store:
    """Return the store that a relay works on."""
    shop = config.env.shop
    store = shop.store(timeout=timedelta(seconds=config.lease / 2))
    match config.plant:
        case "mark-first":
            return cast("Store", _MarkFirst(store))
        case "no-fence":
            return cast("Store", _NoFence(store, shop, timedelta(seconds=config.lease)))
        case "no-hold":
            return cast("Store", _NoHold(store))
        case "by-position":
            return cast("Store", _ByPosition(store, shop))
    return store


def relay_broker(config: ProcessConfig, broker: RelayBroker) -> RelayBroker:
    """Return the broker that a relay publishes to."""
    return _Unconfirmed(broker) if config.plant == NO_CONFIRM else broker


def assumed_lease(config: ProcessConfig) -> timedelta:
    """Return the lease that the relay assumes; under `no-fence` it exceeds the real one."""
    seconds = 60 if config.plant == NO_FENCE else config.lease
    return timedelta(seconds=seconds)


def inbox(config: ProcessConfig) -> Store:
    """Return the store for a consumer's inbox and stored messages."""
    database = config.env.effects(config.consumer)
    match config.plant:
        case "inbox-outside":
            return cast("Store", _Outside(database))
        case "inbox-mark-first":
            return cast("Store", _MarkFirst(database.store()))
        case "inbox-no-hold":
            return cast("Store", _NoHold(database.store()))
    return database.store()


class _Unchecked(SyncOutbox):
    def _check(self, connection: object) -> None:
        """Skip the check for an open transaction."""


class _Planted:
    """A store wrapper whose subclasses override some methods with bugs."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)


# Consumers check for a complete `Store`; `__getattr__` delegates the remaining methods.
Store.register(_Planted)


class _MarkFirst(_Planted):
    """Marks rows sent when it reads them, so a crash before the publish loses the message."""

    async def read(self, lanes: Sequence[Lane], **options: Any) -> Sequence[Entry]:
        entries = await self._store.read(lanes, **options)
        marked = [Settled(entry=entry, outcome=Sent()) for entry in entries]
        if marked:
            await self._store.settle(lanes, marked, keep=True)
        return entries

    async def settle(
        self, lanes: Sequence[Lane], settled: Sequence[Settled], *, keep: bool
    ) -> frozenset[int]:
        del lanes, keep
        return frozenset(one.entry.seq for one in settled)


class _NoFence(_Planted):
    """Settles rows without checking the epoch, and never reports a lost lane to the relay."""

    def __init__(self, store: Store, database: Database, lease: timedelta) -> None:
        super().__init__(store)
        self._database = database
        self._real_lease = lease
        self._all_lanes: dict[tuple[str, int], Lane] = {}

    async def lease(
        self,
        relay: str,
        *,
        routes: Mapping[str, bool],
        lease: timedelta,
        renewal: timedelta,
        busy: Collection[Lane] = (),
        load: Load = Load.AVAILABLE,
    ) -> Lease:
        del lease
        granted = await self._store.lease(
            relay, routes=routes, lease=self._real_lease, renewal=renewal, busy=busy, load=load
        )
        self._all_lanes.update({(lane.route, lane.number): lane for lane in granted.lanes})
        return replace(granted, lanes=list(self._all_lanes.values()))

    async def settle(
        self, lanes: Sequence[Lane], settled: Sequence[Settled], *, keep: bool
    ) -> frozenset[int]:
        del lanes, keep
        unsettled = 0 if self._store.name == "mysql" else None
        for one in settled:
            self._database.execute(
                "UPDATE postroom_outbox SET state = ?, blocks = ?, due_at = ?, error = ?,"
                " settled_at = ? WHERE seq = ? AND id = ?",
                *_unfenced(one, unsettled),
            )
        return frozenset(one.entry.seq for one in settled)


class _NoHold(_Planted):
    """Never holds a message behind an earlier one of its key."""

    async def read(self, lanes: Sequence[Lane], **options: Any) -> Sequence[Entry]:
        entries = await self._store.read(lanes, **options)
        return [replace(entry, behind=False) for entry in entries]

    async def hold(self, lanes: Sequence[Lane], entries: Sequence[Entry]) -> int:
        del lanes, entries
        return 0


class _ByPosition(_Planted):
    """Reads only past the last sent `seq`, so rows that commit late are never read."""

    def __init__(self, store: Store, database: Database) -> None:
        super().__init__(store)
        self._database = database

    async def read(self, lanes: Sequence[Lane], **options: Any) -> Sequence[Entry]:
        entries = await self._store.read(lanes, **options)
        last = dict(self._database.read(_LAST_SENT))
        return [entry for entry in entries if entry.seq > last.get(entry.lane, 0)]


_LAST_SENT = "SELECT lane, max(seq) FROM postroom_outbox WHERE state = 'sent' GROUP BY lane"


class _Unconfirmed:
    """Reports every publish as confirmed."""

    def __init__(self, broker: RelayBroker) -> None:
        self._broker = broker

    @property
    def features(self) -> BrokerFeatures:
        return self._broker.features

    async def publish(
        self, messages: Sequence[Message], *, timeout: timedelta
    ) -> Sequence[BrokerError | None]:
        await self._broker.publish(messages, timeout=timeout)
        return [None] * len(messages)

    async def ping(self) -> None:
        await self._broker.ping()


class _Outside(_Planted):
    """Commits the id in a separate transaction, so a crash before the effect loses the message."""

    def __init__(self, database: Database) -> None:
        super().__init__(database.store())
        self._seen = database.secondary()
        self._seen.create(_SEEN)

    def mark(self, consumer: str, message_id: str, *, key: str | None = None) -> Statement:
        sql = "INSERT INTO seen VALUES (?) ON CONFLICT DO NOTHING"
        if self._seen.execute(sql, message_id):
            return self._store.mark(consumer, message_id, key=key)
        return Statement(_NOTHING, [{}])


_NOTHING = "DELETE FROM postroom_inbox WHERE handled_at < 0"


def _unfenced(one: Settled, unsettled: int | None) -> tuple[object, ...]:
    match one.outcome:
        case Sent():
            state, blocks, due, error = "sent", False, None, None
        case Retry(delay=delay, error=why):
            state, blocks, due, error = "waiting", True, _after(delay), why
        case Dead(error=why, blocks=blocking):
            state, blocks, due, error = "dead", blocking, None, why
    settled_at = unsettled if due else _after(timedelta())
    return state, blocks, due, error, settled_at, one.entry.seq, one.entry.message.id


def _after(delay: timedelta) -> int:
    return to_micros(SystemClock().now() + delay)
