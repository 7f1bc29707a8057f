"""Convert between table rows and Python objects."""

import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from hashlib import sha256
from operator import attrgetter
from typing import Any, cast

from postroom._internal.clock import from_micros, nearest_moment, to_micros
from postroom._internal.fast_init import draft_of
from postroom.message import NO_HEADERS, REPLAY, Entry, Message, State
from postroom.message.derived_ids import REPROCESS
from postroom.store import Addressed, AuditRecord, InboxStatus, RelayStatus, inbox_route
from postroom.store.debouncing import QueuedRow
from postroom.store.external import MARK
from postroom.store.lane import Lane, lane_of
from postroom.store.outcome import Dead, Retry
from postroom.store.statement import Scalar
from postroom.store.tasks import TICK

_SHOWN = 255
_ATTEMPTS, _VERSION, _HEADERS, _PAYLOAD = 6, 7, 18, 19
"""Indexes of the columns that are validated or handled specially."""
_WHOLE = {int, type(None)}
_STATES = {str(state): state for state in State}
_decode_prefix = json.JSONDecoder().raw_decode


def inbox_status(
    consumer: str, times: tuple[int, int, int | None], relays: Iterable[RelayStatus]
) -> InboxStatus:
    """Return the status of a consumer's inbox.

    `times` holds when the oldest row, the newest row, and the newest row past the retention window
    were handled.
    """
    first, last, old = times
    return InboxStatus(
        consumer=consumer,
        first_at=nearest_moment(first),
        last_at=nearest_moment(last),
        old_before=None if old is None else nearest_moment(old + 1),
        alive=is_served(inbox_route(consumer), relays),
    )


def is_served(route: str, relays: Iterable[RelayStatus]) -> bool:
    """Return whether a live relay serves the route."""
    return any(relay.alive and route in relay.routes for relay in relays)


def micros(moment: datetime | None) -> int | None:
    """Return the time in microseconds since 1970, as the tables store it."""
    return None if moment is None else to_micros(moment)


def new_row(addressed: Addressed, now: int) -> Mapping[str, Scalar]:
    """Return the column values of a new message's row."""
    message = addressed.message
    headers, deliver_at, expires_at = message.headers, message.deliver_at, message.expires_at
    # Skip conversion calls for absent values: function calls dominate the cost of a put.
    due = None if deliver_at is None else to_micros(deliver_at)
    later = due is not None and due > now
    return {
        "id": message.id,
        "route": addressed.route,
        "lane": lane_of(message.key, message.id),
        "state": "scheduled" if later else "ready",
        "version": message.version,
        "due_at": due if later else None,
        "deliver_at": due,
        "expires_at": None if expires_at is None else to_micros(expires_at),
        "created_at": now,
        "key": message.key,
        "type": message.type,
        "topic": message.topic,
        "content_type": message.content_type,
        "headers": _headers_text(headers) if headers else "{}",
        "payload": message.payload,
    }


def message_mark(consumer: str, message_id: str) -> dict[str, Scalar]:
    """Return the columns that identify a message in a consumer's inbox, and its readable id."""
    return {
        "consumer": consumer,
        "message_key": digest(message_id),
        "message_id": storable(message_id[:_SHOWN]),
    }


def seen_key(consumer: str, key: str) -> dict[str, Scalar]:
    """Return the columns that identify a consumer's ordering key, and the readable key."""
    return {"consumer": consumer, "key_hash": digest(key), "key": storable(key[:_SHOWN])}


def storable(text: str) -> str:
    """Escape NUL and lone surrogates, so that every database can store the text."""
    return text.replace("\0", "\\x00").encode("utf-8", "backslashreplace").decode()


def error_columns(source: Retry | Dead | Entry | None) -> dict[str, Scalar]:
    """Return the columns that say why a row waits or is dead."""
    if source is None:
        return {"error": None, "wait_reason": None, "wait_detail": None}
    return {
        "error": source.error and storable(source.error),
        "wait_reason": source.wait_reason,
        "wait_detail": source.wait_detail,
    }


def digest(text: str) -> bytes:
    """Return the text's SHA-256 hash, a fixed-size key for exact comparison."""
    return sha256(text.encode("utf-8", "surrogatepass")).digest()


def entry_of(row: Sequence[Any], *, typed: bool = False) -> Entry:
    """Convert a row to an entry; set `typed` if the database enforces column types.

    A row in which another writer stored invalid values still becomes an entry. It has the readable
    fields, no headers, and the reason in `unreadable`.
    """
    try:
        if not typed:
            _check(row)
        return _entry(row, from_micros)
    except (ValueError, TypeError, OverflowError, OSError, RecursionError) as cause:
        entry = _entry(_cleaned(row), _moment_or_none)
        return replace(entry, unreadable=f"{type(cause).__name__}: {cause}")


def _entry(row: Sequence[Any], moment: Callable[[Any], datetime | None]) -> Entry:
    # Slicing makes a tuple; indexing an asyncpg record takes twice as long.
    row = row[:24]
    message = _message_draft()
    message.type = row[14]
    message.payload = row[_PAYLOAD]
    message.id = row[1]
    message.content_type = row[16]
    message.key = row[13]
    message.version = row[_VERSION]
    message.headers = NO_HEADERS if row[_HEADERS] == "{}" else _headers(row[_HEADERS])
    message.topic = row[15]
    # In a row of an external route, the column holds a log position.
    message.deliver_at = None if row[9] is None or row[17] == MARK else moment(row[9])
    message.expires_at = None if row[10] is None else moment(row[10])
    message.__class__ = Message
    entry = _entry_draft()
    entry.seq = row[0]
    entry.route = row[2]
    entry.lane = row[3]
    entry.state = _STATES[row[4]]
    entry.message = message
    entry.attempts = row[_ATTEMPTS]
    entry.blocks = bool(row[5])
    entry.behind = bool(row[23])
    entry.unreadable = None
    entry.created_at = None if row[11] is None else moment(row[11])
    entry.due_at = None if row[8] is None else moment(row[8])
    entry.settled_at = None if row[12] is None else moment(row[12])
    entry.error = row[17]
    entry.wait_reason = row[20] and text_of(row[20])
    entry.wait_detail = row[21] and text_of(row[21])
    entry.replayed = bool(row[22])
    entry.__class__ = Entry
    return cast("Entry", entry)


_message_draft, _entry_draft = draft_of(Message), draft_of(Entry)


def record_of(row: Sequence[Any]) -> AuditRecord:
    """Convert a row of the audit log to a record."""
    at, actor, action, detail, count = row
    return AuditRecord(
        at=nearest_moment(at), actor=actor, action=action, detail=detail, count=count
    )


_LANE_ORDER = attrgetter("route", "number", "epoch")
"""Several times as fast as the comparison of the class."""


def by_route(lanes: Iterable[Lane]) -> Mapping[str, list[Lane]]:
    """Group the lanes by route, in lock order."""
    routes: dict[str, list[Lane]] = defaultdict(list)
    for lane in sorted(lanes, key=_LANE_ORDER):
        routes[lane.route].append(lane)
    return routes


def used_lanes(lanes: Iterable[Lane], entries: Iterable[Entry]) -> list[Lane]:
    """Return the lanes that contain any of these entries."""
    places = {(entry.route, entry.lane) for entry in entries}
    return [lane for lane in lanes if (lane.route, lane.number) in places]


def queued_row(row: Sequence[Any]) -> QueuedRow:
    """Convert a row of `queued-after`; headers that cannot be read count as none."""
    seq, message_id, state, headers_text = map(text_of, row)
    try:
        headers = _headers(headers_text)
    except ValueError, TypeError, RecursionError:
        headers = NO_HEADERS
    return QueuedRow(seq, message_id, State(state), headers)


def text_of(value: Any) -> Any:
    """Decode bytes as UTF-8, escaping invalid ones; return any other value unchanged."""
    return value.decode("utf-8", "backslashreplace") if isinstance(value, bytes) else value


def _check(row: Sequence[Any]) -> None:
    """Raise TypeError if a column holds a value of the wrong type, which SQLite allows."""
    if type(row[_PAYLOAD]) is not bytes:
        raise TypeError(f"the payload is {type(row[_PAYLOAD]).__name__}, not bytes")
    if bytes in map(type, row[:_PAYLOAD]):
        raise TypeError("a text column is not valid UTF-8")
    if type(row[_ATTEMPTS]) is not int or type(row[_VERSION]) not in _WHOLE:
        raise TypeError("attempts or version is not an integer")


def _cleaned(row: Sequence[Any]) -> Sequence[Any]:
    """Return the row with values coerced to their column types where possible, and no headers."""
    values = [text_of(value) for value in row[:_PAYLOAD]]
    for place in (_VERSION, _ATTEMPTS):
        if not isinstance(values[place], int):
            values[place] = None if place == _VERSION else 0
    values[_HEADERS] = "{}"
    payload = row[_PAYLOAD]
    payload = payload if isinstance(payload, bytes) else str(payload).encode()
    return [*values, payload, *row[_PAYLOAD + 1 :]]


def replayed(headers: Mapping[str, str], *, was_handled: bool) -> Mapping[str, str]:
    """Return the headers of a stored message that an operator replays, retries or reprocesses."""
    if TICK in headers:
        headers = {**headers, REPLAY: "true"}  # so that it runs, however late it is
    if not was_handled:
        return headers
    earlier = headers.get(REPROCESS, "")
    # A sender may have set the header to any text.
    count = int(earlier[-18:]) if earlier.isdecimal() else 0
    return {**headers, REPROCESS: str(count + 1)}


def replayed_column(stored: str | bytes, *, was_handled: bool) -> str | None:
    """Like `replayed`, for the `headers` column; None if it stays as it is."""
    try:
        headers = _headers(text_of(stored))
    except ValueError, TypeError:
        return None  # a dead row may be unreadable
    changed = replayed(headers, was_handled=was_handled)
    return None if changed == headers else _headers_text(changed)


def _headers_text(headers: Mapping[str, str]) -> str:
    return json.dumps(dict(headers), ensure_ascii=False, separators=(",", ":"))


def _headers(text: str) -> Mapping[str, str]:
    # `decode` also searches for surrounding whitespace, which only other writers add.
    headers, end = _decode_prefix(text) if text[:1] == "{" else (None, -1)
    if end != len(text):
        headers = json.JSONDecoder().decode(text)
    if not isinstance(headers, dict):
        raise TypeError("the headers are not a JSON object")
    for value in headers.values():
        if not isinstance(value, str):
            raise TypeError("a header is not text")
    return headers


def _moment_or_none(value: Any) -> datetime | None:
    try:
        return from_micros(value)
    except ValueError, TypeError, OverflowError, OSError:
        return None


def entry_of_any_client(row: Sequence[Any]) -> Entry:
    """Like `entry_of`, for a row that was read on the application's connection."""
    # MySQL stores ids, routes and keys as bytes, and psycopg2 returns a memoryview for bytea.
    cells = [text_of(value) for value in row[:_PAYLOAD]]
    return entry_of([*cells, bytes(row[_PAYLOAD]), *row[_PAYLOAD + 1 :]])


def text_or_bytes(data: bytes) -> str | bytes:
    """Decode UTF-8, or return the bytes if they are invalid."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


def columns_of(rows: Sequence[Mapping[str, object]]) -> dict[str, list[Any]]:
    """Return the rows as one array for each column."""
    return {column: [row[column] for row in rows] for column in rows[0]}
