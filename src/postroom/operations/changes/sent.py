"""Publish sent messages again, or let a consumer reprocess handled ones."""

from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

from postroom._internal.clock import span
from postroom.app import Postroom
from postroom.consumer import Consumer
from postroom.desk import Desk
from postroom.errors import InvalidOperation
from postroom.message import State
from postroom.operations.changes.change import Plan, row_step
from postroom.operations.changes.forecast import Replayed, forecast
from postroom.operations.notices import Notice
from postroom.operations.selection import (
    ALL,
    Selection,
    query_of,
    require_consumer,
    scan_rows,
    with_spellings,
    with_stored_ids,
)
from postroom.store import Query, Store, consumer_of

_AUDIT_RECORDS = 1000
KEEP_HANDLED = (
    "a consumer keeps the messages that it has stored and handled only with `keep_handled=True`, "
    "and stores all messages only with `mode='store-first'`"
)


async def plan_replay(
    postroom: Postroom, selection: Selection, consumers: Sequence[Consumer]
) -> Plan:
    """Plan to publish sent messages again."""
    if selection.consumer is not None:
        raise InvalidOperation(
            "a sent message goes to all its consumers, so the selection cannot name one",
            fix="omit consumer, or call reprocess() to repeat that consumer's effects",
        )
    _require_bounds(selection)
    # Handled inbox rows are in the same state, so name each outbox route.
    routes = [selection.route] if selection.route else (await postroom.store.stats()).counts
    sent = query_of(selection, State.SENT)
    queries = [replace(sent, route=route) for route in routes if consumer_of(route) is None]
    queries = await _with_stored_ids(postroom, selection, queries)
    return Plan(
        steps=[row_step(Desk.replay, query) for query in queries],
        guard=partial(_duplicate_risk, postroom, queries),
        self_batching=True,
        forecast=lambda count: forecast(postroom, consumers, _sent(postroom, queries), count),
    )


async def _sent(postroom: Postroom, queries: Sequence[Query]) -> AsyncIterator[Replayed]:
    for query in queries:
        async for entry in scan_rows(postroom.store, query):
            yield Replayed(entry.route, entry.message)


async def plan_reprocess(postroom: Postroom, selection: Selection) -> Plan:
    """Plan to let a consumer handle its kept messages again."""
    if selection.consumer is None:
        raise InvalidOperation("reprocess() needs a selection with a consumer")
    _require_bounds(selection)
    await require_consumer(postroom, selection.consumer)
    queries = await _with_stored_ids(postroom, selection, [query_of(selection, State.SENT)])
    return Plan(
        steps=[row_step(Desk.replay, query) for query in queries],
        if_empty=[Notice(code="not_kept", message=KEEP_HANDLED, level="note")],
        self_batching=True,
    )


def _require_bounds(selection: Selection) -> None:
    if not selection.ids and selection.since is None:
        raise InvalidOperation("the selection covers the whole history", fix="set ids or since")


async def _duplicate_risk(postroom: Postroom, queries: Sequence[Query]) -> str | None:
    """Guard against replaying messages whose ids consumers may already have pruned."""
    retention = postroom.settings.retention.inbox
    cutoff = datetime.now(UTC) - retention
    for query in queries:
        old = replace(query, settled_before=min(cutoff, query.settled_before or cutoff))
        if await postroom.desk.replay(old, limit=1, dry_run=True):
            return (
                f"some messages were sent more than {span(retention)} ago (retention.inbox): "
                "consumers may have pruned their ids, and would repeat the effects"
            )
    if (message_id := await _replayed_and_old(postroom.store, queries, cutoff)) is not None:
        return (
            f"message {message_id} is older than {span(retention)} (retention.inbox) and may have "
            "been replayed before: consumers may have pruned its id, and would repeat the effect"
        )
    return None


async def _replayed_and_old(store: Store, queries: Sequence[Query], cutoff: datetime) -> str | None:
    """Return the id of a message that may have been sent for the first time before the cutoff.

    A replay renews the time of sending, but the dropped duplicate does not renew the inbox id.
    """
    records = await store.audit(limit=_AUDIT_RECORDS)
    replays = [record.at for record in records if record.action == "replay"]
    if len(records) == _AUDIT_RECORDS:
        replays.append(records[-1].at)  # older records may be replays
    if not replays:
        return None
    due_before = min(cutoff, max(replays))
    for query in queries:
        old = replace(query, created_before=min(due_before, query.created_before or due_before))
        async for entry in scan_rows(store, old):
            if entry.message.deliver_at is None or entry.message.deliver_at < due_before:
                return entry.message.id
    return None


async def _with_stored_ids(
    postroom: Postroom, selection: Selection, queries: Sequence[Query]
) -> list[Query]:
    """Return the queries with the ids as they are stored; raises MessageNotFound."""
    if not (spellings := with_spellings(selection).ids):
        return list(queries)
    stored = {
        entry.message.id
        for query in queries
        for entry in await postroom.store.find(replace(query, ids=spellings), limit=ALL)
    }
    exact = with_stored_ids(selection, stored, "not among the sent or handled messages")
    return [replace(query, ids=exact.ids or spellings) for query in queries]
