"""The SQLAlchemy model and engines, which are the same for every system."""

from sqlalchemy import Engine, create_engine, make_url
from sqlalchemy.ext.asyncio import AsyncEngine, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from bench.apps.workload import Workload


class _Model(DeclarativeBase):
    pass


class Effect(_Model):
    """The row that a handler writes."""

    __tablename__ = "effect"

    id: Mapped[int] = mapped_column(primary_key=True)
    n: Mapped[int]


def sync_engine(workload: Workload) -> Engine:
    """Return an engine on psycopg."""
    url = make_url(workload.database).set(drivername="postgresql+psycopg")
    return create_engine(url, pool_size=max(10, workload.concurrency))


def async_engine(workload: Workload) -> AsyncEngine:
    """Return an engine on asyncpg."""
    url = make_url(workload.database).set(drivername="postgresql+asyncpg")
    return create_async_engine(url, pool_size=max(10, workload.concurrency))
