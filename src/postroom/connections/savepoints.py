"""Implement savepoints in plain SQL, for clients without a savepoint API."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import cycle
from typing import Any

from postroom.store.statement import Statement

# Names rotate, so that if two savepoints overlap by mistake, the second does not end the first. A
# few names are enough, and keep the clients' statement caches small.
_STATEMENTS = cycle(
    [
        [
            Statement(f"{verb} postroom_part_{number}", [{}])
            for verb in ("SAVEPOINT", "RELEASE SAVEPOINT", "ROLLBACK TO SAVEPOINT")
        ]
        for number in range(8)
    ]
)
ENDED = "This error ended the transaction: roll it back and begin another."


@asynccontextmanager
async def savepoint(
    connection: Any, run: Callable[[Any, Statement], Awaitable[int]]
) -> AsyncIterator[None]:
    """Roll back only the block's changes if it raises.

    It also rolls back and raises if the block swallowed a PostgreSQL error, because the release
    then fails.
    """
    begin, release, undo = next(_STATEMENTS)
    await run(connection, begin)
    try:
        yield
        await run(connection, release)
    except BaseException as error:
        try:
            await run(connection, undo)
            await run(connection, release)
        except Exception:  # noqa: BLE001 - a full disk or lost connection ended the transaction
            error.add_note(ENDED)
        raise
