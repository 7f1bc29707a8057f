"""An internal addition to the store contract: narrow reads that keep long lists fast."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import NamedTuple, Protocol, runtime_checkable

from postroom.message import Entry
from postroom.store import Query, RelayStatus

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


class Place(NamedTuple):
    """A row's place in a list; equal if the row is read through two stores."""

    at: int
    """The time that orders the list, in microseconds since 1970."""
    seq: int
    route: str


@runtime_checkable
class Browsable(Protocol):
    """Optional: a store that lists unsent rows without reading their payloads."""

    async def audit_version(self) -> object:
        """Return a value that changes with every record that is added to the audit log."""
        ...

    async def dead_checksums(self, *, times: bool) -> Mapping[int, Checksum]:
        """Return the checksum of each block with dead rows; without `times`, from an index."""
        ...

    async def dead_rows(self, first_seq: int, last_seq: int) -> DeadRows:
        """Return the dead rows in this inclusive range, in any order."""
        ...

    async def blocked_heads(self, query: Query, *, limit: int) -> Sequence[Place]:
        """Return the first matching rows with a key that wait, or are dead and block it."""
        ...

    async def next_scheduled(self, query: Query, *, limit: int) -> Sequence[Place]:
        """Return the matching scheduled rows that are due first."""
        ...

    async def entries_at(self, seqs: Sequence[int]) -> Sequence[Entry]:
        """Return the rows that have these seqs, in any state."""
        ...

    async def held_behind(self, seqs: Sequence[int]) -> Mapping[int, int]:
        """Return, for each of these rows, the number of held rows with its route and key."""
        ...

    async def types(self, query: Query, *, limit: int) -> Sequence[str]:
        """Return the type of each matching row, in any order."""
        ...


class Participants(NamedTuple):
    """Who uses a database."""

    relays: Sequence[RelayStatus]
    consumers: Sequence[str]
    """Those with inbox ids, unfinished stored messages or a heartbeat."""


@runtime_checkable
class RangeSearchable(Protocol):
    """Optional: a store that searches a part of its table. Its `header_text` may have quotes."""

    async def seq_at(self, moment: datetime) -> int | None:
        """Return the seq of the first row to be sent of those put since then."""
        ...

    async def seq_before(self, moment: datetime) -> int:
        """Return a seq below all rows put since then, unless the clock was set back."""
        ...

    async def search_range(
        self,
        query: Query,
        *,
        limit: int,
        before_seq: int | None = None,
        header_text: str = "",
        id_range: tuple[str, str] | None = None,
    ) -> Sequence[Entry]:
        """Like `search`, but read only the rows between the seqs, or those in `id_range`."""
        ...

    async def participants(self) -> Participants:
        """Return the relays and consumers; one with only held or dead rows may be missing."""
        ...
