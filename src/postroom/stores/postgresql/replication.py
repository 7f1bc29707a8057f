"""Inspect the replication slot of external routes, and find the rows not yet seen in Kafka.

An offset is from before a restore if it is beyond the end of the log, or beyond one of these
positions and not confirmed by the slot:

- the end of the log at the server's start;
- the first put since that start, where PostgreSQL does not tell the former: on Aurora, or after a
  clean shutdown and a checkpoint;
- a put before that start, while the connector was disconnected.

This wrongly reports a connector that restarts, or takes a snapshot with an existing slot, before it
has confirmed a retained put since the server's start. So does a restart of the server before it has
saved the position of a slot that just caught up. It misses a restore if Kafka Connect commits
offsets between the connector's first read and its saving the limit.

It can also miss a restore without a restart of PostgreSQL, or if the connector stops again before
the check runs. On Aurora, the check is tested only by simulation.

A put stores its log position in the row's column `deliver_at`, which external routes do not use.
The check needs no Kafka, so it runs in every status check and heartbeat.

Verifying reports a skip wrongly if unverified records are deleted from Kafka by hand, or if Kafka
Connect's clock is over five minutes behind the database's. A dry run verifies nothing, and a
consumer's own database is verified only by a prune with that service's settings. `postroom debezium
--wait` exits with 1 for a skip, but with 0 if the only problem is rows that cannot be verified.
"""

import os
import re
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Collection, Sequence
from functools import partial
from typing import Any

from postroom._internal.clock import from_micros, span, span_micros
from postroom.store.external import (
    LOG_RECORD_HEADER,
    RESTORED,
    STALL,
    ReplicationSource,
    ReplicationStatus,
    Unverified,
)
from postroom.stores.postgresql.database import Database
from postroom.stores.postgresql.names import Names, queries
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.postgresql.url import parse_url
from postroom.stores.sql.admin import record

_ROW_FILTERS = 150000
"""The first server version whose publications can filter rows."""
_PORT = 5432
_SCAN = 200_000
"""The seqs that one statement reads, so that a large table causes no timeout."""
_SCAN_WITH_EXCLUSIONS = 20_000
"""Fewer, because NOT IN is quadratic once its list exceeds `work_mem`."""
_OBSERVED = "observe"
"""The audit action that records where the slot stood when a prune first saw its reader."""
_SKIPPED = "skip"
"""The audit action that records a position beyond the log, or a confirmed row not in Kafka."""
_SQL = "run the output of `postroom debezium --sql`"
_RESEND = "it then publishes all retained messages of external routes"
_NEW_SLOT = (
    "The slot would skip the messages put meanwhile, so stop the connector first, and drop the "
    f"slot with pg_drop_replication_slot before you restart it; {_RESEND}"
)
_RESET = (
    "stop the connector, delete its offsets in Kafka Connect, drop the publication {0} and the "
    f"slots whose names start with that, {_SQL}, and resume the connector; {_RESEND}"
)


async def source(tx: Transaction, dsn: str) -> ReplicationSource:
    """Return the table's location, with the URL's first host."""
    ((name, user, database, schema, table),) = await tx.rows("replication-source")
    url = parse_url(dsn, os.environ)
    host, port = url.hosts[0] if url.hosts else ("", None)
    # The connector may have another search path.
    qualified = queries(Names(schema, table.removesuffix("outbox")))
    return ReplicationSource(
        name=name,
        # JDBC cannot use a Unix socket.
        host=host if host and not host.startswith("/") else "localhost",
        port=port or int(url.options.get("port", _PORT)),
        sslmode=url.options.get("sslmode"),
        user=user,
        database=database,
        schema=schema,
        table=table,
        row_filter=tx.sql["is-external"],
        offset_limit=_single_line(qualified["offset-limit"]),
        saved_offset_limit=_single_line(qualified["saved-offset-limit"]),
    )


def _single_line(sql: str) -> str:
    return " ".join(re.sub(r"-- .*", "", sql).split())


async def status(tx: Transaction) -> ReplicationStatus:
    """Return the slot's position, and the first reason why nothing is published."""
    (row,) = await tx.rows("replication-status")
    skipped = await _skipped(tx, row)
    problem, fix = _server_problem(row) or skipped or _slot_problem(row) or (None, "")
    if problem is None and await tx.value(
        "replication-stalled", stall=span_micros(STALL), horizon=row["horizon"]
    ):
        problem = f"the connector has not confirmed a message that was put over {span(STALL)} ago"
        fix = "check its log in Kafka Connect, and that the topics exist"
    return ReplicationStatus(
        problem=problem,
        fix=fix,
        position=row["position"],
        confirmed=None if skipped else row["confirmed"],
        reader=row["reader"],
    )


async def record_if_beyond_log(tx: Transaction, actor: str = "postroom") -> None:
    """Record a position beyond the log, which shows only until the log grows."""
    (row,) = await tx.rows("replication-status")
    if await _beyond_log(tx, row):
        await record_skip(tx, actor)


async def record_skip(tx: Transaction, actor: str) -> None:
    """Record, once for each publication, that the connector skips messages."""
    (row,) = await tx.rows("replication-status")
    if not await _skip_recorded(tx, row):
        await record(tx, _SKIPPED, actor, _skip_detail(row), 0)


async def _skipped(tx: Transaction, row: Any) -> tuple[str, str] | None:
    if row["flagged"] or await _beyond_log(tx, row) or await _skip_recorded(tx, row):
        return RESTORED, _RESET.format(row["name"])
    return None


async def _beyond_log(tx: Transaction, row: Any) -> bool:
    # A slot that a standby copies from its primary may be ahead of the replay.
    if row["confirmed"] is None or (row["standby"] and row["reader"] is None):
        return False
    # Debezium asks to start at its offset, but may confirm it only once the log has passed it.
    requested = row["requested"] or 0
    if 0 < row["position"] < max(row["confirmed"], requested) - LOG_RECORD_HEADER:
        return True
    if not requested or row["version"] < _ROW_FILTERS:
        return False
    limit = await tx.value(
        "replication-offset-limit", slot=row["name"], unconfirmed=requested > row["confirmed"]
    )
    return bool(limit and limit < requested - LOG_RECORD_HEADER)


async def _skip_recorded(tx: Transaction, row: Any) -> bool:
    detail = await tx.value("last-detail", action=_SKIPPED) if row["reads_audit"] else None
    return detail == _skip_detail(row)


def _skip_detail(row: Any) -> str:
    # A new slot looks like the old one, so the id of a new publication shows the repair.
    return f"slot {row['name']} skipped messages, with publication {row['publication']}"


def _server_problem(row: Any) -> tuple[str, str] | None:
    if row["version"] < _ROW_FILTERS:
        return "the server cannot filter a publication's rows", "upgrade to PostgreSQL 15 or newer"
    if row["wal_level"] != "logical":
        return (
            f"wal_level is {row['wal_level']}, so no connector can read the messages",
            "set wal_level = logical, and restart PostgreSQL",
        )
    # A slot filters each row by the publication as it was when the row was written.
    fix = f"{_SQL}. {_NEW_SLOT}" if row["has_slot"] else _SQL
    if row["publishes"] is None:
        return f"the publication {row['name']} is missing, or lacks the outbox table", fix
    if not row["publishes"]:
        return (
            f"the publication {row['name']} does not select just the inserts of external routes",
            f"drop it, and {fix}",
        )
    return None


def _slot_problem(row: Any) -> tuple[str, str] | None:
    slot = f"the replication slot {row['name']}"
    if not row["has_slot"]:
        return (
            f"{slot} does not exist, so no connector publishes the messages",
            f"create or restart the connector of `postroom debezium`; {_RESEND}",
        )
    if row["lost"]:
        return (
            f"{slot} was invalidated, so no connector publishes the messages",
            f"drop it with pg_drop_replication_slot, and restart the connector; {_RESEND}",
        )
    if row["reader"] is None or row["confirmed"] is None:
        return (
            f"no connector reads {slot}, so messages wait and the write-ahead log grows",
            "start the connector, or wait until it has finished its snapshot",
        )
    return None


async def confirmed_horizon(tx: Transaction, *, actor: str, dry_run: bool) -> int | None:
    """Return a transaction id before which all messages are confirmed; None if that is unknown.

    A new slot starts at the end of the log, although its snapshot may never have been published.
    So its position counts only once it has advanced under the same reader since an earlier call.
    """
    if not await tx.value("has-publication"):
        return None  # most prunes need no access to the replication views
    (row,) = await tx.rows("replication-status")
    if await _skipped(tx, row):
        if not dry_run:
            await record_if_beyond_log(tx, actor)
        return None
    if _server_problem(row) or _slot_problem(row):
        return None
    reader = f"slot {row['name']}, read by process {row['reader']}, at position "
    earlier = await tx.value("last-detail", action=_OBSERVED) or ""
    if earlier.startswith(reader):
        return row["horizon"] if row["confirmed"] > int(earlier.removeprefix(reader)) else None
    if not dry_run:
        await record(tx, _OBSERVED, actor, f"{reader}{row['confirmed']}", 0)
    return None


async def unverified(
    database: Database,
    first_seq: int,
    last_seq: int | None,
    exclude: Collection[int],
    **filters: object,
) -> list[Unverified]:
    """Summarize by topic the rows of the query `unverified`."""
    end = await database.read(lambda tx: tx.value("last-seq-before", before_seq=2**63 - 1)) or 0
    end = end if last_seq is None else min(end, last_seq)
    excluded = sorted(exclude)
    span = _SCAN_WITH_EXCLUSIONS if excluded else _SCAN

    async def read(tx: Transaction, start: int) -> tuple[Sequence[Any], int | None]:
        stop = min(start + span, end)
        in_range = excluded[bisect_left(excluded, start) : bisect_right(excluded, stop)]
        rows = await tx.rows(
            "unverified", first_seq=start, last_seq=stop, exclude=in_range, **filters
        )
        return rows, await tx.value("seq-after", last_seq=stop)

    by_topic = defaultdict(list)
    position: int | None = first_seq
    while position is not None and position <= end:
        rows, position = await database.read(partial(read, start=position), slow=True)
        for row in rows:
            by_topic[row["topic"]].append(row)
    return [
        Unverified(
            topic=topic,
            count=sum(part["count"] for part in parts),
            first_seq=parts[0]["first_seq"],
            last_seq=parts[-1]["last_seq"],
            oldest_at=from_micros(min(part["oldest_at"] for part in parts)),
            newest_at=from_micros(max(part["newest_at"] for part in parts)),
        )
        for topic, parts in sorted(by_topic.items())
    ]
