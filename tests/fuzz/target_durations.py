"""A duration is a timedelta within the limits, or ValueError."""

from contextlib import suppress
from datetime import timedelta

from postroom._internal.clock import LONGEST
from postroom._internal.durations import duration

SEEDS = [b"500ms", b"1.5h 30m", b"1 week, 2 days and 3 min", b"P1DT15S", b"6M", b"9" * 400 + b"d"]


def check(data: bytes) -> None:
    with suppress(ValueError):
        assert timedelta(0) <= duration(data.decode(errors="surrogateescape")) <= LONGEST
