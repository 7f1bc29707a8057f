"""The scope of a handler's run in Django: like a request, and no transaction outlives it."""

import asyncio
import threading
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from functools import cache
from typing import Any

from postroom.connections import psycopg
from postroom.connections.detect import unwrapped
from postroom.connections.django.reuse import SessionReuse, may_reuse
from postroom.connections.django.state import discard_state, watch
from postroom.connections.handlers.call_scope import CallScope, CallSessions, note_own_connection
from postroom.connections.idle import after_backlog, thread_connections
from postroom.process.replacement import owns_process

_OPEN_BLOCK = (
    "the handler left an atomic block on {alias!r} open, and its uncommitted changes were "
    "discarded; use `with transaction.atomic():`, and finish any generator that contains one"
)
_FAILED = (
    "the handler's own transaction on {alias!r} has failed, and its changes were discarded; let "
    "the database error propagate, or call transaction.rollback()"
)
_MYSQL_IN_TRANSACTION = 1
_thread = threading.local()


def call_sessions(awaited: bool) -> CallSessions:
    """Return the block around a handler without a transaction."""
    return _async_call() if awaited else nullcontext(_sync_call)


@cache
def django_db() -> Any:
    """Return the module `django.db`; an import statement is too slow for each message."""
    import django.db.transaction
    from django.db.backends.signals import connection_created

    connection_created.connect(note_own_connection)
    connection_created.connect(watch)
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

    from postroom.connections.handlers.tracked_threads import TrackingExecutor

    django_db()  # from now on, new connections are noted
    has_returned, ended = False, None
    async with ThreadSensitiveContext() as context:
        executor = SyncToAsync.context_to_thread_executor[context] = TrackingExecutor(max_workers=1)
        executor.is_shared = False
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
            if _has_failed_manual_transaction(connection):
                raise RuntimeError(_FAILED.format(alias=connection.alias))  # noqa: TRY301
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
        if connection.run_on_commit and connection.settings_dict["AUTOCOMMIT"]:
            connection.set_autocommit(True)  # runs the hooks; a rollback has dropped them
    elif _has_run_begin(connection):
        with connection.cursor() as cursor:
            cursor.execute(verb)


def _has_failed_manual_transaction(connection: Any) -> bool:
    """PostgreSQL would answer its COMMIT with a rollback, and no error."""
    if connection.in_atomic_block or connection.connection is None:
        return False
    if connection.vendor != "postgresql":
        return False
    return bool(unwrapped(connection.connection).info.transaction_status == psycopg.IN_ERROR)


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
        self._reuses: dict[Any, SessionReuse] = {}

    def keep(self, connections: list[Any]) -> None:
        """Record the thread's connections."""
        self.connections = connections
        thread_connections[self._thread_id] = sum(map(_is_open_to_server, connections))

    def keep_session(self, connection: Any) -> None:
        """Keep the session for the thread's next handler, until its backlog ends."""
        if connection not in self._reuses:
            self._reuses[connection] = SessionReuse(connection)
        self._reuses[connection].detach()
        after_backlog[self._thread_id] = _close_sessions

    def close_sessions(self) -> None:
        """Close what `keep_session` has kept."""
        for reuse in self._reuses.values():
            reuse.close_spare()

    def __del__(self) -> None:
        thread_connections.pop(self._thread_id, None)
        after_backlog.pop(self._thread_id, None)
        self.close_sessions()
        for connection in self.connections:
            # Django refuses this in another thread, which protects the parent of a fork.
            with suppress(Exception):
                if not connection.in_atomic_block:  # or it is shared with a test
                    connection.close()


def _close_sessions() -> None:
    _thread.owned.close_sessions()


def _is_open_to_server(connection: Any) -> bool:
    return connection.connection is not None and connection.vendor != "sqlite"


def recycle_connections(*, after_handler: bool = False) -> list[Any]:
    """Do what Django does before and after a request; return `used_connections`."""
    if not hasattr(_thread, "owned"):
        is_main = threading.current_thread() is threading.main_thread()
        _thread.owned = None if is_main else _ThreadConnections()
    owned = _thread.owned
    used = used_connections()
    for connection in list(used):
        watch(connection)
        if connection.in_atomic_block:
            continue
        if after_handler and owned is not None and owns_process() and may_reuse(connection):
            owned.keep_session(connection)
        if after_handler and discard_state(django_db().connections, connection):
            used.remove(connection)
        connection.queries_log.clear()
        with suppress(django_db().Error):  # must not turn a commit into a failure
            connection.close_if_unusable_or_obsolete()
    if owned is not None:
        owned.keep(used)
    return used
