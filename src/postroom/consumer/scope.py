"""Refuse the puts of a handler's context after its transaction."""

import asyncio
import threading
from collections.abc import Awaitable
from contextlib import nullcontext

from postroom.connections import AsyncConnection, SyncConnection
from postroom.errors import NoTransaction
from postroom.outbox import Outbox, SyncOutbox


class ContextScope:
    """Ends the contexts of a transaction, before a pool lends its connection to another one."""

    __slots__ = ("ended", "owner", "puts")

    def __init__(self) -> None:
        self.ended = False
        """Whether the handlers have returned."""
        self.owner: object = None
        """The task or thread that is committing; its commit hooks may still put."""
        self.puts: list[None] = []
        """An item for each running put; a list, because threads can change it without a lock."""

    def __enter__(self) -> None:
        """Begin a put, or refuse it."""
        self.puts.append(None)
        if self.ended and self.owner != running_task_or_thread():
            self.puts.pop()
            raise NoTransaction(
                "this context's handler has returned, so its transaction has ended; put before the "
                "handler returns (with deliver_at to delay a message), or open a new transaction"
            )

    def __exit__(self, *_: object) -> None:
        """End the put."""
        self.puts.pop()


def running_task_or_thread() -> object:
    """Return a value that identifies the caller's task or, outside an event loop, its thread."""
    try:
        return asyncio.current_task() or threading.get_ident()
    except RuntimeError:
        return threading.get_ident()


class ScopedSyncOutbox(SyncOutbox):
    """A context's outbox: it refuses the handler's connection after the handler."""

    def __init__(self, outbox: SyncOutbox, connection: object, scope: ContextScope) -> None:
        self._encoder = outbox._encoder  # noqa: SLF001 - a copy of that object
        self._connection = connection
        self._scope = scope

    def _check(self, connection: SyncConnection) -> None:
        with self._scope if connection is self._connection else nullcontext():
            super()._check(connection)


class ScopedOutbox(Outbox):
    """The async form of `ScopedSyncOutbox`."""

    def __init__(self, outbox: Outbox, connection: object, scope: ContextScope) -> None:
        self._encoder = outbox._encoder  # noqa: SLF001 - a copy of that object
        self._connection = connection
        self._scope = scope

    def _check(self, connection: AsyncConnection) -> Awaitable[None]:
        with self._scope if connection is self._connection else nullcontext():
            return super()._check(connection)
