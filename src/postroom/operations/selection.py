"""Select messages by id, consumer and filters, and look up what a selection names."""

import re
from collections.abc import AsyncIterator, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from uuid import UUID

from postroom._internal.arguments import check_arguments, check_fields
from postroom._internal.clock import to_micros
from postroom.errors import InvalidOperation, MessageNotFound
from postroom.message import Entry, State
from postroom.store import (
    Query,
    RelayStatus,
    Stats,
    Store,
    consumer_of,
    inbox_route,
)
from postroom.store.reconciling import SentRow

ALL = 1_000_000_000
"""A limit that no database reaches."""
_PAGE = 200
_UUID = re.compile(r"(?:urn:uuid:|\{)?([0-9a-f]{8}(?:-?[0-9a-f]{4}){3}-?[0-9a-f]{12})\}?")
_IDS_PER_QUERY = 500
UNSTORABLE = re.compile("[\0\ud800-\udfff]")
"""Characters that no row has, and that database clients refuse."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """The messages that an operation applies to; all given fields must match.

    `Selection()` selects everything. Raises InvalidOperation for an invalid field.
    """

    ids: Collection[str] | None = None
    """Message ids, or positions of a broker's dead letters; must not be empty. Surrounding spaces
    and quotes and the case of a UUID are ignored, but an exact match wins."""
    consumer: str | None = None
    """Only the messages of this consumer; cannot be combined with `route`."""
    route: str | None = None
    type: str | None = None
    other_types: Collection[str] = ()
    """Types of rows that match beside `type`; set for a task's name with its module."""
    key: str | None = None
    since: datetime | None = None
    """When the message was sent, handled or dead-lettered; inclusive. Others never match."""
    until: datetime | None = None
    """Exclusive."""

    def __post_init__(self) -> None:
        """Reject fields that cannot match, or that would select more than was intended."""
        if isinstance(self.ids, Iterable) and not isinstance(self.ids, str | bytes):
            object.__setattr__(self, "ids", tuple(self.ids))
        check_fields(self, InvalidOperation)
        if self.ids is not None and not self.ids:
            raise InvalidOperation("ids is empty", fix="omit it to select by the other fields")
        if self.consumer is not None and self.route is not None:
            raise InvalidOperation("route cannot be combined with consumer")
        if any(time and time.utcoffset() is None for time in (self.since, self.until)):
            raise InvalidOperation("since and until need a time zone")
        if self.since and self.until and self.since > self.until:
            raise InvalidOperation("since is later than until, so nothing can match")


def in_route(selection: Selection, route: str | None) -> Selection:
    """Limit the selection to a route; `inbox:NAME` selects that consumer, also in the brokers."""
    if (consumer := consumer_of(route or "")) is not None:
        return replace(selection, consumer=consumer)
    return replace(selection, route=route or None)


def query_of(selection: Selection, *states: State) -> Query:
    """Return the query for the selected rows in these states."""
    consumer = selection.consumer
    return Query(
        states=states,
        ids=selection.ids or (),
        type=selection.type,
        other_types=selection.other_types,
        key=selection.key,
        route=selection.route if consumer is None else inbox_route(consumer),
        settled_from=selection.since,
        settled_before=selection.until,
    )


async def count_rows(store: Store, query: Query) -> int:
    """Count dead, waiting, held or scheduled rows; a dry-run discard reads no payloads."""
    return await store.discard(query, limit=ALL, actor="", dry_run=True)


def spellings(given: str) -> tuple[str, ...]:
    """Return the ids that a pasted one may stand for; the exact one comes first and wins."""
    found = [given, given.strip().strip("\"',")]
    if match := _UUID.fullmatch(found[-1].lower()):
        canonical = str(UUID(match[1]))
        found += [match[1], canonical, canonical.upper()]
    return tuple(dict.fromkeys(found))


def with_spellings(selection: Selection) -> Selection:
    """Return the selection with every spelling of its ids, to look up which ones exist."""
    ids = [one for given in selection.ids or () for one in spellings(given)]
    return replace(selection, ids=ids or None)


def stored_ids(selection: Selection, stored: Collection[str]) -> tuple[set[str], list[str]]:
    """Return the selection's ids as they are spelled in `stored`, and those that it lacks."""
    best = {
        given: next((spelling for spelling in spellings(given) if spelling in stored), None)
        for given in selection.ids or ()
    }
    missing = sorted(given for given, spelling in best.items() if spelling is None)
    return {spelling for spelling in best.values() if spelling is not None}, missing


async def find_message(store: Store, message_id: str, route: str | None) -> Sequence[Entry]:
    """Return the rows with this id, the outbox row first; raises MessageNotFound."""
    for spelling in spellings(message_id):
        if found := await store.find(Query(ids=(spelling,), route=route), limit=ALL):
            return sorted(found, key=lambda one: consumer_of(one.route) is not None)
    raise MessageNotFound(f"no message {message_id} in the outbox", ids=[message_id])


def known_consumers(stats: Stats) -> Sequence[str]:
    """Return the consumers that have inbox ids, stored messages or a heartbeat in a database."""
    routes = {*stats.counts, *(route for relay in stats.relays for route in relay.routes)}
    stored = {name for name in map(consumer_of, routes) if name is not None}
    return sorted({*stats.inbox, *stored})


async def scan_rows(store: Store, query: Query) -> AsyncIterator[Entry]:
    """Yield the matching rows, with one page in memory; in `seq` order unless it has many ids."""
    if UNSTORABLE.search("".join(filter(None, (query.route, query.key, query.type)))):
        return
    ids = [message_id for message_id in query.ids if not UNSTORABLE.search(message_id)]
    for start in range(0, len(ids) if query.ids else 1, _IDS_PER_QUERY):
        rest = replace(query, ids=ids[start : start + _IDS_PER_QUERY])
        while page := await store.find(rest, limit=_PAGE):
            for entry in page:
                yield entry
            if len(page) < _PAGE:
                break
            rest = replace(rest, after_seq=page[-1].seq)


def row_identity(entry: Entry) -> tuple[str, str, int]:
    """Return what is equal if one row is read through two stores."""
    return entry.route, entry.message.id, entry.seq


def is_head(row: Entry) -> bool:
    """Return whether the row has a key, and waits or is parked."""
    parked = row.state is State.DEAD and row.blocks
    return row.message.key is not None and (parked or row.state is State.WAITING)


def checked_limit(limit: int, *, minimum: int = 1) -> int:
    """Return the limit; rejects a negative one, which SQLite would read as unlimited."""
    check_arguments(checked_limit, InvalidOperation, limit=limit)
    if limit < minimum:
        raise InvalidOperation(f"limit must be at least {minimum}, not {limit}")
    return min(limit, ALL)


def live_relays(relays: Iterable[RelayStatus], route: str) -> list[RelayStatus]:
    """Return the live processes that serve a route or, for an inbox route, run its consumer."""
    return [one for one in relays if one.alive and route in one.routes]


def matching_sent(rows: Sequence[SentRow], selection: Selection) -> list[SentRow]:
    """Return the outbox rows that match; the selection's consumer is ignored."""
    routes = {
        route
        for route in {row.route for row in rows}
        if consumer_of(route) is None and selection.route in {None, route}
    }
    since = to_micros(selection.since) if selection.since else 0
    until = to_micros(selection.until) if selection.until else 2**63
    ids, kind, key = frozenset(selection.ids or ()), selection.type, selection.key
    return [
        row
        for row in rows
        if row.route in routes
        and since <= row.sent_at < until
        and (kind is None or row.type == kind)
        and (key is None or row.key == key)
        and (not ids or row.id in ids)
    ]
