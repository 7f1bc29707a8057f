"""Delete rows that are past their retention period, in small batches.

Inbox rows are not pruned by calendar time, which could delete ids just before a broker redelivers
their messages to a consumer that was down. A prune walks back from the consumer's newest row in 100
steps, each to the next row that is at least 1% of the retention older, and deletes the rest. An
idle period of any length takes one step, and no clock has to be written. With little traffic, ids
outlive the retention, and up to 100 stay indefinitely. Key versions and start counts have the same
cutoff.

Handlers with `inbox=False` leave only key versions. Each change overwrites a key's time, so a busy
consumer with few keys looks idle. Its versions are pruned by calendar time if all of these hold:

- No message from before the cutoff is pending in the outbox table.
- The brokers list its queues as empty and without dead letters, or it has only a local route.
- It has no unhandled stored message.

Otherwise a stale message may be waiting, and the 100 steps are taken over the times of its
versions. That is also the rule with a broker that is down or may not list all its groups
(RabbitMQ, Service Bus and SQS). A prune cannot see the outboxes of other services, so the
retention must exceed their longest outage.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import NamedTuple

from postroom._internal.clock import nearest_moment
from postroom.store import Pruned
from postroom.stores.actions import Cutoffs
from postroom.stores.rows import micros
from postroom.stores.sql.admin import record
from postroom.stores.sql.dialect import Dialect, Transaction

_ALL_CONSUMERS = ""
_START = -(2**63)
_SUBJECTS = {"prune-sent": "sent", "prune-inbox": "inbox", "prune-versions": "inbox"}
"""The deletions whose cutoff is recorded; versions stop duplicates as inbox rows do."""


class _Deletion(NamedTuple):
    """A `prune-` query with its values, and the time of the rows at which it continues."""

    query: str
    values: Mapping[str, object]
    after: int = _START


_Group = Sequence[_Deletion]
"""Deletions that run one after another, and share the limit of a step."""


@dataclass(slots=True)
class Progress:
    """The progress of one prune.

    Each step starts where the previous one ended. Deleted rows may stay in the index, for example
    while another transaction blocks vacuum, and would otherwise be scanned on every step.
    """

    sent: int = 0
    inbox: int = 0
    groups: Sequence[_Group] | None = None
    """The unfinished deletions, except those of claims; None before the first step."""
    claims: Sequence[_Group] = ()
    record: int | None = None
    """The number of the prune's audit record."""
    done: bool = False


async def count(tx: Transaction, cutoffs: Cutoffs) -> tuple[int, int]:
    """Return how many sent rows and inbox rows a prune would delete."""
    sent = inbox = 0
    if cutoffs.sent_before is not None:
        sent = await tx.value(
            "count-sent-before", before=micros(cutoffs.sent_before), horizon=cutoffs.horizon
        )
    for consumer, before in await _inboxes(tx, cutoffs):
        inbox += await tx.value("count-inbox-before", consumer=consumer, before=micros(before))
    return sent, inbox


async def step(
    tx: Transaction, dialect: Dialect, cutoffs: Cutoffs, previous: Progress, limit: int
) -> Progress:
    """Delete at most `limit` rows and add them to the audit record; return the new progress."""
    # A copy, because the transaction may be rolled back and run again.
    progress = replace(previous)
    if limit <= 0:
        return replace(progress, done=True)
    if progress.groups is None:
        progress.groups = await _groups(tx, cutoffs)
        progress.claims = [[_Deletion("prune-claims", {})], [_Deletion("prune-debounces", {})]]
    deleted: Counter[str] = Counter()
    progress.groups = [
        await _delete(tx, dialect, group, limit, deleted) for group in progress.groups
    ]
    sent, inbox = deleted["prune-sent"], deleted["prune-inbox"]
    if sent + inbox + deleted["prune-versions"] and progress.record is None:
        progress.record = await record(tx, "prune", cutoffs.actor, cutoffs.detail, sent + inbox)
    elif sent + inbox:
        await tx.change("record-more", number=progress.record, count=sent + inbox)
    progress.sent += sent
    progress.inbox += inbox
    # Last, because puts wait for these rows until the commit.
    progress.claims = [
        await _delete(tx, dialect, group, limit, deleted) for group in progress.claims
    ]
    progress.done = not any(progress.groups) and not any(progress.claims)
    return progress


def of_failures(before: datetime) -> Progress:
    """Return the start of a prune that deletes only the records of failed attempts."""
    return Progress(groups=[_failures(before)])


async def record_cutoff(tx: Transaction, subject: str, consumer: str, cutoff: object) -> None:
    """Record that rows from before the cutoff were deleted, unless a later one is recorded."""
    values = {"subject": subject, "consumer": consumer, "cutoff": cutoff}
    if await tx.change("raise-cutoff", **values):
        return
    if not tx.single_writer:
        await tx.change("lock-leases")  # two prunes may add it at once
    if not await tx.change("raise-cutoff", **values):
        await tx.change("add-cutoff", **values)


async def pruned(tx: Transaction) -> Pruned:
    """Return the recorded cutoffs."""
    cutoffs: dict[str, dict[str, datetime]] = defaultdict(dict)
    for subject, consumer, cutoff in await tx.rows("prune-cutoffs"):
        cutoffs[subject][consumer] = nearest_moment(cutoff)
    return Pruned(
        sent_before=cutoffs["sent"].get(""),
        inbox_before=cutoffs["inbox"],
        has_archive=bool(cutoffs["archived"]),
        accepted_at=cutoffs["accepted"],
    )


async def _groups(tx: Transaction, cutoffs: Cutoffs) -> Sequence[_Group]:
    messages: list[_Deletion] = []
    if cutoffs.sent_before is not None:
        values = {"before": micros(cutoffs.sent_before), "horizon": cutoffs.horizon}
        messages.append(_Deletion("prune-sent", values))
    for consumer, before in await _inboxes(tx, cutoffs):
        messages.append(_Deletion("prune-inbox", {"consumer": consumer, "before": micros(before)}))
    starts_and_versions: list[_Deletion] = []
    for consumer, before in cutoffs.inboxes([_ALL_CONSUMERS]):
        all_consumers = int(consumer == _ALL_CONSUMERS)
        scope = {"consumer": consumer, "all_consumers": all_consumers, "before": micros(before)}
        starts_and_versions.append(_Deletion("prune-starts", scope))
        starts_and_versions.append(_Deletion("prune-versions", scope))
    return [messages, starts_and_versions, _failures(cutoffs.sent_before)]


def _failures(before: datetime | None) -> _Group:
    return () if before is None else [_Deletion("prune-failures", {"before": micros(before)})]


async def _delete(
    tx: Transaction, dialect: Dialect, group: _Group, limit: int, deleted: Counter[str]
) -> _Group:
    """Delete at most `limit` rows, and add them to `deleted`; return the unfinished deletions.

    Only a search that finds too few rows ends a deletion. The number of deleted rows does not,
    because another prune may have deleted or locked the rest of the batch.
    """
    for index, deletion in enumerate(group):
        batch = await dialect.delete_old(
            tx, deletion.query, after=deletion.after, limit=limit, **deletion.values
        )
        deleted[deletion.query] += batch.deleted
        if batch.deleted and (subject := _SUBJECTS.get(deletion.query)):
            consumer = str(deletion.values.get("consumer", ""))
            await record_cutoff(tx, subject, consumer, deletion.values["before"])
        if batch.found >= limit:
            # Rows of one time that this prune cannot delete would otherwise be found for ever.
            is_stuck = batch.deleted == 0 and batch.last == deletion.after
            after = batch.last + 1 if is_stuck else batch.last
            return [deletion._replace(after=after), *group[index + 1 :]]
        limit -= batch.deleted
    return ()


async def _inboxes(tx: Transaction, cutoffs: Cutoffs) -> Sequence[tuple[str, datetime]]:
    return cutoffs.inboxes([consumer for consumer, _, _ in await tx.rows("inboxes")])
