"""Deliver messages to consumers and record the results. Each function runs in a transaction.

In a group, all pending messages of a key except the first are in state `behind`. Removing the first
makes the next one ready. So a key is with one consumer at a time, and taking a message never has to
skip blocked ones.
"""

import json
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from heapq import merge
from itertools import islice
from sqlite3 import Connection

from postroom.brokers.sqlite.mapping import COLUMNS, PLACEHOLDERS, Row, from_row
from postroom.errors import DeliveryLost
from postroom.message import Message, is_sensitive

_EXPIRED_AT_ONCE = 200
"""The most expired messages that one call dead-letters, to keep its transaction short."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Consumer:
    """One subscription, as recorded in the file."""

    name: str
    group: str
    topics: tuple[str, ...]
    lease: int
    """Microseconds without a heartbeat after which its deliveries go to other consumers."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliveryRow:
    """One delivery of a message. `number` distinguishes it from the message's other ones."""

    position: int
    number: int
    sent_at: int
    message: Message
    attempts: int


@dataclass(frozen=True, slots=True, kw_only=True)
class PollResult:
    """The result of polling the queue."""

    delivered: Sequence[DeliveryRow] = ()
    more: bool = False
    """Whether polling again immediately may find more."""
    next_at: int | None = None
    """When the next delay ends."""
    gone: bool = False
    """Whether the subscription is missing: file replaced, group dropped or lease expired."""


_IS_REGISTERED = """
SELECT EXISTS (SELECT 1 FROM consumer WHERE name = ?)
   AND ? = (SELECT count(*) FROM group_topic
             WHERE grp = ? AND topic IN (SELECT value FROM json_each(?)))
"""

_HAS_WORK = """
SELECT EXISTS (SELECT 1 FROM delivery INDEXED BY delivery_ready
                WHERE grp = ? AND topic = ? AND state = 'ready')
"""

_NEXT_DELAY = """
SELECT min(free_at) FROM delivery INDEXED BY delivery_delayed WHERE grp = ? AND state = 'delayed'
"""

_END_DELAYS = """
UPDATE delivery SET state = 'ready', free_at = 0
 WHERE grp = :grp
   AND position IN (SELECT position FROM delivery INDEXED BY delivery_delayed
                     WHERE grp = :grp AND state = 'delayed' AND free_at <= :now
                     ORDER BY free_at LIMIT 500)
"""

_READY = """
SELECT position FROM delivery INDEXED BY delivery_ready
 WHERE grp = ? AND topic = ? AND state = 'ready' ORDER BY position LIMIT ?
"""

_LOAD = f"""
SELECT d.attempts, d.handed_out, m.sent_at,
       {", ".join(f"m.{column}" for column in COLUMNS.split(", "))}
  FROM delivery d JOIN message m ON m.position = d.position WHERE d.grp = ? AND d.position = ?
"""

_DELIVER = """
UPDATE delivery SET state = 'out', owner = ?, handed_out = handed_out + 1
 WHERE grp = ? AND position = ?
"""

_PROMOTE = """
UPDATE delivery SET state = 'ready'
 WHERE grp = :grp AND state = 'behind'
   AND position = (SELECT min(position) FROM delivery WHERE grp = :grp AND key = :key)
"""

_PROMOTE_HEADS = """
UPDATE delivery SET state = 'ready'
 WHERE grp = :grp
   AND position IN (SELECT min(position) FROM delivery
                     WHERE grp = :grp AND key IS NOT NULL
                     GROUP BY key HAVING sum(state <> 'behind') = 0)
"""

_BACKFILL = """
INSERT INTO delivery (grp, position, topic, key, state)
SELECT :grp, position, topic, key, CASE WHEN key IS NULL THEN 'ready' ELSE 'behind' END
  FROM message WHERE topic = :topic AND only_grp IS NULL
"""

_DEAD_LETTER = f"""
INSERT INTO dead_letter (grp, position, reason, attempts, died_at, {COLUMNS})
VALUES (?, ?, ?, ?, ?, {PLACEHOLDERS})
"""

_DELETE_IF_FINISHED = """
DELETE FROM message
 WHERE position = ?
   AND NOT EXISTS (SELECT 1 FROM group_topic g
                     JOIN delivery d ON d.grp = g.grp AND d.position = message.position
                    WHERE g.topic = message.topic)
"""

_OWNED = "grp = ? AND position = ? AND state = 'out' AND owner = ? AND handed_out = ?"


def join(connection: Connection, consumer: Consumer, now: int) -> None:
    """Register the consumer and subscribe its group; new topics get all retained messages."""
    connection.execute(
        "INSERT INTO consumer (name, grp, seen_at, lease) VALUES (?, ?, ?, ?)",
        (consumer.name, consumer.group, now, consumer.lease),
    )
    joined = 0
    for topic in consumer.topics:
        added = connection.execute(
            "INSERT OR IGNORE INTO group_topic (grp, topic, created_at) VALUES (?, ?, ?)",
            (consumer.group, topic, now),
        ).rowcount
        if added == 1:
            connection.execute(_BACKFILL, {"grp": consumer.group, "topic": topic})
            joined += 1
    if joined:
        free_keys(connection, consumer.group)


def free_keys(connection: Connection, group: str) -> None:
    """Make the first message of a key ready if all its messages are in state `behind`."""
    connection.execute(_PROMOTE_HEADS, {"grp": group})


def record_heartbeat(connection: Connection, consumer: Consumer, now: int) -> None:
    """Record a heartbeat; a consumer that was removed is not registered again."""
    connection.execute("UPDATE consumer SET seen_at = ? WHERE name = ?", (now, consumer.name))


def peek(connection: Connection, consumer: Consumer, now: int) -> PollResult:
    """Check whether there is anything to take, without writing."""
    if not _is_registered(connection, consumer):
        return PollResult(gone=True)
    next_at: int | None = connection.execute(_NEXT_DELAY, (consumer.group,)).fetchone()[0]
    if next_at is not None and next_at <= now:
        return PollResult(more=True)
    for topic in consumer.topics:
        if connection.execute(_HAS_WORK, (consumer.group, topic)).fetchone()[0]:
            return PollResult(more=True)
    return PollResult(next_at=next_at)


def take(
    connection: Connection, consumer: Consumer, room: int, now: int, store_time: int
) -> PollResult:
    """Deliver at most `room` messages, in order; those expired at `store_time` become dead.

    An unregistered consumer gets nothing. Its deliveries may come from a replaced file, and their
    acknowledgements must not be applied to messages of this one.
    """
    if not _is_registered(connection, consumer):
        return PollResult(gone=True)
    record_heartbeat(connection, consumer, now)
    connection.execute(_END_DELAYS, {"grp": consumer.group, "now": now})
    delivered: list[DeliveryRow] = []
    expired = 0
    while len(delivered) < room and expired < _EXPIRED_AT_ONCE:
        positions = _ready(connection, consumer, room - len(delivered))
        for position in positions:
            row = connection.execute(_LOAD, (consumer.group, position)).fetchone()
            one = _row(position, row)
            if (expires_at := row[-1]) is not None and expires_at <= store_time:
                _dead_letter(connection, consumer.group, position, row, reason="expired", now=now)
                expired += 1
            else:
                connection.execute(_DELIVER, (consumer.name, consumer.group, position))
                delivered.append(one)
        if not positions:
            break
    next_at = connection.execute(_NEXT_DELAY, (consumer.group,)).fetchone()[0]
    full = len(delivered) == room or expired >= _EXPIRED_AT_ONCE
    return PollResult(delivered=delivered, more=full, next_at=next_at)


def ack(connection: Connection, consumer: Consumer, delivered: DeliveryRow) -> None:
    """Delete the delivery, and make the next message of its key ready."""
    _change_owned(connection, consumer, delivered, "DELETE FROM delivery")
    _promote(connection, consumer.group, delivered.message.key)
    _delete_if_sensitive(connection, delivered.position, delivered.message)


def retry(
    connection: Connection, consumer: Consumer, delivered: DeliveryRow, *, free_at: int, reason: str
) -> None:
    """Count a failed attempt, and block the message and its key until `free_at`."""
    sql = (
        "UPDATE delivery SET state = 'delayed', owner = NULL, free_at = ?,"
        " attempts = attempts + 1, last_error = ?"
    )
    _change_owned(connection, consumer, delivered, sql, free_at, reason)


def release(connection: Connection, consumer: Consumer, delivered: DeliveryRow) -> None:
    """Requeue the message at its original position."""
    sql = "UPDATE delivery SET state = 'ready', owner = NULL"
    _change_owned(connection, consumer, delivered, sql)


def reject(
    connection: Connection, consumer: Consumer, delivered: DeliveryRow, *, reason: str, now: int
) -> None:
    """Make the message a dead letter of the group."""
    _change_owned(connection, consumer, delivered, "UPDATE delivery SET attempts = attempts + 1")
    row = connection.execute(_LOAD, (consumer.group, delivered.position)).fetchone()
    _dead_letter(connection, consumer.group, delivered.position, row, reason=reason, now=now)


def withdraw(connection: Connection, group: str, position: int, key: str | None) -> None:
    """Delete a delivery in any state; if it was the first of its key, make the next one ready."""
    delete = "DELETE FROM delivery WHERE grp = ? AND position = ?"
    if connection.execute(f"{delete} AND state <> 'behind'", (group, position)).rowcount:
        _promote(connection, group, key)
    else:
        connection.execute(delete, (group, position))


def leave(connection: Connection, consumer: Consumer, unseen: Sequence[DeliveryRow]) -> None:
    """Requeue the consumer's deliveries and remove it; `unseen` ones count as undelivered."""
    connection.executemany(
        f"UPDATE delivery SET handed_out = handed_out - 1 WHERE {_OWNED}",
        (_ownership(consumer, delivered) for delivered in unseen),
    )
    remove(connection, [consumer.name])


def remove(connection: Connection, names: Collection[str]) -> None:
    """Remove consumers, and requeue their deliveries at the original positions."""
    rows = [(name,) for name in names]
    connection.executemany(
        "UPDATE delivery INDEXED BY delivery_out SET state = 'ready', owner = NULL"
        " WHERE state = 'out' AND owner = ?",
        rows,
    )
    connection.executemany("DELETE FROM consumer WHERE name = ?", rows)


def _is_registered(connection: Connection, consumer: Consumer) -> bool:
    topics = consumer.topics
    values = (consumer.name, len(topics), consumer.group, json.dumps(topics))
    return bool(connection.execute(_IS_REGISTERED, values).fetchone()[0])


def _ready(connection: Connection, consumer: Consumer, room: int) -> list[int]:
    found = [
        [row[0] for row in connection.execute(_READY, (consumer.group, topic, room))]
        for topic in consumer.topics
    ]
    return list(islice(merge(*found), room))


def _row(position: int, row: Row) -> DeliveryRow:
    attempts, handed_out, sent_at, *columns = row
    return DeliveryRow(
        position=position,
        number=handed_out + 1,
        sent_at=sent_at,
        message=from_row(tuple(columns)),
        attempts=attempts,
    )


def _dead_letter(
    connection: Connection, group: str, position: int, row: Row, *, reason: str, now: int
) -> None:
    attempts, _, _, *columns = row
    connection.execute(_DEAD_LETTER, (group, position, reason, attempts, now, *columns))
    connection.execute("DELETE FROM delivery WHERE grp = ? AND position = ?", (group, position))
    _promote(connection, group, columns[1])
    _delete_if_sensitive(connection, position, from_row(tuple(columns)))


def _delete_if_sensitive(connection: Connection, position: int, message: Message) -> None:
    """Do not retain a sensitive message that all groups have finished; a dead letter is a copy."""
    if is_sensitive(message):
        connection.execute(_DELETE_IF_FINISHED, (position,))


def _promote(connection: Connection, group: str, key: str | None) -> None:
    if key is not None:
        connection.execute(_PROMOTE, {"grp": group, "key": key})


def _ownership(consumer: Consumer, delivered: DeliveryRow) -> Row:
    return (consumer.group, delivered.position, consumer.name, delivered.number)


def _change_owned(
    connection: Connection, consumer: Consumer, delivered: DeliveryRow, sql: str, *values: object
) -> None:
    """Run an UPDATE or DELETE on this delivery only. Raises DeliveryLost."""
    parameters = (*values, *_ownership(consumer, delivered))
    if connection.execute(f"{sql} WHERE {_OWNED}", parameters).rowcount != 1:
        raise DeliveryLost("the broker has given this delivery to another consumer")
