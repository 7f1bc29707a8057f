"""Take the claim of a unique put in the caller's transaction, which stays usable.

On MySQL, a rollback occasionally deadlocks the puts that wait for its claim; their transactions
must be repeated. If the put of a handler without a transaction times out on a claim, only the
commit is retried.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from datetime import timedelta
from itertools import pairwise

from postroom.codecs.unique import DIVIDED, Unique, continues_claim
from postroom.connections.captures import captures
from postroom.connections.failures.outages import (
    caused_by_setup,
    code_of,
    failed_statement,
    rolled_back,
)
from postroom.connections.failures.sqlstates import UNIQUE_VIOLATION
from postroom.connections.savepoints import ENDED, savepoint
from postroom.connections.transaction import JoinedTransaction
from postroom.errors import (
    PutRefused,
    SchemaMismatch,
)
from postroom.message import CLAIMS, Message
from postroom.message.chain import CAUSATION
from postroom.policies.route import type_title
from postroom.store import Addressed, Writer, consumer_of
from postroom.store.statement import Statement

_DEBOUNCE_GRACE = timedelta(seconds=10)
"""How long a due call still takes duplicates; their locks could otherwise delay it for good."""
_CONFLICTS = ("40001", "40P01")
"""PostgreSQL's codes for a row that is newer than the snapshot, and for a deadlock."""
_NO_TABLE = (
    "a unique put needs the table of claims ({table}), which is missing or not granted; nothing "
    "was put. Migrate the tables, as with `postroom init`, and grant this role SELECT, INSERT and "
    "UPDATE on the table"
)


def marked(store: Writer, message: Message, unique: Unique, places: Sequence[str]) -> Message:
    """Return the message with the headers by which a consumer or `cancel` finds its claims."""
    if unique.until_start and (len(places) > 1 or consumer_of(places[0]) is None):
        raise PutRefused(
            f'unique_for="until_start" needs one consumer in this database, but {message.type} '
            "goes to a broker or to several consumers; defer a task instead, or route the type "
            "with `consumers` to one"
        )
    message = unique.marked(message)
    if message.deliver_at is None or unique.until_start:
        return message
    scopes = [scope for scope, _ in unique.scopes(message)]
    scopes += [scope + DIVIDED for scope in scopes[:-1]]
    digests = " ".join(_digest(store, message, unique, scope).hex() for scope in scopes)
    return message.with_headers({**message.headers, CLAIMS: digests})


async def write(
    joined: JoinedTransaction, store: Writer, row: Addressed, unique: Unique, insert: Statement
) -> bool:
    """Run `insert` unless the put is a duplicate; `postroom.store.debouncing` has the debounce."""
    message = row.message
    if not unique.until_start:
        return await take(joined, store, message, unique, insert)
    digest = _digest(store, message, unique, unique.debounce_scope(message))
    join_call = store.join_call(digest, row.route, message, _DEBOUNCE_GRACE)
    assign_call = store.assign_call(digest, message, _DEBOUNCE_GRACE)
    if not await _claim_until_start(joined, join_call, assign_call, store.name):
        return False
    await joined.run(insert)  # if it fails, the record has no row and claims nothing
    await joined.run(store.schedule_call(row.route, message.id))
    return True


async def take(
    joined: JoinedTransaction,
    store: Writer,
    message: Message,
    unique: Unique,
    insert: Statement | None = None,
) -> bool:
    """Write a message's claims and run `insert`, both or neither; return False for a duplicate."""
    window = unique.window_of(message)
    claimed: list[bytes] = []

    async def claim(scope: str) -> bool:
        digest = _digest(store, message, unique, scope)
        if await _claim(joined, store.claim(digest, window), store.name):
            claimed.append(digest)
        return digest in claimed

    def unclaim(scope: str) -> Awaitable[int]:
        return joined.run(store.unclaim(_digest(store, message, unique, scope)))

    try:
        if await (
            _claim_again(claim, unclaim, message, unique)
            if continues_claim(message)
            else _claim_scopes(claim, message, unique)
        ):
            if message.deliver_at is not None:
                await joined.run(store.assign_claims(claimed, message.id))
            if insert is not None:
                await joined.run(insert)
            return True
    except Exception as error:
        for digest in claimed:
            await _unclaim(joined, store.unclaim(digest), error)
        raise
    for digest in claimed:
        await joined.run(store.unclaim(digest))
    return False


async def _claim_again(
    claim: Callable[[str], Awaitable[bool]],
    unclaim: Callable[[str], Awaitable[int]],
    message: Message,
    unique: Unique,
) -> bool:
    """Pass a running call's claims to the one call that it defers with its own value."""
    own, _ = unique.scopes(message)[-1]
    if not await claim(f"{own} after {message.headers.get(CAUSATION)}"):
        return False
    await unclaim(own)
    await claim(own)
    return True


async def _claim_scopes(
    claim: Callable[[str], Awaitable[bool]], message: Message, unique: Unique
) -> bool:
    is_first = await claim(message.type)
    for (wider, _), (scope, is_separate) in pairwise(unique.scopes(message)):
        # A claim without this marker, as of an earlier release, counts for every narrower scope.
        is_divided = not await claim(wider + DIVIDED)
        is_new = await claim(scope)
        if is_new and not is_first and is_divided and is_separate is None:
            raise PutRefused(
                f"{type_title(message.type)} was put with this `unique` value under other chain "
                'headers, so it may be no duplicate: pass unique_per=["tenant"] with the headers '
                "that tell such puts apart, or unique_per=[] if none does"
            )
        is_first = is_new and (is_first or (is_divided and bool(is_separate)))
    return is_first


def _digest(store: Writer, message: Message, unique: Unique, scope: str) -> bytes:
    """Return the key of the message's claim; a test's harness keeps its claims apart."""
    capture = captures.get(id(store))
    salt = b"" if capture is None else capture.salt(message, until_start=unique.until_start)
    return unique.digest(scope, salt)


async def _claim(joined: JoinedTransaction, statement: Statement, driver: str) -> bool:
    """Run a `claim` statement; return False for a duplicate.

    Raises SchemaMismatch if its table or a grant is missing.
    """
    try:
        async with _surviving_errors(joined, driver):
            return bool(await joined.run(statement))
    except Exception as error:
        if not _is_recovered_error(error, [statement]):
            raise
        if code_of(error) == UNIQUE_VIOLATION:
            return False
        if caused_by_setup(error):
            raise SchemaMismatch(_NO_TABLE.format(table="postroom_unique")) from error
        raise


async def _claim_until_start(
    joined: JoinedTransaction, join_call: Sequence[Statement], assign_call: Statement, driver: str
) -> bool:
    """Record a new call, or lock the one that waits and return False; raises like `_claim`."""
    try:
        async with _surviving_errors(joined, driver):
            for statement in join_call:
                if await joined.run(statement):
                    return False
            await joined.run(assign_call)
    except Exception as error:
        if not _is_recovered_error(error, [*join_call, assign_call]):
            raise
        if caused_by_setup(error):
            problem = _NO_TABLE.format(table="postroom_debounce")
            raise SchemaMismatch(f"{problem}, and SELECT and UPDATE on postroom_outbox") from error
        # One more call is harmless, and a signal's receiver cannot order or repeat its puts.
        if driver != "postgresql" or code_of(error) not in _CONFLICTS:
            raise
    return True


async def _unclaim(joined: JoinedTransaction, statement: Statement, error: Exception) -> None:
    """Give up a claim whose message was not written: the caller may catch `error` and commit."""
    if rolled_back(error):
        return  # the value may be another transaction's by now
    with suppress(Exception):  # the transaction cannot commit, or has ended
        await joined.require()
        await joined.run(statement)


def _surviving_errors(joined: JoinedTransaction, driver: str) -> AbstractAsyncContextManager[None]:
    """On PostgreSQL any error would end the transaction. Sessions do not see plain SQL."""
    return savepoint(joined, JoinedTransaction.run) if driver == "postgresql" else nullcontext()


def _is_recovered_error(error: Exception, statements: Sequence[Statement]) -> bool:
    """Return whether one of the statements raised the error, and its savepoint was rolled back."""
    is_ours = failed_statement(error) in {statement.name for statement in statements}
    return is_ours and ENDED not in getattr(error, "__notes__", ())
