"""Wrap the caller's transaction in one async interface for sync and async clients."""

from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Any

from postroom.connections import AsyncConnection, SyncConnection, explain
from postroom.connections.clients import (
    AsyncClient,
    SyncClient,
    async_client,
    require_database,
    sync_client,
)
from postroom.connections.detect import unwrapped
from postroom.errors import NoTransaction
from postroom.store.statement import Statement

_NOT_BEGUN = (
    "the inbox needs an open transaction, so that its row commits together with the effect; open "
    "one first: "
)


@dataclass(slots=True)
class JoinedTransaction:
    """The caller's connection, with async methods regardless of its client."""

    connection: Any
    client: SyncClient | AsyncClient

    async def run(self, statement: Statement) -> int:
        """Run the statement as `connections.run` does."""
        try:
            if isinstance(self.client, SyncClient):
                return self.client.run(self.connection, statement)
            return await self.client.run(self.connection, statement)
        except BaseException as error:
            explain(error, statement)
            raise

    async def require(self, store: str = "") -> None:
        """Raise `NoTransaction`, with a suggested fix, unless a transaction is open.

        The error omits the outbox's advice to write the business data first, because the inbox
        check must precede the effect. `store` is the name of the store's driver. Raises PutRefused
        if the connection is to another kind of database.
        """
        if store and self.client.database(self.connection) != store:
            require_database(self.client, self.connection, store)
        try:
            if isinstance(self.client, SyncClient):
                self.client.require(self.connection)
            else:
                await self.client.require(self.connection)
        except NoTransaction as error:
            if error.opening is None:
                raise
            raise NoTransaction(_NOT_BEGUN + error.opening, opening=error.opening) from None

    async def flush(self) -> bool:
        """Write a session's pending changes; False if the transaction may have failed unnoticed."""
        client = self.client
        if isinstance(client, SyncClient):
            return client.flush is None or client.flush(self.connection)
        return client.flush is None or await client.flush(self.connection)

    def savepoint(self) -> AbstractAsyncContextManager[object]:
        """Return a context manager that rolls back only the block's changes if it raises."""
        client = self.client.awaited() if isinstance(self.client, SyncClient) else self.client
        return client.savepoint(self.connection)


def join(connection: SyncConnection) -> JoinedTransaction:
    """Join the transaction of a synchronous client; see `at_once`."""
    connection = unwrapped(connection)
    return JoinedTransaction(connection, sync_client(type(connection)))


def join_async(connection: AsyncConnection) -> JoinedTransaction:
    """Join the transaction of an asynchronous client."""
    connection = unwrapped(connection)
    return JoinedTransaction(connection, async_client(type(connection)))
