"""Make an engine that Postroom creates work behind a pooler in transaction mode."""

from collections.abc import Callable
from contextlib import closing
from typing import Any
from uuid import uuid4

from sqlalchemy import Engine, event


def adapt_to_poolers(engine: Engine) -> None:
    """Stop naming prepared statements behind a pooler; direct connections keep their speed."""
    listener = {"psycopg": _adapt_psycopg, "asyncpg": _adapt_asyncpg}.get(engine.dialect.driver)
    if listener is not None:
        # Before SQLAlchemy's own listeners, which already run queries.
        event.listen(engine, "connect", listener, insert=True)


def _adapt_psycopg(connection: Any, record: Any) -> None:
    client = record.driver_connection
    if _is_pooled(connection, client.info.backend_pid):
        client.prepare_threshold = None


def _adapt_asyncpg(connection: Any, record: Any) -> None:
    # SQLAlchemy has these options only for a whole engine. The check itself needs them too.
    cache = connection._prepared_statement_cache  # noqa: SLF001
    _set_statement_options(connection, cache=None, new_name=lambda: "")
    if cache is not None and not _is_pooled(connection, record.driver_connection.get_server_pid()):
        _set_statement_options(connection, cache=cache, new_name=lambda: f"postroom_{uuid4().hex}")


def _set_statement_options(connection: Any, *, cache: object, new_name: Callable[[], str]) -> None:
    connection._prepared_statement_cache = cache  # noqa: SLF001
    connection._prepared_statement_name_func = new_name  # noqa: SLF001


def _is_pooled(connection: Any, announced_pid: int) -> bool:
    """A pooler announces a process id of its own at login."""
    with closing(connection.cursor()) as cursor:
        cursor.execute("select pg_backend_pid()")
        (backend_pid,) = cursor.fetchone()
    connection.rollback()
    return bool(backend_pid != announced_pid)
