"""Archive sent messages, and convert the archive's files to text and back."""

import gzip
from contextlib import closing
from datetime import UTC, datetime, timedelta

from postroom import Postroom, Settings
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations
from postroom.stores.sqlite import SqliteStore
from postroom.testing.clock import ManualClock
from tests.compat import data

OUTBOXES = (None, "acme")
"""A named outbox has a subfolder."""


def messages(outbox):
    """Return one key's messages in order, then one without a key; each outbox has its own."""
    times = {"deliver_at": data.START - data.HOUR, "expires_at": datetime(2200, 1, 1, tzinfo=UTC)}
    text = {"payload": '{"city": "Köln"}'.encode(), "content_type": "application/json"}
    prefix = outbox or "unnamed"
    return [
        data.message(f"{prefix}/binary", key="注文-📦", version=2**40, **times),
        data.message(f"{prefix}/text", key="注文-📦", **text),
        data.message(f"{prefix}/empty", payload=b""),
    ]


def application(folder, outbox, clock=None):
    store = SqliteStore(
        folder / f"{outbox or 'unnamed'}.db", clock=clock or ManualClock(data.START)
    )
    return Postroom(Settings(broker="memory:", outbox_name=outbox), store=store, observers=[])


async def record(folder):
    """Return the text of each file, by its path in the archive."""
    archive = folder / "archive"
    for outbox in OUTBOXES:
        clock = ManualClock(data.START)
        async with application(folder, outbox, clock) as app:
            await app.store.migrate()
            with closing(sqlite3_transactions(app.store.path)) as begin:
                for message in messages(outbox):
                    await data.send(app.store, begin, message)
            clock.advance(1)
            prune = Operations(app).prune(sent_older_than=timedelta(0), archive=archive)
            assert (await prune.apply(actor="Zoë")).sent == len(messages(outbox))
    return _read(archive)


def _read(archive):
    return {
        path.relative_to(archive).as_posix(): gzip.decompress(path.read_bytes()).decode()
        for path in sorted(archive.rglob("*"))
        if path.is_file()
    }


def restore(files, archive):
    for name, text in files.items():
        path = archive / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(gzip.compress(text.encode()))
