"""Checks of a database, and of the file of a store or broker.

A prune is overdue once a sent row is twice as old as its retention. Inbox ids are overdue a day
after their retention with `retention.automatic`. Without that setting, the margin is
`retention.sent`, and at least two days.
"""

import shutil
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta

from postroom._internal.clock import span
from postroom.broker import Broker
from postroom.checks.finding import Finding, from_driver
from postroom.desk.desk import longer_retentions
from postroom.drivers import file_of
from postroom.message import State
from postroom.policies.route import Routes
from postroom.settings import Retention
from postroom.store import InboxStatus, Query, Store
from postroom.store.external import ReplicationStatus, is_external
from postroom.stores.ddl import LATEST
from postroom.stores.sql.migrations import ALEMBIC_GUIDE

_MIN_FREE_BYTES = 16 * 2**20
"""The minimum free disk space: four times the size of a SQLite WAL at a checkpoint."""
_MAX_LAG_BYTES = 2**30
"""The size of unconfirmed write-ahead log from which a replication slot is reported."""
_MAX_SKEW = timedelta(seconds=5)
_PRUNE_DELAY = timedelta(days=1)
"""How long old inbox ids may wait for the hourly prune."""


def duplicate_risk(
    created_at: datetime, now: datetime, retention: Retention, pruned_before: datetime | None
) -> str | None:
    """Describe the age of a dead message if consumers may no longer have its id."""
    if now - created_at > retention.inbox:
        limit = f"ids of handled messages are kept for {span(retention.inbox)}"
    elif pruned_before is not None and created_at < pruned_before:
        limit = "a prune has deleted ids of handled messages of that age"
    else:
        return None
    return f"{span(now - created_at)} old, and {limit}: a duplicate may have taken effect"


async def old_dead(
    store: Store,
    retention: Retention,
    route: str | None = None,
    *,
    pruned_before: datetime | None = None,
) -> Finding | None:
    """Report a dead row that is older than the inbox retention or the cutoff of a prune."""
    for entry in await store.find(Query(states=(State.DEAD,), route=route), limit=1):
        now = await store.now()
        if risk := duplicate_risk(entry.created_at or now, now, retention, pruned_before):
            return Finding(
                about=f"route {entry.route}",
                problem=f"its oldest dead message is {risk}",
                fix="inspect it before a replay",
                command=("dead", "list", "--route", entry.route),
            )
    return None


async def unpruned(store: Store, retention: Retention) -> Finding | None:
    """Report sent messages that are older than twice their retention period."""
    for entry in await store.find(Query(states=(State.SENT,)), limit=1):
        age = await store.now() - (entry.settled_at or await store.now())
        if age > 2 * retention.sent:
            cause = "pruning is not running"
            if is_external(entry):
                cause += ", or the message is not known to be in Kafka"
            return Finding(
                about="retention.sent",
                problem=f"the oldest sent message is {span(age)} old, but the retention is "
                f"{span(retention.sent)}: {cause}, and the table grows",
                fix="run `postroom prune` once a day, or set automatic = true under [retention]",
            )
    return None


async def unpruned_inboxes(store: Store, retention: Retention) -> AsyncIterator[Finding]:
    """Warn of the inboxes with ids that a prune should have deleted some time ago."""
    # A scheduled `postroom prune` may be as late as `unpruned` allows for sent messages.
    delay = _PRUNE_DELAY if retention.automatic else max(2 * _PRUNE_DELAY, retention.sent)
    now = await store.now()
    overdue = await _prunable_at(store, now - delay, retention.inbox)
    longer = await longer_retentions(store, overdue, than=retention.inbox)
    for consumer, inbox in overdue.items():
        period = longer.get(consumer, retention.inbox)
        if consumer in longer and consumer not in await _prunable_at(store, now - delay, period):
            continue
        fix = "run `postroom prune` on its database once a day"
        if retention.automatic:
            fix += ", or look for `pruning` in the log of that database's relay"
        else:
            fix += ", or set automatic = true under [retention]"
        yield Finding(
            about="retention.inbox",
            problem=f"the oldest inbox id of {consumer} is {span(now - inbox.first_at)} old, but "
            f"the retention is {span(period)}: the inbox is not pruned, and the table grows",
            fix=fix,
            severity="warning",
        )


async def _prunable_at(store: Store, moment: datetime, period: timedelta) -> dict[str, InboxStatus]:
    inboxes = await store.inboxes(window=period, at=moment)
    return {inbox.consumer: inbox for inbox in inboxes if inbox.old_before is not None}


async def server_findings(store: Store, about: str = "store") -> AsyncIterator[Finding]:
    """Yield what endangers the order of messages, such as a sequence below its rows."""
    for problem in await store.server_problems():
        yield from_driver(about, problem)


async def clock_skew(about: str, store: Store) -> Finding | None:
    """Warn if this machine's clock differs from the database's, beyond the query's duration."""
    before = datetime.now(UTC)
    store_time = await store.now()
    ahead, behind = before - store_time, store_time - datetime.now(UTC)
    if (skew := max(ahead, behind)) < _MAX_SKEW:
        return None
    rounded = timedelta(seconds=round(skew.total_seconds()))
    direction = "ahead of" if ahead > behind else "behind"
    return Finding(
        about=about,
        problem=f"this machine's clock is {span(rounded)} {direction} the database's, which "
        "shifts each deliver_at and expires_at that is computed here",
        fix="synchronize both clocks, as with NTP",
        severity="warning",
    )


async def alembic(about: str, store: Store) -> Finding | None:
    """Point to the Alembic integration if the database has Alembic's version table."""
    # On PostgreSQL, the tables cannot be dropped that way.
    if store.name == "postgresql" or not await store.uses_alembic():
        return None
    return Finding(
        about=about,
        problem="it uses Alembic, whose autogenerate drops Postroom's tables unless env.py "
        "passes include_name=ignore_tables()",
        fix=f"a revision can manage them with upgrade_tables(version={LATEST}); "
        f"see {ALEMBIC_GUIDE}",
        severity="note",
    )


async def missing_grants(about: str, store: Store, *, consumers: bool) -> Finding | None:
    """Report the privileges that the store's account lacks to run a relay, or also consumers."""
    if not (statements := await store.missing_grants(consumers=consumers)):
        return None
    return Finding(
        about=about,
        problem="its account runs relays or workers, and lacks privileges that they need",
        fix=f"once the tables are migrated, run: {' '.join(statements)}",
    )


async def replication_status(store: Store, routes: Routes) -> ReplicationStatus | None:
    """Return the state of the connector; None without an external route or a publication."""
    # In the memory store, an external route is an ordinary one.
    if (routes.external and store.features.durable) or await store.has_publication():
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
    return Finding(
        severity="warning",
        about=about,
        problem=f"the connector is {lag / 2**30:.1f} GiB of write-ahead log behind, which the "
        "server must keep",
        fix="check its log in Kafka Connect; max_slot_wal_keep_size limits the disk space",
    )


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
