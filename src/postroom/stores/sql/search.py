"""Search rows in every state, newest first, through the index that each state has.

Scanning two million sent rows for a key took 1.4 s on PostgreSQL 18, but an index on all rows would
slow every put. So only sent rows are indexed by key, and a search reads all unsent ones. The index
starts with `seq / 4096`, because with the key first, each row of a batch would change another page.
A search probes each of those ranges.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from postroom.message import Entry, State
from postroom.store import Query
from postroom.stores.rows import entry_of, micros
from postroom.stores.sql.admin import filtered
from postroom.stores.sql.dialect import Transaction

_RANGE = 4096
"""The seqs in one range of the index of sent keys, as in its migration."""
_MAX_RANGES = 1024
"""The most ranges that one statement reads."""
_WINDOW = 2000
"""The newest seqs, which are tried first: they fill most pages."""
_FEW_SENT = 100_000
"""Up to so many rows since a time are read through the index of times, and sorted."""
_SKEW = 300 * 10**6
"""Microseconds by which a row may seem to be sent before it was put."""
_MAX_SEQ = 2**63 - 1


async def search(
    tx: Transaction, query: Query, *, before_seq: int | None, header_text: str, limit: int
) -> list[Entry]:
    """Return the matching rows with the highest seqs, in descending order."""
    scan = _Scan(tx, query, _MAX_SEQ if before_seq is None else before_seq, header_text, limit)
    states = list(dict.fromkeys(query.states or State))
    if query.ids:
        return await scan.run([scan.select(states, "newest-sorted")])
    unindexed = not (query.states or header_text) and query.key is None
    if unindexed and len(found := await _in_window(scan)) == limit:
        return found
    # One statement, so that a row that changes between these states is not missed.
    found = await scan.run([_unsent(scan, one) for one in states if one != State.SENT])
    if State.SENT in states:
        seqs = sorted((one.seq for one in found), reverse=True)
        found += await _sent(scan, floor=seqs[limit - 1] if 0 < limit <= len(seqs) else 0)
    # A row that was sent between the statements is in both results.
    latest = {(one.route, one.message.id): one for one in found}
    return sorted(latest.values(), key=lambda one: -one.seq)[:limit]


async def search_range(
    tx: Transaction,
    query: Query,
    id_range: tuple[str, str] | None,
    *,
    before_seq: int | None,
    header_text: str,
    limit: int,
) -> list[Entry]:
    """Search all states at once, through the index of seqs or, with `id_range`, that of ids."""
    scan = _Scan(tx, query, _MAX_SEQ if before_seq is None else before_seq, header_text, limit)
    states = list(query.states)
    # A plain condition on one state would let the planner choose that state's index.
    state = str(states.pop()) if len(states) == 1 else None
    if id_range is None:
        select = scan.select(states, "newest", state_filter=state, after_seq=query.after_seq)
    else:
        bounds = {"id_from": id_range[0], "id_before": id_range[1], "seq_filter": query.after_seq}
        select = scan.select(states, "newest-sorted", state_filter=state, after_seq=None, **bounds)
    return sorted(await scan.run([select]), key=lambda entry: -entry.seq)


_Select = tuple[str, Mapping[str, object]]


@dataclass(frozen=True, slots=True)
class _Scan:
    tx: Transaction
    query: Query
    before_seq: int
    header_text: str
    limit: int

    def select(self, states: Sequence[State], page: str, **conditions: object) -> _Select:
        if self.header_text:
            conditions["header_text"] = self.header_text
        # Even `seq > 0` would let the planner choose the primary key.
        conditions.setdefault("after_seq", self.query.after_seq or None)
        conditions |= {"route": None, "route_filter": self.query.route}
        sql, values = filtered(self.tx.sql, "find", self.query, states, page=page, more=conditions)
        return sql, {**values, "before_seq": self.before_seq, "limit": self.limit}

    async def run(self, selects: Sequence[_Select]) -> list[Entry]:
        if not selects:
            return []
        # The aliases name the subqueries, which PostgreSQL 15 requires.
        parts = (f"select * from ({sql}) as part" for sql, _ in selects)
        values = {name: value for _, given in selects for name, value in given.items()}
        return [entry_of(row) for row in await self.tx.fetch(" union all ".join(parts), values)]


async def _in_window(scan: _Scan) -> list[Entry]:
    top = await scan.tx.value("last-seq-before", before_seq=scan.before_seq) or 0
    after = max(top - _WINDOW, scan.query.after_seq)
    found = await scan.run([scan.select((), "newest", after_seq=after)])
    return sorted(found, key=lambda one: -one.seq)


def _unsent(scan: _Scan, state: State) -> _Select:
    return scan.select([state], "newest-dead" if state == State.DEAD else "newest-sorted")


async def _sent(scan: _Scan, floor: int) -> list[Entry]:
    """Return sent rows; those up to the seq `floor` are not needed."""
    query, sent = scan.query, [State.SENT]
    if query.key is not None:
        return await _sent_by_key(scan)
    if (since := micros(query.created_from)) is not None:
        since -= _SKEW
    # Few rows will match a header, so all candidates are read: forwards, which allows readahead.
    if scan.header_text or (
        since is not None
        and await scan.tx.value("count-sent-since", since=since, limit=_FEW_SENT) < _FEW_SENT
    ):
        return await scan.run([scan.select(sent, "newest-sorted", sent_from=since)])
    after = max(floor, query.after_seq) or None
    return await scan.run(
        [scan.select((), "newest", state_filter=str(State.SENT), after_seq=after)]
    )


async def _sent_by_key(scan: _Scan) -> list[Entry]:
    """Look the key up in the newest ranges, twice as many each time, until the page is full."""
    if "where-ranges" not in scan.tx.sql:  # the index starts with the key
        return await scan.run([scan.select([State.SENT], "newest-sorted")])
    found: list[Entry] = []
    top, count = scan.before_seq // _RANGE, 1
    while len(found) < scan.limit:
        if (top := await scan.tx.value("key-range", top=top)) is None:
            break
        ranges = list(range(top, top - count, -1))
        found += await scan.run([scan.select([State.SENT], "newest-sorted", ranges=ranges)])
        top, count = top - count, min(2 * count, _MAX_RANGES)
    return found
