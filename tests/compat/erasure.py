"""Erase a key that is also part of its messages' ids, in a SQLite database."""

from postroom import IgnoreStale
from postroom.connections import run
from postroom.consumer import Result
from postroom.operations import Operations
from postroom.store import Kept
from postroom.testing.delivering import deliver
from tests.compat import data, databases

KEY = "zoe@example.org"
HANDLED = data.message("handled", id=f"welcome-{KEY}", key=KEY, version=2)
DISCARDED = data.message("discarded", id=f"reminder-{KEY}", key=KEY, version=3)
_QUERIES = {
    "inbox rows": "select * from postroom_inbox order by message_key",
    "versions": "select * from postroom_version where consumer = 'billing'",
    "audit log": "select * from postroom_audit order by number",
}


def billing(app, begin):
    return data.consumer("billing", app.store, begin, [], versions=IgnoreStale())


async def fill(path):
    """Return the rows that are left of one handled and one stored message."""
    async with data.application(path) as (app, begin):
        assert await deliver(billing(app, begin), HANDLED) == [Result.DONE]
        with begin() as connection:
            run(connection, app.store.keep([Kept("billing", DISCARDED)]))
        result = await Operations(app).erase(KEY, unsent="discard").apply(actor="privacy")
        assert result.complete
        return databases.read_rows(begin, _QUERIES)
