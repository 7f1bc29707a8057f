"""Keep a transaction from being committed before its end.

PostgreSQL runs the query of a cursor WITH HOLD when the transaction commits. This one cannot run,
so whoever commits gets an error and everything is rolled back, until the cursor is closed.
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
    # Not a constant, which would be looked at now.
    "case when random() < 2 then 'leave the commit to the consumer' end as integer)",
    [{}],
)
_BREAK = Statement("close postroom_seal", [{}])
_NO_CURSOR = "34000"


@asynccontextmanager
async def sealed(joined: Joined) -> AsyncIterator[bool]:
    """Have every commit within the block fail; give False where the database cannot do that.

    Raises NoTransaction at the end of the block unless the transaction still stands.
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
    """Say whether the cursor is not there; a session may also fail to write its objects."""
    return isinstance(error, NoTransaction) or code_of(error) == _NO_CURSOR
