"""Record a batch's outcomes, and make held rows ready once their head stops blocking.

A row changes only under its lane's lock and epoch; otherwise a relay that has lost the lane could
overwrite its successor's work. MySQL, SQL Server and SQLite run this code.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import takewhile
from typing import Any, NamedTuple, Protocol, assert_never

from postroom._internal.clock import span_micros
from postroom.message import Entry, State
from postroom.store.lane import Lane
from postroom.store.outcome import Dead, Retry, Sent, Settled
from postroom.stores.balancing import LaneId
from postroom.stores.rows import by_route, error_columns, text_of
from postroom.stores.sql import dialect
from postroom.stores.sql.servers import require_commits

CHUNK = 500
"""The most held rows of one key that become ready at once."""
_ROOM = 2_000
"""The most held rows that one settle makes ready; the next sweep frees the other keys."""
_IN_LIST = 500
"""The most rows that one statement settles; MariaDB turns an IN list of 1,000 into a subquery."""


Key = str | bytes
"""An ordering key as the database returned it; it need not be valid text."""


class Transaction(dialect.Transaction, Protocol):
    """What settling and sweeping need in addition to the shared procedures."""

    async def union(
        self, query: str, parts: Sequence[Mapping[str, object]], **common: object
    ) -> Sequence[Any]:
        """Run the named query for each set of values; return all raw rows."""
        ...

    async def new_seqs(self, count: int) -> Sequence[int]:
        """Reserve seqs at the end of the order, ascending."""
        ...


class Blocked(NamedTuple):
    """A key that may have held rows."""

    route: str
    lane: int
    key: Key


class RowsChanged(Exception):
    """Some rows of an optimistic settle were no longer ready; roll back and settle again."""


async def settle(
    tx: Transaction,
    lanes: Sequence[Lane],
    settled: Sequence[Settled],
    *,
    keep: bool,
    optimistic: bool,
) -> frozenset[int]:
    """Settle the rows that the relay still owns; with `optimistic`, it may raise RowsChanged."""
    lane_ids = await fence(tx, lanes)
    owned = [row for row in settled if (row.entry.route, row.entry.lane) in lane_ids]
    if not tx.single_writer:  # an SQLite file has no server that could lose commits
        await require_commits(tx, owned)
    entries = [row.entry for row in owned]
    all_sent = all(isinstance(one.outcome, Sent) for one in settled)
    if optimistic and all_sent and await _settle_without_reading(tx, entries, keep=keep):
        return frozenset(entry.seq for entry in entries)
    ours = await _still_ready(tx, lane_ids, entries)
    sent: list[int] = []
    for one in settled:
        seq, outcome = one.entry.seq, one.outcome
        if seq not in ours:
            continue
        match outcome:
            case Sent():
                sent.append(seq)
            case Retry():
                await _fail(tx, "retry", one.entry, outcome, delay=span_micros(outcome.delay))
            case Dead():
                await _fail(tx, "dead", one.entry, outcome)
            case _:
                assert_never(outcome)
    if sent:
        await tx.change("sent" if keep else "delete", seqs=sent)
    await release(tx, filter(None, ours.values()), room=_ROOM)
    return frozenset(ours)


async def hold(tx: Transaction, lanes: Sequence[Lane], entries: Sequence[Entry]) -> int:
    """Hold the rows among these that the relay still owns."""
    ours = await _still_ready(tx, await fence(tx, lanes), entries)
    return await tx.change("hold", seqs=sorted(ours)) if ours else 0


async def fence(tx: Transaction, lanes: Iterable[Lane]) -> set[LaneId]:
    """Lock the lanes that the relay still owns, so that none changes owner before the commit."""
    return {
        (route, number)
        for route, owned in by_route(lanes).items()
        for (number,) in await tx.raw(
            "fence", route=route, lanes=[(lane.number, lane.epoch) for lane in owned]
        )
    }


async def release(tx: Transaction, blocked: Iterable[Blocked], *, room: int) -> int:
    """Make these keys' first held rows ready if no blocking row precedes them; return how many.

    The lanes must be locked. A key is skipped while its previous chunk is unsent: if the head of
    that chunk failed, all these rows would have to be held again.
    """
    freed = 0
    for route, lane, key in dict.fromkeys(blocked):
        if freed >= room:
            break
        head = await _leading_held(tx, route, key, 1)
        if not head or await tx.value(
            "follows-ready", route=route, lane=lane, key=key, before=head[0]
        ):
            continue
        seqs = await _leading_held(tx, route, key, min(CHUNK, room - freed))
        freed += await tx.change("ready", seqs=seqs)
    return freed


async def _leading_held(tx: Transaction, route: str, key: Key, limit: int) -> list[int]:
    rows = await tx.rows("blockers", route=route, key=key, limit=limit)
    return [seq for seq, _ in takewhile(lambda row: row[1] == State.HELD, rows)]


async def _settle_without_reading(tx: Transaction, entries: Sequence[Entry], *, keep: bool) -> bool:
    """Settle sent rows without reading them first; return False if that does not apply.

    It needs the optional queries, and one route that has no held rows to free.
    """
    query = "sent-if-ready" if keep else "delete-if-ready"
    if query not in tx.sql or len({entry.route for entry in entries}) != 1:
        return False
    route = entries[0].route
    ((now, held),) = await tx.raw("some-held", route=route)
    if held:
        return False
    for start in range(0, len(entries), _IN_LIST):
        rows = [(entry.seq, entry.message.id) for entry in entries[start : start + _IN_LIST]]
        seqs, ids = map(list, zip(*rows, strict=True))
        if await tx.change(query, route=route, rows=rows, seqs=seqs, ids=ids, now=now) != len(rows):
            raise RowsChanged
    return True


async def _still_ready(
    tx: Transaction, lane_ids: Collection[LaneId], entries: Sequence[Entry]
) -> dict[int, Blocked | None]:
    """Return the seqs in these lanes that are still ready, each with its key if that is blocked.

    Only the holder of a lane's lock changes its ready rows, so these need no lock of their own. The
    id is compared because a seq may be reused after a failover.
    """
    if not lane_ids:
        return {}
    given = {entry.seq: entry for entry in entries}
    ours: dict[int, Blocked | None] = {}
    for seq, message_id, route, lane, key in await tx.raw("still-ready", seqs=list(given)):
        lane_id = text_of(route), lane
        if lane_id in lane_ids and given[seq].message.id == text_of(message_id):
            ours[seq] = None if key is None else Blocked(*lane_id, key)
    return ours


async def _fail(
    tx: Transaction, query: str, entry: Entry, outcome: Retry | Dead, **more: int
) -> None:
    await tx.change(
        query,
        seq=entry.seq,
        blocks=int(outcome.blocks),
        attempts=int(outcome.attempted),
        **error_columns(outcome),
        **more,
    )
