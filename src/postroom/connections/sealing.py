"""Guard a PostgreSQL transaction against an early commit.

PostgreSQL runs the query of a cursor WITH HOLD at commit. The guard cursor's query always fails, so
until the cursor is closed, a commit raises an error and rolls back everything.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from postroom.connections.joined import Joined
from postroom.connections.outages import code_of
from postroom.connections.standing import ENDED
from postroom.errors import NoTransaction
from postroom.statement import Statement

_SEAL = Statement(
    "declare postroom_seal cursor with hold for select cast("
    # Not a constant, which PostgreSQL would evaluate immediately.
    "case when random() < 2 then 'leave the commit to the consumer' end as integer)",
    [{}],
)
_BREAK = Statement("close postroom_seal", [{}])
_NO_CURSOR = "34000"


@asynccontextmanager
async def sealed(joined: Joined) -> AsyncIterator[bool]:
    """Make every commit within the block fail; yield False if the database does not support it.

    Raises NoTransaction at the end of the block if the transaction has ended.
    """
    if joined.client.database(joined.connection) != "postgresql":
        yield False
        return
    await joined.run(_SEAL)
    yield True
    try:
        await joined.run(_BREAK)
    except Exception as error:
        if _is_gone(error):
            raise NoTransaction(ENDED) from error
        raise


def _is_gone(error: Exception) -> bool:
    """Return whether the guard cursor is gone; the error may instead be a session's flush."""
    return isinstance(error, NoTransaction) or code_of(error) == _NO_CURSOR
