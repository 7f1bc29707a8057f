"""The application's database: its SQLAlchemy engine, and transactions on it."""

import sqlite3
import sys
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import (
    AbstractContextManager,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from functools import cache, cached_property
from importlib import import_module
from importlib.util import find_spec
from typing import Any
from weakref import WeakKeyDictionary, WeakSet, ref

from sqlalchemy import URL, Engine, NullPool, QueuePool, create_engine, event, make_url
from sqlalchemy.exc import ArgumentError
from sqlalchemy.ext.asyncio import (
    AsyncEngine,
    AsyncSession,
    async_scoped_session,
    async_sessionmaker,
    create_async_engine,
)
from sqlalchemy.orm import Session, scoped_session, sessionmaker
from sqlalchemy.util import greenlet_spawn

from postroom.app.engine.sqlite_pool import ReusableConnection, SqliteReuse
from postroom.connections.handlers.call_scope import CallSessions
from postroom.connections.sqlalchemy import late_puts  # noqa: F401 - its listeners must see the first commit
from postroom.connections.sqlalchemy.client import begin_immediately
from postroom.connections.sqlalchemy.handler_scope import (
    async_handler_transaction,
    call_sessions,
    handler_transaction,
)
from postroom.connections.sqlalchemy.uncommitted import given_engines
from postroom.errors import SettingsError
from postroom.process.forks import after_fork, notice_fork
from postroom.store import Store
from postroom.stores.sqlite_paths import CANNOT_OPEN, IN_MEMORY

_STORE_OPTIONS = (
    "schema",
    "prefix",
    "connections",
    "poll_interval",
    "busy_timeout",
    "verify_external",
)
_BACKENDS = {"postgres": "postgresql", "mysql2": "mysql", "sqlserver": "mssql"}
_QUEUE_OPTIONS = ("pool_size", "max_overflow", "pool_timeout", "pool_use_lifo")
"""Ignored on SQLite, so that one program runs on both SQLite and a server."""
_CLIENTS = {
    "postgresql": ("psycopg", "psycopg2"),
    "mysql": ("pymysql", "MySQLdb"),
    "mariadb": ("pymysql", "MySQLdb"),
    "mssql": ("pymssql",),
}
"""For a URL that names no client: the first of these that is installed."""
_created: WeakSet[Engine] = WeakSet()
_sqlite_reuse = WeakKeyDictionary[Engine, SqliteReuse]()
_pooled: WeakSet[Engine] = WeakSet()
_inherited_pools: list[object] = []
"""Kept in a forked child: some clients end the parent's connection when they are collected."""


class Database:
    """An engine or a session factory, sync or async."""

    def __init__(self, source: Any) -> None:
        """Find the engine, without connecting."""
        self._source = source
        factory = getattr(source, "session_factory", source)
        is_factory = isinstance(factory, sessionmaker | async_sessionmaker)
        engine = factory.kw.get("bind") if is_factory else source
        if not isinstance(engine, Engine | AsyncEngine):
            given = "a factory without an engine" if is_factory else f"a {type(source).__name__}"
            raise SettingsError(
                f"from_engine() takes a SQLAlchemy engine or sessionmaker(engine), not {given}; "
                "for a URL use Postroom.from_url, and for Flask-SQLAlchemy use FlaskPostroom"
            )
        self._async_engine = engine if isinstance(engine, AsyncEngine) else None
        self.engine: Engine = engine.sync_engine if isinstance(engine, AsyncEngine) else engine
        given_engines.add(self.engine)
        if isinstance(self.engine.pool, QueuePool):  # not an in-memory database
            _renew_pool_after_fork(self.engine)

    def begin(self) -> Any:
        """Return a context manager that yields a session in a transaction."""
        if isinstance(self._source, scoped_session):
            return _scoped_transaction(self._source)
        if isinstance(self._source, async_scoped_session):
            return _async_scoped_transaction(self._source)
        return self._sessions.begin()

    def begin_with_savepoints(self) -> Any:
        """Like `begin`, where the session's own commits end only savepoints."""
        from postroom.outbox import savepoint_block  # noqa: PLC0415 - few producers need it

        if isinstance(self._source, scoped_session | async_scoped_session):
            return savepoint_block.savepoint_block(self._source)
        if self._async_engine is None:
            return savepoint_block.in_new_session(self._sessions)
        return savepoint_block.in_new_async_session(self._sessions)

    def begin_for_handler(self) -> Any:
        """Like `begin`, in the scope of a handler or a webhook view."""
        if self._async_engine is None:
            return handler_transaction(self._sessions)
        return async_handler_transaction(self._sessions)

    def call_sessions(self, awaited: bool) -> CallSessions:
        """Return the scope of a handler without a transaction."""
        return call_sessions(self._source, awaited)

    def create_tables_if_in_memory(self, store: Store) -> None:
        """Let puts work in a test's in-memory database, which no command could migrate."""
        url = store.url or ""
        if not url.startswith(IN_MEMORY):
            return

        def create_tables(connection: Any, record: Any, _proxy: object) -> None:
            # A script would commit the open transaction of a shared connection.
            if url in record.info or record.driver_connection.in_transaction:
                return
            record.info[url] = True
            with suppress(sqlite3.OperationalError):  # the application may have created them
                if self._async_engine is None:
                    connection.executescript(store.schema())
                else:
                    connection.run_async(lambda driver: driver.executescript(store.schema()))
            connection.rollback()

        event.listen(self.engine, "checkout", create_tables)

    def reusing_connections(self) -> AbstractContextManager[None]:
        """Return a block in which `from_url`'s engine keeps its connections to an SQLite file."""
        reuse = _sqlite_reuse.get(self.engine)
        return nullcontext() if reuse is None else reuse.enabled()

    @property
    def keeps_connections(self) -> bool:
        """Whether idle connections to a server stay open until the engine is disposed."""
        return type(self.engine.pool) is QueuePool and self.engine.dialect.name != "sqlite"

    def calling_at_dispose(self, function: Callable[[object], None]) -> ExitStack:
        """Call the function with the engine whenever that is disposed, until the block ends."""
        # Not a generator: `app_fixture` never ends the block, whose cleanup would fail at exit.
        event.listen(self.engine, "engine_disposed", function)
        undo = ExitStack()
        undo.callback(event.remove, self.engine, "engine_disposed", function)
        return undo

    async def release(self) -> None:
        """Close the idle connections of our own engine, and async ones, whose loop may end now."""
        notice_fork()
        if self._async_engine is not None:
            await greenlet_spawn(self.engine.dispose)
        elif self.engine in _created:
            self.engine.dispose()

    @contextmanager
    def on_any_loop(self) -> Iterator[None]:
        """Pool no async connections during the block, because each works on one event loop."""
        pool: Any = self.engine.pool
        if self._async_engine is not None:
            connect = pool._creator  # noqa: SLF001
            self.engine.pool = NullPool(
                connect, dialect=self.engine.dialect, _dispatch=pool.dispatch
            )
        try:
            yield
        finally:
            if self._async_engine is not None:
                self.engine.pool = pool

    @cached_property
    def _sessions(self) -> Any:
        # On first use, when the models are imported: SQLModel's sessions add `exec`.
        source, sqlmodel = self._source, sys.modules.get("sqlmodel")
        if isinstance(source, Engine):
            return sessionmaker(source, class_=sqlmodel.Session if sqlmodel else Session)
        if isinstance(source, AsyncEngine):
            module = sqlmodel and import_module("sqlmodel.ext.asyncio.session")
            cls = module.AsyncSession if module else AsyncSession
            return async_sessionmaker(source, class_=_for_begin(cls), expire_on_commit=False)
        return source


@cache
def _for_begin(cls: type[AsyncSession]) -> type[AsyncSession]:
    """Return a subclass for `async_sessionmaker.begin`, whose exit has a shielded task already."""

    async def close(session: AsyncSession, *_: object) -> None:
        if session.in_transaction():
            await session.close()
        else:
            session.sync_session.close()  # needs no I/O, and so no greenlet

    return type(cls.__name__, (cls,), {"__aexit__": close})


@contextmanager
def _scoped_transaction(sessions: scoped_session[Any]) -> Iterator[Session]:
    """Begin on the scope's own session, so that code which uses the registry joins in."""
    session = sessions()
    transaction = session.begin()
    try:
        with transaction:
            yield session
    finally:
        sessions.remove()


@asynccontextmanager
async def _async_scoped_transaction(sessions: async_scoped_session[Any]) -> AsyncIterator[Any]:
    session = sessions()
    transaction = await session.begin()
    try:
        yield session
        await transaction.commit()
    finally:
        await sessions.remove()


def engine_for(
    text: str, engine_options: Mapping[str, Any]
) -> tuple[Engine | AsyncEngine, dict[str, object]]:
    """Return an engine for a URL, async if its client is, and the options meant for the store."""
    try:
        url = make_url(text.strip())
        backend, _, client = url.drivername.lower().partition("+")
        backend = _BACKENDS.get(backend, backend)
        if clients := _CLIENTS.get(backend):
            client = client or next(filter(find_spec, clients), clients[0]).lower()
        options: dict[str, object] = {
            key: url.query[key] for key in _STORE_OPTIONS if key in url.query
        }
        url = url.set(drivername=f"{backend}+{client}".rstrip("+")).difference_update_query(options)
        new_engine = _sqlite_engine if backend == "sqlite" else _server_engine
        return new_engine(url, engine_options), options
    except ArgumentError, ValueError:  # their text may have the password
        raise SettingsError(
            "from_url() takes a SQLAlchemy URL, such as sqlite:///shop.db or "
            "postgresql://user:password@host/shop; write several PostgreSQL hosts as "
            "postgresql://user@/shop?host=db1:5432&host=db2:5432"
        ) from None
    except ModuleNotFoundError as error:
        package = "psycopg2-binary or psycopg2" if error.name == "psycopg2" else "it"
        raise SettingsError(
            f"from_url() needs the client library {error.name}: install {package}"
        ) from error


def _sqlite_engine(url: URL, options: Mapping[str, Any]) -> Engine | AsyncEngine:
    if url.database in {None, "", ":memory:"}:  # each connection would have its own
        raise SettingsError(CANNOT_OPEN)
    if "poolclass" in options:
        return begin_immediately(_create_engine(url, options))
    options = {name: value for name, value in options.items() if name not in _QUEUE_OPTIONS}
    arguments = options.get("connect_args", {})
    if {"factory", "creator", "async_creator", "module", "pool"} & {*arguments, *options}:
        return begin_immediately(_create_engine(url, {**options, "poolclass": NullPool}))
    options["connect_args"] = {
        **arguments,
        "factory": ReusableConnection,
        "check_same_thread": False,
    }
    engine = _create_engine(url, {**options, "max_overflow": -1, "pool_use_lifo": True})
    sync_engine = engine.sync_engine if isinstance(engine, AsyncEngine) else engine
    _sqlite_reuse[sync_engine] = SqliteReuse(sync_engine)
    return begin_immediately(engine)


def _server_engine(url: URL, options: Mapping[str, Any]) -> Engine | AsyncEngine:
    from postroom.app.engine import client_options, liveness  # noqa: PLC0415 - only for servers

    engine = _create_engine(url, options)
    sync_engine = engine.sync_engine if isinstance(engine, AsyncEngine) else engine
    client_options.connect_like_store(sync_engine)
    client_options.adapt_to_poolers(sync_engine)
    if "pool_pre_ping" not in options:
        liveness.check_idle_connections(sync_engine)
    _created.add(sync_engine)
    return engine


def _create_engine(url: URL, options: Mapping[str, Any]) -> Engine | AsyncEngine:
    create = create_async_engine if url.get_dialect().is_async else create_engine
    try:
        return create(url, **options)
    except (TypeError, ArgumentError) as error:
        create(url)  # raises if the URL is at fault
        raise SettingsError(f"engine_options: {error}") from None


def _renew_pool_after_fork(engine: Engine) -> None:
    notice_fork()
    if engine not in _pooled:
        _pooled.add(engine)
        _notice_fork_at_checkout(engine)
        event.listen(engine, "engine_disposed", _notice_fork_at_checkout)


def _notice_fork_at_checkout(engine: Engine) -> None:
    """A `checkout` listener would be too late: `pool_pre_ping` uses the connection before it."""
    pool: Any = engine.pool
    weak_engine, weak_pool = ref(engine), ref(pool)

    def connect() -> Any:
        notice_fork()
        current: Any = weak_pool()
        if current in _inherited_pools and (owner := weak_engine()) is not None:
            current = owner.pool
        return type(current).connect(current)

    pool.connect = connect


def _drop_inherited_connections() -> None:
    for engine in _pooled:
        _inherited_pools.append(engine.pool)
        if engine.dialect.driver == "mysqldb":
            _never_free(engine.pool)
        engine.dispose(close=False)


def _never_free(pool: object) -> None:
    """The interpreter frees globals at its exit, and mysqlclient then ends the parent's session."""
    with suppress(ImportError, AttributeError):  # only CPython has it
        import ctypes  # noqa: PLC0415 - rarely needed

        ctypes.pythonapi.Py_IncRef(ctypes.py_object(pool))


after_fork(_drop_inherited_connections)
