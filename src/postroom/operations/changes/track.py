"""Step 4 of a change: count where its messages are now, without changing anything."""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Literal

from postroom.broker import QueueStatus
from postroom.message import Entry, State
from postroom.operations.changes.model import Action, Outcome
from postroom.operations.changes.refs import Pin, make_ref
from postroom.operations.changes.select import pinned_source
from postroom.operations.changes.token import Token
from postroom.operations.dead.sources import BrokerSource
from postroom.operations.passive import broker_not_read, can_browse
from postroom.operations.selection import scan_rows
from postroom.operations.sources import Sources
from postroom.store import Query, Store, consumer_of, inbox_route
from postroom.store.waits import waits_without_failure

_UNSENT = tuple(state for state in State if state is not State.SENT)
_MAX_LOOKUPS = 1000
"""An inbox is asked for one id at a time; beyond this many, the queue's backlog is used."""


async def outcome(sources: Sources, token: Token) -> Outcome:
    """Return the counts; messages in a broker or a consumer's database that is down are unknown."""
    counts = Counter[str]()
    for location, pins in token.by_location().items():
        source = pinned_source(sources, token.action, pins)
        home = sources.inbox(consumer_of(location.route) if location.broker else location.owner)
        if home.down:
            continue
        with sources.tolerating(home), sources.tolerating(source.server):
            if isinstance(source, BrokerSource):
                counts += await _letters(sources, source, token.action, pins)
            else:
                rows = await unsent_rows(home.store, location.route, [pin.id for pin in pins])
                counts.update(row_outcome(rows.get(pin.id)) for pin in pins)
    return Outcome(**counts, unknown=len(token.pins) - counts.total(), warnings=sources.notices)


async def unsent_rows(store: Store, route: str, ids: Collection[str]) -> dict[str, Entry]:
    """Return those of these messages that are not finished, without their payloads, by id."""
    rows = scan_rows(store, Query(states=_UNSENT, route=route, ids=ids))
    return {
        row.message.id: replace(row, message=replace(row.message, payload=b""))
        async for row in rows
    }


async def arrivals(
    inbox: Store, consumer: str, ids: Collection[str]
) -> tuple[dict[str, Entry | None], bool]:
    """Return the replayed dead letters that have reached their consumer, and whether that is all.

    Each id has its stored row, or None if it was handled.
    """
    rows: dict[str, Entry | None] = {**await unsent_rows(inbox, inbox_route(consumer), ids)}
    others = [message_id for message_id in ids if message_id not in rows]
    if len(others) > _MAX_LOOKUPS:
        return rows, False
    return rows | {other: None for other in others if consumer in await inbox.handled(other)}, True


def row_outcome(row: Entry | None) -> Literal["dead", "waiting", "pending", "finished"]:
    """Return the field of `Outcome` that counts a result of `unsent_rows`."""
    if row is None:
        return "finished"
    if row.state is State.DEAD:
        return "dead"
    return "pending" if row.state is State.READY or waits_without_failure(row) else "waiting"


async def _letters(
    sources: Sources, source: BrokerSource, action: Action, pins: Sequence[Pin]
) -> Counter[str]:
    """Follow the dead letters of one group: to its queue, and then to its consumer's inbox."""
    counts, total, before = Counter[str](), len(pins), await source.queues()
    dead = sum(queue.dead for queue in before)
    unread = bool(dead) and not can_browse(source.broker)
    if dead and not unread:
        refs = [make_ref(source, letter) async for letter in source.read()]
        same = {(ref.id, ref.position) for ref in refs}
        latest = {ref.id: ref.time or 0 for ref in refs if action == "replay"}
        pins = [
            pin
            for pin in pins
            if (pin.id, pin.position) not in same and latest.get(pin.id, 0) <= (pin.time or 0)
        ]
        counts["dead"] = total - len(pins)
    if action == "discard":
        counts["finished"] = 0 if unread else len(pins)
    elif pins:
        inbox, ids = sources.inbox(source.consumer).store, [pin.id for pin in pins]
        counts += await _replayed(source, inbox, ids, before, unread=unread)
    if counts.total() < total:
        sources.warnings.append(broker_not_read(source.server, source.group, dead))
    return counts


async def _replayed(
    source: BrokerSource,
    inbox: Store,
    ids: list[str],
    before: Sequence[QueueStatus],
    *,
    unread: bool,
) -> Counter[str]:
    after = await source.queues()
    rows, looked_up = await arrivals(inbox, source.consumer, ids)
    counts = Counter[str](row_outcome(rows[stored]) for stored in ids if stored in rows)
    left = len(ids) - counts.total()
    if unread:
        return counts
    queued = max(sum(queue.ready + queue.out for queue in queues) for queues in (before, after))
    delayed = max(sum(queue.delayed or 0 for queue in queues) for queues in (before, after))
    # The backlog proves nothing if a message died meanwhile, or on RabbitMQ, which does not report
    # the deliveries of other processes.
    moved = [queue.dead for queue in before] != [queue.dead for queue in after]
    if moved or (looked_up and not can_browse(source.broker)):
        queued = max(queued, left - delayed)
    counts["pending"] += (pending := min(left, queued))
    counts["waiting"] += (waiting := min(left - pending, delayed))
    counts["finished"] += left - pending - waiting
    return counts
