"""The results of the narrow reads that keep long lists fast."""

from collections.abc import Sequence
from typing import NamedTuple

from postroom.message import WaitReason
from postroom.store import RelayStatus

BLOCK = 4096
"""The seqs that share a checksum; the number of a row's block is `seq // BLOCK`."""
TIME_MODULUS = 2**30
"""Keeps a sum of times within 64 bits."""


class Checksum(NamedTuple):
    """Describes the dead rows of one block."""

    rows: int
    seqs: int
    """The sum of `seq % BLOCK`."""
    times: int | None = None
    """The sum of `time % TIME_MODULUS`, if it was asked for."""


class DeadRows(NamedTuple):
    """What grouping and sorting need of dead rows, column by column."""

    seqs: Sequence[int] = ()
    times: Sequence[int] = ()
    """When they died, in microseconds since 1970; 0 if unknown."""
    routes: Sequence[str] = ()
    types: Sequence[str] = ()
    errors: Sequence[str] = ()
    """Their first lines; a long one is cut after at least 1000 characters."""
    wait_reasons: Sequence[WaitReason | None] = ()


class Place(NamedTuple):
    """A row's place in a list; equal if the row is read through two stores."""

    at: int
    """The time that orders the list, in microseconds since 1970."""
    seq: int
    route: str


class Participants(NamedTuple):
    """Who uses a database."""

    relays: Sequence[RelayStatus]
    consumers: Sequence[str]
    """Those with inbox ids, unfinished stored messages or a heartbeat."""
