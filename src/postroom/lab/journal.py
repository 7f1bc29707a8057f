"""Write and read per-process event logs, with one line of JSON per event."""

import json
import os
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from postroom import events
from postroom.observe.health import Health

Record = Mapping[str, object]
NOT_LIVE = "not-live"


class Journal:
    """Appends to a process's journal, without buffering."""

    def __init__(self, path: Path) -> None:
        """Open the file for appending; a restarted process continues the same journal."""
        self.health: Health | None = None
        """If set, it sees the events, and `NOT_LIVE` is logged when `/live` would fail."""
        self._file = os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o644)
        size = os.fstat(self._file).st_size
        if size and os.pread(self._file, 1, size - 1) != b"\n":
            # A kill can truncate a line at a page boundary.
            os.write(self._file, b"\n")

    def write(self, event: str, **fields: object) -> None:
        """Add a line."""
        record = {"t": time.time(), "pid": os.getpid(), "event": event, **fields}
        os.write(self._file, json.dumps(record).encode() + b"\n")

    def observe(self, event: events.Event) -> None:
        """Add a line for an event of a relay or a consumer."""
        self.write(type(event).__name__, **dict(_fields(event)))
        if self.health is not None:
            self.health(event)
            if not self.health.report().live:
                self.write(NOT_LIVE)


def _fields(event: events.Event) -> Iterator[tuple[str, object]]:
    for name in type(event).__dataclass_fields__:
        value = getattr(event, name)
        if name == "entries":
            yield "ids", [entry.message.id for entry in value]
        elif name == "lanes":
            yield "lanes", len(value)
        elif name == "entry":
            yield "id", value.message.id
        elif name == "message":
            yield "id", value.id
        elif isinstance(value, str | int | float | bool):
            yield name, value


class JournalReader:
    """Incrementally reads another process's journal."""

    def __init__(self, path: Path) -> None:
        """Read from the start of the file, which need not exist yet."""
        self._path = path
        self._offset = 0
        self._records: list[Record] = []

    def records(self) -> Sequence[Record]:
        """Return all records so far, skipping incomplete lines."""
        try:
            with self._path.open("rb") as file:
                file.seek(self._offset)
                new = file.read()
        except FileNotFoundError:
            return []
        complete = new[: new.rfind(b"\n") + 1]
        self._offset += len(complete)
        for line in complete.splitlines():
            with suppress(ValueError):
                self._records.append(json.loads(line))
        return self._records
