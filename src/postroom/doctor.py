"""Checks for problems that do not stop a running system, each with a suggested fix."""

import asyncio
import math
import shutil
import sys
from collections.abc import AsyncIterator, Collection, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from postroom._internal.clock import span
from postroom._internal.external import Replicating, ReplicationStatus, is_external
from postroom.broker import (
    Broker,
    Builder,
    Compacting,
    Keeper,
    QueueStatus,
    Rewindable,
    SizeLimited,
)
from postroom.connections.outages import disk_full, outage
from postroom.consumer import Consumer
from postroom.consumer.checks import (
    MISMATCH,
    MISMATCH_FIX,
    has_recent_activity,
    split_keys,
    split_keys_in_outbox,
    uses_other_database,
)
from postroom.consumer.commit_check import CommitCheck
from postroom.consumer.executor import executor_for
from postroom.consumer.failures import reason_without_sql
from postroom.diagnostics import Diagnosable, Problem, SubscriptionChecker
from postroom.errors import (
    BrokerUnavailable,
    ListingUnavailable,
    NoTransaction,
    PostroomError,
    StoreError,
    StoreUnavailable,
)
from postroom.message import Limits, State, made_at
from postroom.route import DEFAULT_BROKER, Routes
from postroom.settings import Retention, Settings
from postroom.store import InboxStatus, Query, Store, Upgradable, inbox_route
from postroom.stores.ddl import LATEST
from postroom.stores.sql.migrations import ALEMBIC_GUIDE
from postroom.stores.sql.store import SqlStore

SETTLED = timedelta(seconds=30)
"""The time in which a process's consumers start and the ones that it replaces exit."""
_RENAME_WINDOW = timedelta(hours=1)
"""A consumer that starts within this time after another went idle may be the same one, renamed."""
_NEW_FOR = timedelta(days=7)
"""How long after its first message a consumer counts as new."""

_MIN_FREE_BYTES = 16 * 2**20
"""The minimum free disk space: four times the size of a SQLite WAL at a checkpoint."""

_MAX_SCANNED = 1000
"""RabbitMQ has to read all dead letters of a group to find the oldest."""

_HEADER_OVERHEAD = 4096
"""Bytes for a message's id, type and key, Postroom's own headers, and the broker's encoding."""

_MAX_LAG_BYTES = 2**30
"""The size of unconfirmed write-ahead log from which a replication slot is reported."""

_FIX_OUTAGE = "start the database of its `begin`, or correct the URL there"
_FIX_DISK = "free space on the disk of the database of its `begin`"


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """A detected problem and its fix."""

    about: str
    """What was checked, such as `store` or `consumer billing`."""
    problem: str
    fix: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Advice(Finding):
    """A finding that `doctor` shows as a warning."""


async def is_new(store: Store, consumer: str) -> bool:
    """Return whether this consumer has no inbox rows while other consumers do."""
    known = {one.consumer for one in await store.inboxes(window=SETTLED)}
    return bool(known) and consumer not in known


async def predecessors(store: Store, consumer: str) -> Finding | None:
    """Report inactive consumers that a new consumer may have been renamed from."""
    now = await store.now()
    found = await store.inboxes(window=SETTLED)
    inactive = [
        f"{one.consumer} (since {span(now - one.last_at)})"
        for one in found
        if one.consumer != consumer and not one.alive and now - one.last_at >= SETTLED
    ]
    return _new_name(consumer, inactive) if inactive else None


def successors(inboxes: Sequence[InboxStatus], now: datetime) -> Iterator[Finding]:
    """Yield the consumers that started when another stopped, and have been active since.

    A consumer that was active only briefly, as in development, does not count as a predecessor.
    """
    for old in inboxes:
        if old.alive or min(now - old.last_at, old.last_at - old.first_at) < _RENAME_WINDOW:
            continue
        for new in inboxes:
            gap = new.first_at - old.last_at
            if timedelta(0) <= gap < _RENAME_WINDOW <= new.last_at - old.last_at:
                yield Finding(
                    about=f"consumer {new.consumer}",
                    problem=f"it started {span(gap)} after {old.consumer} became inactive; if it "
                    f"was renamed, messages that {old.consumer} handled take effect again when "
                    "they are redelivered",
                    fix=f"name it {old.consumer} again; if it is a different consumer, delete the "
                    "old ids with `postroom prune --inbox-older-than`",
                )


def possible_renames(
    inboxes: Sequence[InboxStatus], named: Collection[str], now: datetime
) -> Iterator[Finding]:
    """Yield a warning for each new consumer whose inbox begins after another's has ended.

    Unlike `successors`, it needs no history, so it can warn before a renamed consumer first runs.
    `named` are the consumers that the application is known to have in this database.
    """
    reported = {finding.about for finding in successors(inboxes, now)}
    started = dict.fromkeys(named, now) | {inbox.consumer: inbox.first_at for inbox in inboxes}
    current = {*named, *(inbox.consumer for inbox in inboxes if inbox.alive)}
    for name, first_at in started.items():
        if f"consumer {name}" in reported or now - first_at > _NEW_FOR:
            continue
        inactive = [
            old.consumer
            for old in inboxes
            if old.consumer not in {name, *current}
            and old.last_at <= first_at
            and (name in current or now - old.last_at >= SETTLED)
        ]
        if inactive:
            yield _new_name(name, inactive)


def _new_name(consumer: str, inactive: Sequence[str]) -> Advice:
    return Advice(
        about=f"consumer {consumer}",
        problem=f"its name is new, and these consumers are inactive: {', '.join(inactive)}; if it "
        "was renamed, redelivered messages take effect a second time",
        fix="restore the old name; if it is a different consumer, ignore this",
    )


async def broker_retention(
    name: str, broker: Broker, topics: Collection[str], retention: Retention
) -> Finding | None:
    """Compare how long handled ids are kept with how long the broker can deliver them again."""
    if not isinstance(broker, Rewindable) or not topics:
        return None
    redeliverable = await broker.kept_for(sorted(topics))
    if redeliverable is None or redeliverable <= retention.inbox:
        return None
    keeps = f"it keeps messages for {span(redeliverable)} and can deliver them again"
    fix = f'set inbox = "{span(redeliverable)}" under [retention]'
    if broker.features.retention_is_ttl:
        keeps = f"a message can wait there for its time to live of {span(redeliverable)}"
        fix += ", or lower the time to live"
    return Finding(
        about=f"broker {name}",
        problem=f"{keeps}, but ids of handled messages are kept for {span(retention.inbox)} (and "
        f"sent messages in the outbox for {span(retention.sent)}): an older duplicate takes effect "
        "a second time",
        fix=fix,
    )


async def compacted(name: str, broker: Broker, topics: Collection[str]) -> Finding | None:
    """Report compacted topics, which can drop messages before they are read."""
    if not isinstance(broker, Compacting) or not topics:
        return None
    if not (found := await broker.compacted(sorted(topics))):
        return None
    return Finding(
        about=f"broker {name}",
        problem=f"it compacts {', '.join(found)}: it keeps only the newest message of each key, "
        "and a consumer that was down misses the others",
        fix="set cleanup.policy=delete there; ignore this if only a key's newest message matters",
    )


async def idle_queues(broker: Broker, consumers: Collection[str]) -> AsyncIterator[Finding]:
    """Yield groups with a backlog but no live consumer, and consumers that have no queue."""
    if not isinstance(broker, Keeper):
        return
    queues = await broker.queues()
    for queue in queues:
        if queue.group and queue.ready and queue.consumers == 0:
            yield Finding(
                about=f"group {queue.group}",
                problem=f"{queue.ready} message{'s' if queue.ready > 1 else ''} and no consumer is "
                "alive",
                fix="run it: postroom consume MODULE:CONSUMER",
            )
    for one in missing_queues(broker, queues, consumers):
        yield one


def missing_queues(
    broker: Broker, queues: Collection[QueueStatus], consumers: Collection[str]
) -> Iterator[Finding]:
    """Yield the consumers that have no queue in a broker where it must be created beforehand."""
    if not isinstance(broker, Builder):
        return
    for group in sorted({*consumers} - {queue.group for queue in queues}):
        yield Finding(
            about=f"group {group}",
            problem="it has no queue in the broker, so it receives no messages",
            fix="create it: postroom topology MODULE:CONSUMER --apply",
        )


async def old_letters(broker: Broker, retention: Retention) -> AsyncIterator[Finding]:
    """Yield the groups whose oldest dead letter is older than the inbox retention."""
    if not isinstance(broker, Keeper):
        return
    now = datetime.now(UTC)
    max_letters = math.inf if broker.features.browses_dead_letters else _MAX_SCANNED
    for group in sorted(
        {queue.group for queue in await broker.queues() if 0 < queue.dead <= max_letters}
    ):
        try:
            oldest = await broker.dead_letters(group, limit=1)
        except BrokerUnavailable:
            continue  # a monitoring user may not read them; their count is reported anyway
        for one in oldest:
            age = now - (made_at(one.message.id) or one.died_at)
            if age > retention.inbox:
                yield Finding(
                    about=f"group {group}",
                    problem=f"its oldest dead letter is {span(age)} old, and ids of handled "
                    f"messages are kept for {span(retention.inbox)}: a duplicate may have taken "
                    "effect",
                    fix=f"inspect it before a replay: postroom dead list --from {group}",
                )


async def old_dead(store: Store, retention: Retention, route: str | None = None) -> Finding | None:
    """Report a dead message in the database that is older than the inbox retention."""
    for entry in await store.find(Query(states=(State.DEAD,), route=route), limit=1):
        age = await store.now() - (entry.created_at or await store.now())
        if age > retention.inbox:
            return Finding(
                about=f"route {entry.route}",
                problem=f"its oldest dead message is {span(age)} old, and ids of handled "
                f"messages are kept for {span(retention.inbox)}: a duplicate may have taken effect",
                fix=f"inspect it before a replay: postroom dead list --route {entry.route}",
            )
    return None


async def unpruned(store: Store, retention: Retention) -> Finding | None:
    """Report sent messages that are older than twice their retention period."""
    for entry in await store.find(Query(states=(State.SENT,)), limit=1):
        age = await store.now() - (entry.settled_at or await store.now())
        if age > 2 * retention.sent:
            cause = "pruning is not running"
            if is_external(entry):
                cause += ", or the connector has not confirmed the message"
            return Finding(
                about="retention.sent",
                problem=f"the oldest sent message is {span(age)} old, but the retention is "
                f"{span(retention.sent)}: {cause}, and the table grows",
                fix="run `postroom prune` once a day, or set automatic = true under [retention]",
            )
    return None


async def unmigrated(about: str, store: Store) -> Finding | None:
    """Report optional migrations that were not applied."""
    if not isinstance(store, Upgradable) or not (pending := await store.pending_migrations()):
        return None
    revision = f"add an Alembic revision that calls upgrade_tables(version={LATEST})"
    return Finding(
        about=about,
        problem=f"it lacks migrations ({', '.join(pending)}), so failed attempts may not be "
        "recorded, and a search by key reads all sent rows",
        fix=revision if await _uses_alembic(store) else "run `postroom init` on it",
    )


async def alembic(about: str, store: Store) -> Finding | None:
    """Point to the Alembic integration if the database has Alembic's version table."""
    if not await _uses_alembic(store):
        return None
    return Finding(
        about=about,
        problem="it uses Alembic, whose autogenerate drops Postroom's tables unless env.py "
        "passes include_name=ignore_tables()",
        fix=f"a revision can manage them with upgrade_tables(version={LATEST}); "
        f"see {ALEMBIC_GUIDE}",
    )


async def _uses_alembic(store: Store) -> bool:
    return isinstance(store, SqlStore) and await store.uses_alembic()


def implicit_broker(settings: Settings, store: Store, broker: Broker) -> Finding | None:
    """Report a database server that is paired with the default local broker file."""
    used = any(one.broker == DEFAULT_BROKER and one.uses_broker for one in Routes(settings.routes))
    if not (used and settings.broker_is_implicit) or store.name in {"sqlite", "memory"}:
        return None
    return Finding(
        about="broker",
        problem=f"no broker is configured, so messages go to the local file {file_of(broker)}, "
        "which other machines cannot read",
        fix="set POSTROOM_BROKER or `broker` in postroom.toml; to keep the file, set it to "
        f"{settings.broker}",
    )


async def replication_status(store: Store, routes: Routes) -> ReplicationStatus | None:
    """Return the state of the connector; None without an external route or a publication."""
    if isinstance(store, Replicating) and (routes.external or await store.has_publication()):
        return await store.replication_status()
    return None


def replication(status: ReplicationStatus | None) -> Finding | None:
    """Report why external routes are not published, or a slot that is far behind."""
    if status is None:
        return None
    about = "external routes"
    if status.problem is not None:
        return Finding(about=about, problem=status.problem, fix=status.fix)
    if (lag := status.lag_bytes or 0) < _MAX_LAG_BYTES:
        return None
    return Advice(
        about=about,
        problem=f"the connector is {lag / 2**30:.1f} GiB of write-ahead log behind, which the "
        "server must keep",
        fix="check its log in Kafka Connect; max_slot_wal_keep_size limits the disk space",
    )


def external_broker(settings: Settings, brokers: Mapping[str, Broker]) -> Finding | None:
    """Report an external route whose configured broker is not Kafka."""
    for route in Routes(settings.routes).external:
        broker = brokers[route.broker]
        implicit = route.broker == DEFAULT_BROKER and settings.broker_is_implicit
        if not broker.features.external_routes and not implicit:
            return Finding(
                about=f"route {route.name}",
                problem=f"it is external, so Debezium publishes it to Kafka, but its broker is "
                f"{broker.name}",
                fix="give it the broker that Kafka Connect writes to, or remove `external`",
            )
    return None


def size_limit(name: str, broker: Broker, limits: Limits) -> Finding | None:
    """Report a payload limit that was raised above what the broker accepts."""
    accepted = broker.features.max_message_bytes
    if accepted is None or limits.max_payload_bytes <= max(accepted, Limits().max_payload_bytes):
        return None
    return Finding(
        about=f"broker {name}",
        problem=f"it accepts payloads up to {accepted} bytes, but limits.max_payload_bytes is "
        f"{limits.max_payload_bytes}: a larger message is committed and then dead",
        fix="raise max_message_bytes in the broker's URL, or lower limits.max_payload_bytes",
    )


async def server_size_limit(name: str, broker: Broker, limits: Limits) -> Finding | None:
    """Report a payload limit that, with the headers, exceeds the limit of the broker's server."""
    if not isinstance(broker, SizeLimited) or (accepted := await broker.message_limit()) is None:
        return None
    room = accepted - min(limits.max_headers_bytes, accepted // 4) - _HEADER_OVERHEAD
    if limits.max_payload_bytes <= room:
        return None
    return Finding(
        about=f"broker {name}",
        problem=f"it accepts messages up to {accepted} bytes with their headers, but "
        f"limits.max_payload_bytes is {limits.max_payload_bytes}: a larger message is committed "
        "and then dead",
        fix=f"set max_payload_bytes = {room} under [limits], so that `put` refuses it",
    )


def unlisted(name: str, error: ListingUnavailable) -> Finding:
    """Return the note that this client may not list the queues, which most checks need."""
    return Finding(
        about=f"broker {name}",
        problem=f"its queues and their settings were not checked: {error.reason}",
        fix="relays and consumers do not need this access; run the check again with it",
    )


def partly_patched() -> Finding | None:
    """Report gevent's queues between native threads, where a waiting thread may never wake."""
    monkey = sys.modules.get("gevent.monkey")
    if not monkey or not monkey.is_module_patched("queue") or monkey.is_module_patched("threading"):
        return None
    return Finding(
        about="gevent",
        problem="it has patched queues but not threads, so Postroom's worker threads may hang",
        fix="do not monkey-patch this process, or use patch_all(thread=False, queue=False)",
    )


def grace_exceeded(consumer: str, grace: timedelta) -> Finding:
    """Return the warning for a consumer that is cancelled at shutdown."""
    return Finding(
        about=f"consumer {consumer}",
        problem=f"still running after the grace period of {span(grace)}; its handlers are rolled "
        "back and their messages will be delivered again",
        fix="raise `grace` if handlers need longer",
    )


async def diagnosed(about: str, driver: Store | Broker) -> AsyncIterator[Finding]:
    """Yield the problems that a driver finds on its own server."""
    if isinstance(driver, Diagnosable):
        for one in await driver.diagnose():
            yield _finding(about, one)


def _finding(about: str, one: Problem) -> Finding:
    return (Advice if one.advisory else Finding)(about=about, problem=one.problem, fix=one.fix)


async def subscription(consumer: Consumer, broker: Broker) -> AsyncIterator[Finding]:
    """Yield why the consumer may miss messages or receive them out of order."""
    found = list(split_keys(consumer, broker))
    with suppress(StoreError):  # the checks of the store report it
        if not found and (split := await split_keys_in_outbox(consumer, broker)):
            found.append(split)
    if isinstance(broker, SubscriptionChecker) and consumer.topics:
        found += await broker.check_subscription(consumer.group, consumer.topics, repair=False)
    for one in found:
        yield _finding(f"consumer {consumer.name}", one)


def hard_link(about: str, driver: Store | Broker) -> Finding | None:
    """Report a store or broker file that has a second hard link."""
    path = file_of(driver)
    if path is None or not path.exists() or path.stat().st_nlink <= 1:
        return None
    return Finding(
        about=about,
        problem=f"{path} has another name (a hard link): a process that opens that name uses "
        "another write-ahead log, which corrupts the file or causes I/O errors",
        fix=f"remove the other name; `find DIRECTORY -samefile {path}` finds it",
    )


def low_disk(about: str, driver: Store | Broker) -> Finding | None:
    """Report a store or broker file whose disk is nearly full."""
    path = file_of(driver)
    # The file itself may not exist yet.
    if path is None or not (directory := path.resolve().parent).exists():
        return None
    free = shutil.disk_usage(directory).free
    if free >= _MIN_FREE_BYTES:
        return None
    return Finding(
        about=about,
        problem=f"the disk of {path} has {free / 2**20:.1f} MiB left, and once it is full nothing "
        "can be written",
        fix="free space there",
    )


def file_of(driver: Store | Broker) -> Path | None:
    """Return the path of a store's or broker's file, existing or not; None if it uses no file."""
    path = getattr(driver, "path", None)
    return path if isinstance(path, Path) else None


async def database_mismatch(consumer: Consumer) -> Finding | None:
    """Report a consumer whose transactions are not in the database of its store."""
    about = f"consumer {consumer.name}"
    if not any(True for _ in consumer.handlers):
        # Without a handler, it is unknown whether the transactions are sync or async.
        return None
    try:
        if not await uses_other_database(consumer):
            return None
    except StoreUnavailable as error:
        fix = _FIX_DISK if disk_full(error) else _FIX_OUTAGE
        return Finding(about=about, problem=error.reason, fix=fix)
    except PostroomError as error:
        not_begun = isinstance(error.__cause__, NoTransaction)
        fix = "correct the consumer's `begin`" if not_begun else MISMATCH_FIX
        return Finding(about=about, problem=error.reason, fix=fix)
    return Finding(about=about, problem=MISMATCH, fix=MISMATCH_FIX)


async def missing_commit(consumer: Consumer) -> Finding | None:
    """Report a consumer whose `begin` does not commit or roll back; it writes one test row."""
    if not any(True for _ in consumer.handlers):
        return None
    about = f"consumer {consumer.name}"
    with closing(executor_for(consumer)) as executor:
        try:
            problem = await CommitCheck(consumer, executor).problem(wait_for_store=True)
        except Exception as error:  # noqa: BLE001 - any error of the user's `begin`
            fix = _FIX_OUTAGE if outage(error) else "check the grants of the role of `begin`"
            return Finding(about=about, problem=outage(error) or reason_without_sql(error), fix=fix)
    if problem is None:
        return None
    return Finding(about=about, problem=problem.problem, fix=problem.fix)


async def mismatch_after_commit(
    consumer: Consumer, effect: asyncio.Event
) -> AsyncIterator[Finding]:
    """After the consumer's first commit, check that its store sees the inbox row."""
    store = consumer.store
    await effect.wait()
    if isinstance(store, Store) and not await has_recent_activity(
        store, consumer.name, within=SETTLED
    ):
        yield Finding(about=f"consumer {consumer.name}", problem=MISMATCH, fix=MISMATCH_FIX)


async def at_start(
    consumer: Consumer, broker: Broker | None, retention: Retention
) -> AsyncIterator[Finding]:
    """Yield the findings about a consumer that has just started.

    The check for a renamed consumer runs only after `SETTLED` has elapsed.
    """
    store = consumer.store
    new = isinstance(store, Store) and await is_new(store, consumer.name)
    if isinstance(store, Store):
        old = await old_dead(store, retention, inbox_route(consumer.name))
        if old is not None:
            yield old
    if broker is not None:
        short = await broker_retention(consumer.broker or "", broker, consumer.topics, retention)
        if short is not None:
            yield short
        compaction = await compacted(consumer.broker or "", broker, consumer.topics)
        if compaction is not None:
            yield compaction
    if new and isinstance(store, Store):
        await asyncio.sleep(SETTLED.total_seconds())
        if (found := await predecessors(store, consumer.name)) is not None:
            yield found
