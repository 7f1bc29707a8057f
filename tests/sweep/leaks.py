"""Search for the secret of sensitive messages wherever Postroom must not keep or show it."""

import gzip
from dataclasses import fields

from postroom.message import State
from postroom.store import Query

SECRET = "dummy-secret"  # noqa: S105
_ALL = 10_000


class LeakSearch:
    def __init__(self, journal, store):
        self._journal = journal
        self._store = store

    def search(self, place, value):
        if SECRET in repr(value):
            self._journal.leaks.add(place)

    def search_event(self, event):
        for field in fields(event):
            value = getattr(event, field.name)
            if not isinstance(value, BaseException):  # observers get the real exception
                self.search(f"{type(event).__name__}.{field.name}", value)

    async def search_rows(self):
        for row in await self._store.find(Query(states=list(State)), limit=_ALL):
            self.search("a row's error or headers", (row.error, dict(row.message.headers)))
            if row.state is State.SENT:
                self.search("a row that is done", row.message.payload)

    async def search_records(self, archive):
        await self.search_rows()
        self.search("the audit log", await self._store.audit(limit=_ALL))
        for message_id in list(self._journal.puts):
            self.search("the failure history", await self._store.failures(message_id))
        for path in archive.rglob("*.jsonl*"):
            data = path.read_bytes()
            self.search("the archive", gzip.decompress(data) if path.suffix == ".gz" else data)
