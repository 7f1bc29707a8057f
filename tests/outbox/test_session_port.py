"""`SessionOutbox.for_session` gives a use case an outbox without a session argument."""

import pytest
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import scoped_session

from postroom.errors import NoTransaction, PutRefused
from postroom.integrations.sqlalchemy import SessionOutbox
from tests.integrations.conftest import OrderPlaced, sessions_of


def test_a_scoped_session(simple):
    outbox = SessionOutbox(simple.store)
    with sessions_of(simple, outbox) as sessions:
        session = scoped_session(sessions)
        port = outbox.for_session(session)

        for name, end in (("rolled back", session.rollback), ("committed", session.commit)):
            session.begin()
            port.put(OrderPlaced("a"), key=name)
            end()
            with pytest.raises(NoTransaction):
                port.put(OrderPlaced("late"))
            session.remove()

    assert simple.keys() == ["committed"]


async def test_an_async_session(simple):
    outbox = SessionOutbox(simple.store)
    engine = create_async_engine(f"sqlite+aiosqlite:///{simple.store.path}")

    async with outbox.bind(async_sessionmaker(engine)).begin() as session:
        port = outbox.for_session(session)
        await port.put(OrderPlaced("a"))
    with pytest.raises(NoTransaction):
        await port.put(OrderPlaced("late"))
    await engine.dispose()

    assert simple.keys() == ["a"]


def test_a_factory_is_not_a_session(simple):
    outbox = SessionOutbox(simple.store)

    with sessions_of(simple, outbox) as sessions, pytest.raises(PutRefused, match="not a session"):
        outbox.for_session(sessions)
