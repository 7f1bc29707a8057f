"""What each module has for itself: a database, an outbox and a consumer."""

from dataclasses import replace

from sqlalchemy import MetaData, func, select
from sqlalchemy.ext.asyncio import (
    AsyncEngine,
    AsyncSession,
    async_sessionmaker,
    create_async_engine,
)
from sqlalchemy.pool import AsyncAdaptedQueuePool
from sqlalchemy.schema import CreateSchema

from postroom import AsyncContext, Outboxes, Settings
from postroom.connections.sqlalchemy import begin_immediately
from shop.settings import DATABASE, outbox_urls

Context = AsyncContext[AsyncSession]

outboxes = Outboxes(replace(Settings.load(), outboxes=outbox_urls()))


class Module:
    """One module's resources. Its outbox and inbox are in the same database as its tables."""

    def __init__(self, name: str, tables: MetaData) -> None:
        self.name = name
        self.tables = tables
        self.engine = _engine(name)
        self.sessions = async_sessionmaker(self.engine, expire_on_commit=False)
        self.outbox = outboxes[name].outbox
        self.consumer = outboxes[name].consumer(name, begin=self.sessions.begin, ordered=False)

    async def create_tables(self) -> None:
        """Create the missing tables. A real service would use Alembic."""
        async with self.engine.begin() as connection:
            if DATABASE:
                # Several processes may start at once.
                await connection.execute(select(func.pg_advisory_xact_lock(func.hashtext("shop"))))
                await connection.execute(CreateSchema(self.name, if_not_exists=True))
            await connection.run_sync(self.tables.create_all)


def _engine(name: str) -> AsyncEngine:
    if not DATABASE:
        # SQLite has one writer. Waiting for the pool is fair, unlike waiting for the file lock.
        url = f"sqlite+aiosqlite:///{name}.db"
        pool = AsyncAdaptedQueuePool  # not the default in older SQLAlchemy
        engine = create_async_engine(url, poolclass=pool, pool_size=1, max_overflow=0)
        return begin_immediately(engine)
    return create_async_engine(
        "postgresql+asyncpg://",
        connect_args={"dsn": DATABASE},  # asyncpg reads options such as sslmode only from here
        execution_options={"schema_translate_map": {None: name}},
        pool_pre_ping=True,
        max_overflow=0,
    )
