"""Keep the heartbeats of busy or paused workers, and requests to cancel, in files.

A handler's transaction holds SQLite's only write lock, so nobody could write them to a table. The
directory is beside the database, and exists only while it has a file.
"""

import json
import os
import sys
import time
from collections.abc import Collection
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from secrets import token_hex

from postroom._internal.clock import nearest_moment, to_micros
from postroom.errors import StoreError
from postroom.store.workers import Worker, fingerprint
from postroom.stores import worker_records

_REPLACE_DELAYS = (0.01, 0.05, 0.2)


class WorkerFiles:
    """The files of one database and table prefix; its methods block."""

    def __init__(self, database: Path, prefix: str) -> None:
        self._database = database
        self._prefix = prefix

    @property
    def _directory(self) -> Path:
        return Path(f"{self._database.resolve()}-{self._prefix}workers")

    def record(self, worker: Worker, now: datetime) -> None:
        """Replace the worker's heartbeat."""
        name = fingerprint(worker.name)
        self._write(f"{name}.json", json.dumps([worker_records.encode(worker), to_micros(now)]))

    def requests(self, worker: str) -> dict[str, str]:
        """Return the actors of the cancellations under this name, by the message's fingerprint."""
        requests = {}
        with suppress(OSError):  # the directory may be deleted at any time
            for path in self._directory.glob(f"{fingerprint(worker)}.*.cancel"):
                with suppress(OSError, ValueError):
                    requests[path.name.split(".")[1]] = json.loads(path.read_text())
        return requests

    def clear(self, worker: str, fingerprints: Collection[str]) -> None:
        """Delete requests to cancel."""
        for attempt in fingerprints:
            with suppress(OSError):
                (self._directory / f"{fingerprint(worker)}.{attempt}.cancel").unlink()
                self._directory.rmdir()

    def delete(self, workers: Collection[str]) -> None:
        """Delete the files of these workers."""
        with suppress(OSError):  # another worker may have files there
            for worker in workers:
                for path in self._directory.glob(f"{fingerprint(worker)}.*"):
                    path.unlink(missing_ok=True)
            self._directory.rmdir()

    def read(self) -> list[tuple[str, datetime]]:
        """Return each worker's JSON with the time of its heartbeat."""
        records = []
        with suppress(OSError):  # the directory may be deleted at any time
            for path in self._directory.glob("*.json"):
                with suppress(OSError, ValueError, TypeError):
                    report, seen_at = json.loads(path.read_text())
                    records.append((report, nearest_moment(seen_at)))
        return records

    def request_cancel(self, worker: str, message_id: str, actor: str) -> None:
        """Add the request."""
        self._write(f"{fingerprint(worker)}.{fingerprint(message_id)}.cancel", json.dumps(actor))

    def _write(self, name: str, text: str) -> None:
        directory = self._directory
        draft = directory / f"{name}.{token_hex(4)}.tmp"
        try:
            directory.mkdir(exist_ok=True)
            database = self._database.stat()
            mode = database.st_mode & 0o666
            _share(directory, database, mode | (mode & 0o444) >> 2)
            draft.touch(mode)
            _share(draft, database, mode)
            draft.write_text(text)
            _replace(draft, directory / name)
        except OSError as error:
            raise StoreError(
                f"cannot write to {directory}: {error.strerror}; use the worker's user, and make "
                "the database's directory writable"
            ) from error


def _share(path: Path, database: os.stat_result, mode: int) -> None:
    """Give it the database's permissions and owner, as SQLite does with its own files."""
    if sys.platform == "win32":
        return
    with suppress(OSError):  # another user has created it
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW)
        try:
            os.fchmod(descriptor, mode)
            os.fchown(descriptor, database.st_uid if os.geteuid() == 0 else -1, database.st_gid)
        finally:
            os.close(descriptor)


def _replace(draft: Path, target: Path) -> None:
    for delay in _REPLACE_DELAYS:
        with suppress(PermissionError):  # on Windows, while another process reads the target
            draft.replace(target)
            return
        time.sleep(delay)
    draft.replace(target)
