"""The scope of a handler's run in Django: like a request, and no transaction outlives it."""

import asyncio
import threading
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from functools import cache
from typing import Any

from postroom._internal.replacement import owns_process
from postroom.connections import psycopg
from postroom.connections.call_scope import CallScope, CallSessions
from postroom.connections.detect import unwrapped
from postroom.connections.idle import after_backlog, thread_connections

_OPEN_BLOCK = (
    "the handler left an atomic block on {alias!r} open, and its uncommitted changes were "
    "discarded; use `with transaction.atomic():`, and finish any generator that contains one"
)
_MYSQL_IN_TRANSACTION = 1
_WORKER_MAX_AGE = 5.0
"""Seconds for which a worker resets and reuses a connection whose CONN_MAX_AGE is 0."""
_thread = threading.local()


def call_sessions(awaited: bool) -> CallSessions:
    """Return the block around a handler without a transaction."""
    return _async_call() if awaited else nullcontext(_sync_call)


@cache
def django_db() -> Any:
    """Return the module `django.db`; an import statement is too slow for each message."""
    import django.db.transaction

    return django.db


class NothingUncommitted:
    """Ends the transactions that its block leaves open; see `_end_transactions`."""

    def __init__(self, connections: list[Any]) -> None:
        """Take the result of `used_connections`."""
        self._outer_blocks = {
            connection.alias: len(connection.atomic_blocks) for connection in connections
        }

    def __enter__(self) -> None:
        """Start the block."""

    def __exit__(self, kind: object, *_: object) -> None:
        """Commit, or roll back after an error."""
        if kind is None:
            _end_transactions(self._outer_blocks)
        else:
            _roll_back(self._outer_blocks)


@contextmanager
def _sync_call() -> Iterator[None]:
    try:
        with NothingUncommitted(recycle_connections()):
            yield
    finally:
        recycle_connections(after_handler=True)


@asynccontextmanager
async def _async_call() -> AsyncIterator[CallScope]:
    """Give the async ORM a thread, and so connections, for this call, as Django does under ASGI."""
    from asgiref.sync import SyncToAsync, ThreadSensitiveContext

    from postroom.connections.tracked_threads import TrackingExecutor

    has_returned, ended = False, None
    async with ThreadSensitiveContext() as context:
        executor = SyncToAsync.context_to_thread_executor[context] = TrackingExecutor(max_workers=1)
        try:
            yield _sync_call
            has_returned = True
        finally:
            SyncToAsync.context_to_thread_executor.pop(context, None)
            if executor.is_used:  # otherwise it has no thread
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
        for connection in used_connections():
            with suppress(Error):
                connection.close()


def _end_transactions(outer_blocks: Mapping[str, int]) -> None:
    """Raise for an open atomic block, and commit any transaction that is managed by hand.

    Failing for the second kind would also fail a handler that has only read since its commit.
    """
    connections = used_connections()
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

    for connection in used_connections():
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


def used_connections() -> list[Any]:
    """Return the connection objects that this thread has created."""
    return list(django_db().connections.all(initialized_only=True))


class _ThreadConnections:
    """Closes the persistent connections of a thread when the thread ends; Django does not."""

    def __init__(self) -> None:
        self.connections: list[Any] = []
        self._thread_id = threading.get_ident()
        self._extended: dict[str, float] = {}
        """By alias: the `close_at` that `extend` has set."""
        self._has_pooler: dict[str, bool] = {}

    def keep(self, connections: list[Any]) -> None:
        """Record the thread's connections."""
        self.connections = connections
        thread_connections[self._thread_id] = sum(map(_is_open_to_server, connections))

    def extend(self, connection: Any) -> bool:
        """Put off the end of a connection that `_reset_session` can clean; return whether so."""
        settings = connection.settings_dict
        if settings["CONN_MAX_AGE"] != 0 or settings["OPTIONS"].get("pool"):
            return False
        # Another backend may keep state of its own, such as a tenant's search path.
        if connection.vendor != "postgresql" or not settings["ENGINE"].startswith("django."):
            return False
        if connection.connection is None or not connection.autocommit or not owns_process():
            return False
        alias = connection.alias
        if alias not in self._has_pooler:
            self._has_pooler[alias] = _has_pooler(connection)
        if self._has_pooler[alias]:  # the reset could reach the session of another client
            return False
        if connection.close_at != self._extended.get(alias):
            connection.close_at = self._extended[alias] = connection.close_at + _WORKER_MAX_AGE
        after_backlog[self._thread_id] = _close_extended
        return True

    def __del__(self) -> None:
        thread_connections.pop(self._thread_id, None)
        after_backlog.pop(self._thread_id, None)
        for connection in self.connections:
            # Django refuses this in another thread, which protects the parent of a fork.
            with suppress(Exception):
                if not connection.in_atomic_block:  # or it is shared with a test
                    connection.close()


def _close_extended() -> None:
    for connection in used_connections():
        if connection.settings_dict["CONN_MAX_AGE"] == 0:
            connection.close_at = 0
    recycle_connections()


def _is_open_to_server(connection: Any) -> bool:
    return connection.connection is not None and connection.vendor != "sqlite"


def _has_pooler(connection: Any) -> bool:
    """A pooler makes up the process id that it gives to its client."""
    with connection.connection.cursor() as cursor:
        cursor.execute("select pg_backend_pid()")
        return bool(cursor.fetchone()[0] != unwrapped(connection.connection).info.backend_pid)


def _reset_session(connection: Any) -> None:
    """Drop the session's settings, locks and temporary tables, and set it up like a new one."""
    from django.db.backends.signals import connection_created

    with connection.connection.cursor() as cursor:
        cursor.execute("discard all")
    connection.init_connection_state()
    connection_created.send(sender=type(connection), connection=connection)


def recycle_connections(*, after_handler: bool = False) -> list[Any]:
    """Do what Django does before and after a request; return `used_connections`."""
    if not hasattr(_thread, "owned"):
        is_main = threading.current_thread() is threading.main_thread()
        _thread.owned = None if is_main else _ThreadConnections()
    owned = _thread.owned
    used = used_connections()
    for connection in used:
        if connection.in_atomic_block:
            continue
        try:
            if after_handler and owned is not None and owned.extend(connection):
                _reset_session(connection)
        except Exception:  # noqa: BLE001 - closing it also ends the session
            connection.close_at = 0
        connection.queries_log.clear()
        with suppress(django_db().Error):  # must not turn a commit into a failure
            connection.close_if_unusable_or_obsolete()
    if owned is not None:
        owned.keep(used)
    return used
