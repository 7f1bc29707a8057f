"""Find and delete the messages and dead letters of one key."""

from collections.abc import Sequence
from sqlite3 import Connection

from postroom.brokers.sqlite.deliveries import withdraw
from postroom.brokers.sqlite.mapping import COLUMNS, from_row
from postroom.message.chain import OUTBOX
from postroom.store.erasing import BrokerCopy, Subject

# The key of a foreign CloudEvent is only in its headers or its envelope.
_MAY_HAVE_KEY = """
key = ? OR key IS NULL AND (headers LIKE '%ce-partitionkey%' OR content_type LIKE '%cloudevents%')
"""

# A message of a topic without groups waits for the first one.
_IS_QUEUED = """
(EXISTS (SELECT 1 FROM group_topic g
           JOIN delivery d ON d.grp = g.grp AND d.position = message.position
          WHERE g.topic = message.topic)
 OR only_grp IS NULL AND topic NOT IN (SELECT topic FROM group_topic))
"""

_COPIES = f"""
SELECT position, NULL, {_IS_QUEUED}, {COLUMNS} FROM message WHERE {_MAY_HAVE_KEY}
UNION ALL
SELECT position, grp, 1, {COLUMNS} FROM dead_letter WHERE {_MAY_HAVE_KEY}
"""

_ERROR_COLUMNS = {"dead_letter": "reason", "delivery": "last_error"}
Mention = tuple[str, str, int, str]
"""A table, a group, a position and the error text there."""


def copies(connection: Connection, key: str) -> list[BrokerCopy]:
    """Return the key's messages and dead letters, newest first."""
    matches = []
    for position, group, queued, *columns in connection.execute(_COPIES, (key, key)):
        message = from_row(tuple(columns))
        if message.key == key:
            outbox = message.headers.get(OUTBOX)
            matches.append(BrokerCopy(position, group, message.id, outbox, queued=bool(queued)))
    return sorted(matches, key=lambda copy: -copy.position)


def delete(connection: Connection, chosen: Sequence[BrokerCopy]) -> int:
    """Delete the copies, except those that were queued after they were read; return how many."""
    count = 0
    for copy in chosen:
        if copy.dead_in is None:
            count += _delete_message(connection, copy)
        else:
            sql = "DELETE FROM dead_letter WHERE grp = ? AND position = ?"
            count += connection.execute(sql, (copy.dead_in, copy.position)).rowcount
    return count


def _delete_message(connection: Connection, copy: BrokerCopy) -> int:
    sql = f"SELECT topic, key FROM message WHERE position = ? AND (? OR NOT {_IS_QUEUED})"
    row = connection.execute(sql, (copy.position, copy.queued)).fetchone()
    if row is None:
        return 0
    topic, key = row
    groups = connection.execute("SELECT grp FROM group_topic WHERE topic = ?", (topic,))
    for (group,) in groups.fetchall():
        withdraw(connection, group, copy.position, key)
    return connection.execute("DELETE FROM message WHERE position = ?", (copy.position,)).rowcount


def mentions(connection: Connection, subject: Subject) -> list[Mention]:
    """Return the errors of other keys' messages that contain the key."""
    return [
        (table, group, position, text)
        for table, column in _ERROR_COLUMNS.items()
        for group, position, text in connection.execute(
            f"SELECT grp, position, {column} FROM {table} WHERE {column} <> '' AND key IS NOT ?",
            (subject.key,),
        )
        if subject.redact(text) != text
    ]


def redact(connection: Connection, subject: Subject, chosen: Sequence[Mention]) -> None:
    """Replace the key in these errors."""
    for table, group, position, text in chosen:
        connection.execute(
            f"UPDATE {table} SET {_ERROR_COLUMNS[table]} = ? WHERE grp = ? AND position = ?",
            (subject.redact(text), group, position),
        )


def empty_log(connection: Connection) -> bool:
    """Drop the old pages in the WAL file; return False if another connection is using it."""
    ((is_busy, _, _),) = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    return not is_busy
