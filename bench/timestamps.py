"""Per-message timestamps, in files that several processes append to."""

import os
import struct
import time
from collections.abc import Iterable, Mapping
from pathlib import Path

from postroom.message import Message

_RECORD = struct.Struct("<qd")
"""The number of an order, and the moment by the clock of all processes."""


class TimestampLog:
    """A file to which several processes may add."""

    def __init__(self, path: Path) -> None:
        """Write to that file."""
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    def add(self, messages: Iterable[Message]) -> None:
        """Write down that it happened to these now."""
        moment = now()
        os.write(self._file, b"".join(_RECORD.pack(one.version or 0, moment) for one in messages))


def count(path: Path) -> int:
    """Return how many records there are."""
    return path.stat().st_size // _RECORD.size if path.exists() else 0


def read(path: Path) -> Mapping[int, float]:
    """Return the last moment of each order, by its number."""
    return dict(read_all(path))


def read_all(path: Path) -> Iterable[tuple[int, float]]:
    """Return every record: an order number and a time."""
    return _RECORD.iter_unpack(path.read_bytes())


def now() -> float:
    """Return the moment, by a clock that all processes share."""
    return time.clock_gettime(time.CLOCK_MONOTONIC)
