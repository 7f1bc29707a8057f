"""Find and repair sequences that are below their rows, as after a copy of the rows alone.

MySQL and SQLite need none of this: they never generate a number below a table's highest.
"""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from postroom.diagnostics import Problem
from postroom.errors import SchemaMismatch
from postroom.stores.sql import positions
from postroom.stores.sql.dialect import Transaction

OUTBOX = "outbox"
NUMBERED_TABLES = (OUTBOX, "audit", "failure")
_FIX = "run `postroom init` as the tables' owner"
_BATCH = 1_000


class Lag(NamedTuple):
    """A sequence that is below its table's rows, or was while messages were put."""

    table: str
    """The table's name without the prefix."""
    position: int
    """The last number that the sequence has returned."""
    highest: int

    @property
    def problem(self) -> Problem:
        """Its description for operators."""
        state = "was below its rows while messages were put"
        if self.position < self.highest:
            state = f"is at {self.position}, below its highest row, {self.highest}"
        effect = "new records can fail"
        if self.table == OUTBOX:
            effect = "new messages sort before older ones, so none is sent, and puts can fail"
        return Problem(
            problem=f"the sequence of the {self.table} table {state}, as after logical "
            f"replication: {effect}",
            fix=_FIX,
        )

    def error(self, location: str) -> SchemaMismatch:
        """Return the error of a read that would reorder messages."""
        return SchemaMismatch(f"{location}: {self.problem.problem}; {_FIX}")


class Sequences(Protocol):
    """The sequences and identity columns of one database."""

    async def lag(self, tx: Transaction, table: str) -> Lag | None:
        """Return None if the table's sequence is correct, or this role may not see it."""
        ...

    async def advance(self, tx: Transaction, lag: Lag) -> None:
        """Make the sequence continue above the highest row."""
        ...


async def find(tx: Transaction, sequences: Sequences) -> list[Lag]:
    """Return the sequences that need a repair."""
    lags = [await sequences.lag(tx, table) for table in NUMBERED_TABLES]
    return [lag for lag in lags if lag is not None]


async def repair(tx: Transaction, sequences: Sequences, table: str) -> int:
    """Advance the table's sequence; return how many unsent messages were renumbered."""
    await tx.script(tx.sql[f"exclude-writers-{table}"])
    # Another process may have repaired it before this one got the lock.
    lag = await sequences.lag(tx, table)
    if lag is None:
        return 0
    await sequences.advance(tx, lag)
    if table != OUTBOX:
        return 0
    # New rows fill the gaps between old ones, so only their times tell a key's order.
    seqs = [seq for (seq,) in await tx.rows("rows-to-renumber", position=lag.position)]
    for start in range(0, len(seqs), _BATCH):
        await _move_to_end(tx, seqs[start : start + _BATCH])
    return len(seqs)


async def _move_to_end(tx: Transaction, seqs: Sequence[int]) -> None:
    replayed = await positions.first_seqs(tx, seqs) or {}
    first_seqs = await positions.before_move(tx, list(replayed))
    new_seqs = sorted(seq for (seq,) in await tx.rows("next-seqs", numbers=list(range(len(seqs)))))
    moves = [{"seq": seq, "new_seq": new} for seq, new in zip(seqs, new_seqs, strict=True)]
    await tx.change_many("move-row", moves)
    await positions.keep(tx, first_seqs)
