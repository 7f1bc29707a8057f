"""The scope of a handler's run in Django: like a request, and no transaction outlives it."""

import asyncio
import threading
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from typing import Any

from postroom.connections import psycopg
from postroom.connections.call_scope import CallScope, CallSessions
from postroom.connections.detect import unwrapped

_OPEN_BLOCK = (
    "the handler left an atomic block on {alias!r} open, and its uncommitted changes were "
    "discarded; use `with transaction.atomic():`, and finish any generator that contains one"
)
_MYSQL_IN_TRANSACTION = 1
_thread = threading.local()


def call_sessions(awaited: bool) -> CallSessions:
    """Return the block around a handler without a transaction."""
    return _async_call() if awaited else nullcontext(_sync_call)


@contextmanager
def like_a_request() -> Iterator[None]:
    """Close this thread's broken and obsolete connections before and after the block."""
    _recycle_connections()
    try:
        yield
    finally:
        _recycle_connections()


@contextmanager
def nothing_uncommitted() -> Iterator[None]:
    """End the transactions that the block leaves open; see `_end_transactions`."""
    outer_blocks = {
        connection.alias: len(connection.atomic_blocks)
        for connection in _used_connections()
        if connection.in_atomic_block
    }
    try:
        yield
    except BaseException:
        _roll_back(outer_blocks)
        raise
    _end_transactions(outer_blocks)


@contextmanager
def _sync_call() -> Iterator[None]:
    with like_a_request(), nothing_uncommitted():
        yield


@asynccontextmanager
async def _async_call() -> AsyncIterator[CallScope]:
    """Give the async ORM a thread, and so connections, for this call, as Django does under ASGI."""
    from asgiref.sync import SyncToAsync, ThreadSensitiveContext

    has_returned, ended = False, None
    async with ThreadSensitiveContext() as context:
        try:
            yield _sync_call
            has_returned = True
        finally:
            # The thread exists only if the handler has used it.
            if executor := SyncToAsync.context_to_thread_executor.pop(context, None):
                ended = executor.submit(_end_thread, has_returned=has_returned)
                executor.shutdown(wait=False)
    if ended is not None:
        await asyncio.shield(asyncio.wrap_future(ended))


def _end_thread(*, has_returned: bool) -> None:
    from django.db import Error

    try:
        if has_returned:
            _end_transactions({})
        else:
            _roll_back({})
    finally:
        for connection in _used_connections():
            with suppress(Error):
                connection.close()


def _end_transactions(outer_blocks: Mapping[str, int]) -> None:
    """Raise for an open atomic block, and commit any transaction that is managed by hand.

    Failing for the second kind would also fail a handler that has only read since its commit.
    """
    connections = _used_connections()
    try:
        for connection in connections:
            if len(connection.atomic_blocks) > outer_blocks.get(connection.alias, 0):
                raise RuntimeError(_OPEN_BLOCK.format(alias=connection.alias))  # noqa: TRY301
        for connection in connections:
            _end_manual_transaction(connection, "commit")
    except BaseException:
        _roll_back(outer_blocks)
        raise


def _roll_back(outer_blocks: Mapping[str, int]) -> None:
    from django.db import Error

    for connection in _used_connections():
        depth = outer_blocks.get(connection.alias, 0)
        for block in reversed(connection.atomic_blocks[depth:]):
            with suppress(Error):
                block.__exit__(RuntimeError, None, None)
        with suppress(Error):
            _end_manual_transaction(connection, "rollback")


def _end_manual_transaction(connection: Any, verb: str) -> None:
    if connection.in_atomic_block or connection.connection is None:
        return
    if not connection.autocommit:
        getattr(connection, verb)()
    elif _has_run_begin(connection):
        with connection.cursor() as cursor:
            cursor.execute(verb)


def _has_run_begin(connection: Any) -> bool:
    """Ask the client, not the server; mysqlclient cannot tell."""
    driver = unwrapped(connection.connection)
    with suppress(Exception):  # it may be closed
        if connection.vendor == "postgresql":
            return driver.info.transaction_status in (psycopg.IN_TRANSACTION, psycopg.IN_ERROR)
        if connection.vendor == "sqlite":
            return bool(driver.in_transaction)
    return bool(getattr(driver, "server_status", 0) & _MYSQL_IN_TRANSACTION)


def _used_connections() -> list[Any]:
    from django.db import connections

    return list(connections.all(initialized_only=True))


class _ThreadConnections:
    """Closes the persistent connections of a thread when the thread ends; Django does not."""

    def __init__(self) -> None:
        self.connections: list[Any] = []

    def __del__(self) -> None:
        for connection in self.connections:
            # Django refuses this in another thread, which protects the parent of a fork.
            with suppress(Exception):
                if not connection.in_atomic_block:  # or it is shared with a test
                    connection.close()


def _recycle_connections() -> None:
    """Do what Django does before and after a request."""
    from django.db import Error

    used = _used_connections()
    for connection in used:
        if not connection.in_atomic_block:
            connection.queries_log.clear()
            with suppress(Error):  # must not turn a commit into a failure
                connection.close_if_unusable_or_obsolete()
    if threading.current_thread() is not threading.main_thread():
        if not hasattr(_thread, "owned"):
            _thread.owned = _ThreadConnections()
        _thread.owned.connections = used
