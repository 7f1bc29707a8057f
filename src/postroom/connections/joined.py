"""A transaction that was joined, for code that serves both kinds of clients."""

from contextlib import AbstractAsyncContextManager
from functools import cache
from typing import Any, NamedTuple

from postroom.connections import AsyncConnection, SyncConnection
from postroom.connections.clients import (
    AsyncClient,
    async_client,
    require_database,
    sync_client,
    unwrapped,
)
from postroom.connections.outages import explain
from postroom.errors import NoTransaction
from postroom.statement import Statement

_OPEN = (
    "no transaction is open in which the effect could be committed together with the sight of its "
    "message; before you ask for that, open one: "
)


class Joined(NamedTuple):
    """The caller's connection; what is done on it is awaited, whatever its client."""

    connection: Any
    client: AsyncClient

    async def run(self, statement: Statement) -> int:
        """Run the statement as `connections.run` does."""
        try:
            return await self.client.run(self.connection, statement)
        except Exception as error:
            explain(error, statement)
            raise

    async def require(self, store: str = "") -> None:
        """Raise `NoTransaction`, with the cure, unless a transaction is open.

        Whoever puts a message may write the business data first; whoever asks whether there is to
        be any must not. Raises PutRefused where the store of that name is on another kind of
        database.
        """
        require_database(self.client, self.connection, store)
        try:
            await self.client.require(self.connection)
        except NoTransaction as error:
            if error.opening is None:
                raise
            raise NoTransaction(_OPEN + error.opening, opening=error.opening) from None

    def savepoint(self) -> AbstractAsyncContextManager[object]:
        """Undo what the block ran, and only that, if the block raises."""
        return self.client.savepoint(self.connection)


def joined(connection: SyncConnection) -> Joined:
    """Join the transaction of a plain client; see `at_once`."""
    connection = unwrapped(connection)
    return Joined(connection, _awaited(type(connection)))


def joined_async(connection: AsyncConnection) -> Joined:
    """Join the transaction of an asynchronous client."""
    connection = unwrapped(connection)
    return Joined(connection, async_client(type(connection)))


@cache
def _awaited(cls: type) -> AsyncClient:
    return sync_client(cls).awaited()
