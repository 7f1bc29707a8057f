"""The steps of each statement that runs in a caller's transaction.

The caller may use REPEATABLE READ, where a statement that locks a range or a missing row also locks
the gaps into which other transactions insert. So rows are found by a query that takes no lock, and
then changed by their primary key. But such a query starts the transaction's snapshot, which must
not happen before the caller has taken its own locks.
"""

import re
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, cast

from postroom.message import CLAIMS
from postroom.message.derived_ids import is_derived
from postroom.store.statement import Executor, Row
from postroom.stores.polling.transaction import repeated
from postroom.stores.rows import text_of
from postroom.stores.sql.statements import Values

_DIGEST = re.compile("[0-9a-f]{64}")
_INSERT_BYTES = 1_000_000
"""The payload bytes after which the next row starts a new INSERT."""
_PLAIN_COLUMNS = (
    *("id", "route", "lane", "version", "expires_at", "key"),
    *("type", "topic", "content_type", "headers", "payload"),
)


@dataclass(frozen=True, slots=True)
class Caller:
    """Runs named queries in a caller's transaction; each database has a subclass."""

    executor: Executor
    sql: Mapping[str, str]
    now: int | None
    rows_per_insert: ClassVar[int] = 1

    def bind(self, values: Values) -> Row:
        """Return the values, and `now`, in the form that the queries expect."""
        raise NotImplementedError

    def without_snapshot(self) -> AbstractAsyncContextManager[None]:
        """Return a block for a transaction's first queries, which leaves it without a snapshot."""
        return nullcontext()

    async def claim(self, row: Values) -> int:
        """Claim a unique value; return 0 if an unexpired claim has it."""
        # In this order, a prune between the two cannot make an expired claim look like a live one.
        renewed = await self.change(self.sql["renew-claim"], row)
        return renewed or await self.insert(self.sql["claim"], row)

    async def join_call(self, row: Values) -> int:
        """Lock the digest's scheduled call and return 1, or lock its record and return 0."""
        if not await self.change(self.sql["lock-debounce"], row):
            if await self.insert(self.sql["new-debounce"], row):
                return 0
            await self.change(self.sql["lock-debounce"], row)
        return len(await self.rows(self.sql["join-call"], row))

    async def change(self, sql: str, values: Values) -> int:
        """Run a statement; return how many rows it affected."""
        return await self.executor.change(sql, self.bind(values))

    async def insert(self, sql: str, values: Values) -> int:
        """Run an INSERT of one row; return 0 if it is a duplicate."""
        return await self.executor.insert(sql, self.bind(values))

    async def rows(self, sql: str, values: Values) -> Sequence[Sequence[Any]]:
        """Return the rows of a query."""
        return await self.executor.rows(sql, self.bind(values))


async def insert(rows: Sequence[Values], caller: Caller) -> int:
    """Add the rows, in this order, except those with a derived id that the outbox has already."""
    sql = caller.sql
    if any(is_derived(text_of(row["id"])) for row in rows):
        return sum([await _insert_one(caller, row) for row in rows])
    may_be_plain = "insert-plain" in sql and caller.now is None
    is_plain = may_be_plain and all(row["deliver_at"] is None for row in rows)
    name = "insert-plain" if is_plain else "insert"
    count = 0
    for chunk in _chunks(rows, caller.rows_per_insert):
        first = {column: chunk[0][column] for column in _PLAIN_COLUMNS} if is_plain else chunk[0]
        if len(chunk) == 1:
            count += await caller.change(sql[name], first)
        else:
            # The client then encodes a value that all rows share only once.
            varying = [each for each in first if len({row[each] for row in chunk}) > 1]
            tuples, values = repeated(sql[f"{name}-row"], ", ", chunk, varying)
            count += await caller.change(f"{sql[f'{name}-into']} {tuples}", {**first, **values})
    return count


async def _insert_one(caller: Caller, row: Values) -> int:
    """Drop a duplicate of a derived id; a duplicate of any other id raises."""
    run = caller.insert if is_derived(text_of(row["id"])) else caller.change
    return await run(caller.sql["insert"], row)


async def each_row(name: str, rows: Sequence[Values], caller: Caller) -> int:
    """Run the named statement's steps for each row; return the total of affected rows."""
    if name == "overdue":
        return await _overdue(rows, caller) if rows else 0
    if name == "unblocked":
        return len(await _not_behind(rows, caller))
    if name == "mark":
        rows = await _not_behind(rows, caller)
    step = _STEPS[name]
    return sum([await step(caller, row) for row in rows])


def _chunks(rows: Sequence[Values], most: int) -> Iterator[Sequence[Values]]:
    start = size = 0
    for end, row in enumerate(rows):
        length = len(cast("bytes", row["payload"])) + len(cast("str", row["headers"]))
        if end > start and (end - start == most or size + length > _INSERT_BYTES):
            yield rows[start:end]
            start, size = end, 0
        size += length
    if rows:
        yield rows[start:]


async def _not_behind(rows: Sequence[Values], caller: Caller) -> Sequence[Values]:
    """Leave out the messages whose key has a stored message that must go first."""
    if not (by_key := {row["key"]: row for row in rows if row.get("key") is not None}):
        return rows
    query = caller.sql["stored-first"]
    async with caller.without_snapshot():
        blocked = {key for key, row in by_key.items() if await caller.rows(query, row)}
    return [row for row in rows if row.get("key") not in blocked]


async def _mark(caller: Caller, row: Values) -> int:
    return await caller.insert(caller.sql["mark"], row)


async def _keep(caller: Caller, row: Values) -> int:
    # A failed message waits for a transaction that is handling a duplicate.
    has_failed = row["state"] != "ready" and text_of(row["wait_reason"]) != "running"
    seen = "seen-after-waiting" if has_failed else "seen"
    if await caller.rows(caller.sql[seen], row):
        return 0
    return await caller.insert(caller.sql["keep"], row)


async def _update(create: str, update: str, caller: Caller, row: Values) -> int:
    """Create the row empty or lock it, then update it: an upsert's count would be ambiguous."""
    await caller.change(caller.sql[create], row)
    return await caller.change(caller.sql[update], row)


async def _lock_scheduled(caller: Caller, row: Values) -> Sequence[Sequence[Any]]:
    """Return each scheduled row's route, expiry and headers; `routes-of` spares other rows."""
    locked: list[Sequence[Any]] = []
    visible = await caller.rows(caller.sql["routes-of"], row) if "routes-of" in caller.sql else ()
    if not visible:
        # It may have been committed after the caller's snapshot.
        locked += await caller.rows(caller.sql["lock-scheduled-routes"], row)
    for route, scheduled in visible:
        if scheduled:
            locked += await caller.rows(caller.sql["lock-scheduled"], {**row, "route": route})
    return locked


async def _overdue(rows: Sequence[Values], caller: Caller) -> int:
    """Count the due rows of one message; `rows` has its id with each route."""
    locked = {text_of(route) for route, *_ in await _lock_scheduled(caller, rows[0])}
    return sum([await _count("overdue", caller, row) for row in rows if row["route"] in locked])


async def _reschedule(query: str, caller: Caller, row: Values) -> int:
    """Cancel or move a message."""
    locked = await _lock_scheduled(caller, row)
    moment = row.get("deliver_at")
    routes = [route for route, end, _ in locked if moment is None or end is None or end > moment]
    for route in routes:
        await caller.change(caller.sql[query], {**row, "route": route})
    return len(routes)


async def _free_claims(caller: Caller, row: Values) -> int:
    locked = await _lock_scheduled(caller, row)
    named = text_of(locked[0][2]).partition(f'"{CLAIMS}"')[2] if locked else ""
    claims = [{**row, "digest": bytes.fromhex(digits)} for digits in _DIGEST.findall(named)]
    return sum([await _change("free-claims", caller, claim) for claim in claims])


async def _hurry(caller: Caller, row: Values) -> int:
    early = await caller.rows(caller.sql["early"], row)
    return sum([await caller.change(caller.sql["hurry"], {**row, "id": one}) for (one,) in early])


async def _count(query: str, caller: Caller, row: Values) -> int:
    return len(await caller.rows(caller.sql[query], row))


async def _change(query: str, caller: Caller, row: Values) -> int:
    return await caller.change(caller.sql[query], row)


_STEPS: Mapping[str, Callable[[Caller, Values], Awaitable[int]]] = {
    "cancel": partial(_reschedule, "cancel"),
    "move": partial(_reschedule, "move"),
    "mark": _mark,
    "unmark": partial(_change, "unmark"),
    "claim": lambda caller, row: caller.claim(row),
    "unclaim": partial(_change, "unclaim"),
    "assign-claim": partial(_change, "assign-claim"),
    "free-claims": _free_claims,
    "join-call": lambda caller, row: caller.join_call(row),
    "assign-call": partial(_change, "assign-call"),
    "schedule-call": partial(_change, "schedule-call"),
    "keep": _keep,
    "start": partial(_update, "new-start", "start"),
    "advance": partial(_update, "new-version", "advance"),
    "advance-by-one": partial(_update, "new-version", "advance-by-one"),
    "retain": partial(_change, "retain"),
    "passed": partial(_count, "passed"),
    "has-epoch": partial(_count, "has-epoch"),
    "has-row": partial(_count, "has-row"),
    "still-handed-over": partial(_count, "still-handed-over"),
    "hurry": _hurry,
    "here": partial(_count, "here"),
    "on-server": partial(_count, "on-server"),
}
