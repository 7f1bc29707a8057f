"""Applications on a SQLAlchemy engine."""

from contextlib import asynccontextmanager

import pytest
from sqlalchemy import text

from postroom import Postroom, Route
from postroom.app.wiring import resources_of

on_sqlite = pytest.mark.parametrize("place", [None], indirect=True)


@pytest.fixture
def engine(place):
    engine = place.engine()
    yield engine
    engine.dispose()


@pytest.fixture
def app(place, engine):
    return Postroom.from_engine(engine, store=place.store, routes=[Route(name="orders")])


@asynccontextmanager
async def engine_query(url, **arguments):
    """Yield a function that runs one query in `app.begin()`; the store stays closed."""
    app = Postroom.from_url(url, **arguments)
    database = resources_of(app).database

    async def scalar(sql):
        if database.engine.dialect.is_async:
            async with app.begin() as session:
                return await session.scalar(text(sql))
        with app.begin() as session:
            return session.scalar(text(sql))

    scalar.engine = database.engine
    try:
        yield scalar
    finally:
        await database.release()
