"""Write the rows that have a reserved name or a parsed text, and read them with plain SQL.

These are pauses, rate limits, retentions, notes, prune cutoffs and heartbeats. No
migration describes them, so only a recording shows that their format has changed.
"""

from contextlib import asynccontextmanager
from datetime import timedelta

from postroom import SyncOutbox
from postroom.connections import run
from postroom.observe.failures import notes_id
from postroom.store import Failure, Kept
from tests.compat import data
from tests.compat.data import HOUR, START, message

END = START + 4 * HOUR
"""The time of the last write."""
ACTOR = "Zoë"
PAUSES = {"default": "größere Wartung", "inbox:billing": ""}
"""The reason of each paused route."""
RETENTION = timedelta(days=90)
RATE = {"interval": timedelta(minutes=1), "burst": 1, "wanted": 1}
NOTE = "HTTP 200 from Zürich"
_QUERIES = {
    "pauses": "select * from {}postroom_pause order by route",
    "rate limits": "select * from {}postroom_rate_limit",
    "retentions": "select * from {}postroom_retention",
    "prunes": "select * from {}postroom_prune order by subject, consumer",
    "notes": "select * from {}postroom_failure order by number",
    "audit log": "select * from {}postroom_audit order by number",
    "heartbeats": "select * from {}postroom_relay where lease > 0 order by name",
}


async def _write_history(store, begin, clock):
    """Send one message per hour, then prune with a cutoff between each two of the first four."""
    handlers = {
        "pruned": [],
        "forgotten-by-all": ["billing", "ledger"],
        "forgotten-by-billing": ["billing", "ledger"],
        "handled": ["billing", "ledger"],
    }
    for name, consumers in handlers.items():
        await data.send(store, begin, message(name))
        with begin() as connection:
            for consumer in consumers:
                run(connection, store.mark(consumer, message(name).id))
        clock.advance(HOUR)
    await data.send(store, begin, message("lost"))
    options = {"limit": 100, "actor": ACTOR, "dry_run": False}
    deleted = await store.prune(
        sent_before=START + 0.5 * HOUR, inbox_before=START + 1.5 * HOUR, **options
    )
    assert deleted == (1, 2)
    deleted = await store.prune(
        sent_before=None, inbox_before={"billing": START + 2.5 * HOUR}, **options
    )
    assert deleted == (0, 1)


@asynccontextmanager
async def filled(database):
    """Within the block, the store has each kind of row, and a message behind each pause."""
    store, begin, clock = database.store, database.begin, database.clock
    await _write_history(store, begin, clock)
    with begin() as connection:
        SyncOutbox(store).put(connection, message("behind-the-route"))
        run(connection, store.keep([Kept("billing", message("behind-the-consumer"))]))
        run(connection, store.retain("billing", RETENTION))
    for route, reason in PAUSES.items():
        assert await store.pause(route, actor=ACTOR, reason=reason)
    assert await store.pause("inbox:ledger", actor=ACTOR, reason="kurz")
    assert await store.resume("inbox:ledger", actor=ACTOR, reason="fertig")
    await store.take_tokens("billing", **RATE)
    await store.lease("mailer", routes={"mail": True}, lease=HOUR, renewal=HOUR / 10)
    note_id = notes_id(message("handled").id)
    note = Failure(message_id=note_id, route="inbox:billing", at=END, outcome="note", error=NOTE)
    await store.record_failures([note])
    yield


def read_rows(database):
    return database.read_rows(_QUERIES)
