"""Of the unique puts of one type and value, one commits within a window of 24 hours.

docs/explain/guarantees.md: "Of the unique puts of one type and value within a window, one commits
its message. A put that rolls back suppresses no other."
docs/guides/unique.md: "a string, UUID or int, compared as text within the message type; `None`
makes an ordinary put"
docs/guides/unique.md: "By default the window is 24 hours, and lasts at least until an hour after a
delayed message is due"
docs/guides/unique.md: "The window starts at the first put, and duplicates do not extend it"

Expected output:

    after a rollback: 1
    again: 0, as text: 0, another value: 1, another type: 1, None: 1 1
    six concurrent puts: 1
    messages: 6
    default window, puts at 0:00, 23:59 and 24:01: [1, 0, 1]
    one hour, puts at 0:00, 0:59 and 1:01: [1, 0, 1]
    due at 48:00, puts at 0:00 and 48:59: [1, 0]
"""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta

from shell import sql

from postroom import Postroom, Settings
from postroom.connections import sqlite3_transactions
from postroom.testing.clock import ManualClock
from postroom.testing.recording import SyncRecordingOutbox

app = Postroom(Settings(store="sqlite:///shop.db", broker="memory:"))
begin = sqlite3_transactions("shop.db", timeout=60)


def put(value, type_name="order.paid"):
    with begin() as connection:
        return len(app.put(connection, {}, type=type_name, unique=value))


def puts_around(hours, *, delay=None, **options):
    """Put at the start, a minute before that many hours, and a minute after."""
    clock = ManualClock()
    outbox = SyncRecordingOutbox(clock=clock)
    if delay:
        options["deliver_at"] = clock.now() + delay
    counts = []
    for minutes in [0, hours * 60 - 1, 2]:
        clock.advance(timedelta(minutes=minutes))
        counts.append(len(outbox.put({}, type="order.paid", unique="7", **options)))
        outbox.commit()
    return counts


async def migrate():
    async with app:
        await app.store.migrate()


asyncio.run(migrate())
with suppress(ValueError), begin() as connection:
    app.put(connection, {}, type="order.paid", unique=7)
    raise ValueError("rolls back")
print("after a rollback:", put(7))
print(
    f"again: {put(7)}, as text: {put('7')}, another value: {put(8)},",
    f"another type: {put(7, 'order.shipped')}, None: {put(None)} {put(None)}",
)
with ThreadPoolExecutor(6) as threads:
    print("six concurrent puts:", sum(threads.map(put, [9] * 6)))
print("messages:", len(sql("shop.db", "select id from postroom_outbox")))
print("default window, puts at 0:00, 23:59 and 24:01:", puts_around(24))
print("one hour, puts at 0:00, 0:59 and 1:01:", puts_around(1, unique_for="1h"))
print("due at 48:00, puts at 0:00 and 48:59:", puts_around(49, delay=timedelta(hours=48))[:2])
