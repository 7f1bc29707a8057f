"""The objects of a session on another engine keep their values after a run."""

import pytest
import sqlmodel
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, registry

from postroom.connections.sqlalchemy.uncommitted import UsedSessions


class Model(sqlmodel.SQLModel, registry=registry()):
    pass


class Account(Model, table=True):
    id: int = sqlmodel.Field(primary_key=True)
    balance: int


@pytest.fixture
def engine(tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/ledger.db")
    Model.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add(Account(id=1, balance=100))
    yield engine
    engine.dispose()


def test_a_cached_row_keeps_its_values_but_no_connection(engine):
    with Session(engine) as session:
        with UsedSessions():
            row = session.get(Account, 1)

        assert row.model_dump() == {"id": 1, "balance": 100}
        assert engine.pool.checkedout() == 0


async def test_so_does_a_row_of_an_async_session(engine):
    async_engine = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
    async with AsyncSession(async_engine) as session:
        async with UsedSessions():
            row = await session.get(Account, 1)
        values = row.model_dump()
    await async_engine.dispose()

    assert values == {"id": 1, "balance": 100}
