"""Keep the first seq of each row with a key that a replay moves to the end of the order."""

from collections.abc import Mapping, Sequence

from postroom.stores.sql.dialect import Transaction

Positions = Mapping[tuple[str, str], int]
"""First seqs, by route and message id."""


async def first_seqs(tx: Transaction, seqs: Sequence[int]) -> dict[int, int]:
    """Return the first seq of those rows that were moved."""
    return dict(await tx.rows("positions-among", seqs=list(seqs))) if seqs else {}


async def before_move(tx: Transaction, seqs: Sequence[int]) -> Positions:
    """Return the positions of the rows that have a key."""
    moved = await first_seqs(tx, seqs)
    rows = await tx.rows("keyed-among", seqs=list(seqs))
    return {(route, message_id): moved.get(seq, seq) for route, message_id, seq in rows}


async def keep(tx: Transaction, positions: Positions) -> bool:
    """Record the positions under the rows' current seqs; return whether all are now known."""
    if not positions:
        return True
    rows = await tx.rows("seqs-of-ids", ids=[message_id for _, message_id in positions])
    pairs = [
        (seq, positions[route, message_id])
        for route, message_id, seq in rows
        if (route, message_id) in positions
    ]
    if moved := [[seq, first_seq] for seq, first_seq in pairs if 0 < first_seq < seq]:
        # A parked row keeps its seq, and so may have a record already.
        await delete(tx, [seq for seq, _ in moved])
        await tx.change("add-positions", pairs=moved)
    # An archive may have no positions, or those of another database.
    return all(0 < first_seq <= seq for seq, first_seq in pairs)


async def unused(tx: Transaction) -> list[int]:
    """Return the recorded seqs whose rows were deleted or moved again."""
    return [seq for (seq,) in await tx.rows("unused-positions")]


async def delete(tx: Transaction, seqs: Sequence[int]) -> None:
    """Delete the records of these seqs."""
    await tx.change("delete-positions", seqs=list(seqs))
