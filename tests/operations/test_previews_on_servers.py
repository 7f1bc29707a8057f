"""Two processes that apply one token at the same time change each row once."""

import asyncio
from contextlib import asynccontextmanager
from uuid import uuid4

import pytest

from postroom import Message, Postroom, Settings
from postroom.operations import Operations, Selection
from postroom.store import Kept, inbox_route
from postroom.store.outcome import Dead, Retry
from postroom.stores.postgresql import PostgresqlStore
from tests.operations.system import ACTOR, DAY
from tests.stores.mysql import fixtures as mysql
from tests.stores.postgresql import fixtures as postgresql
from tests.support.mysql import database
from tests.support.servers import mysql_servers, needed, postgresql_servers

pytestmark = pytest.mark.parametrize("served", [True, pytest.param(False, marks=pytest.mark.soak)])

DEAD, WAITING = Dead("broken", blocks=True), Retry(delay=DAY, error="later")
ACTIONS = {
    "replay": DEAD,
    "discard": DEAD,
    "release": DEAD,
    "retry": WAITING,
    "discard_waiting": WAITING,
}


@asynccontextmanager
async def two_processes(url, make_store=lambda: None):
    settings = Settings(store=url, broker="memory:")
    async with (
        Postroom(settings, store=make_store(), observers=[]) as one,
        Postroom(settings, store=make_store(), observers=[]) as other,
    ):
        await one.store.migrate()
        yield one, other


async def apply_twice(one, other, run, served):
    for action, outcome in ACTIONS.items():
        messages = [Message(type="order", key=f"k{n}", payload=b"{}") for n in range(5)]
        await run(one.store.keep([Kept(action, each, outcome) for each in messages]))
        if served:  # a consumer creates the lanes when it starts
            routes = {inbox_route(action): True}
            await one.store.lease("consumer", routes=routes, lease=DAY, renewal=DAY)
        token = (await Operations(one).preview(action, Selection(consumer=action))).token

        results = await asyncio.gather(
            *(Operations(each).apply(token, actor=ACTOR) for each in (one, other))
        )

        assert sorted((each.changed, each.skipped) for each in results) == [(0, 5), (5, 0)]
    assert [each.count for each in await Operations(one).audit()] == [5] * len(ACTIONS)


@pytest.mark.soak
@pytest.mark.parametrize("server", needed(postgresql_servers(), "PostgreSQL"))
async def test_on_postgresql(server, served):
    url, schema = server.url, f"previews_{uuid4().hex[:8]}"

    async def run(statement):
        async with postgresql.connected(url) as connection, connection.transaction():
            await postgresql.run(connection, statement)

    try:
        async with two_processes(url, lambda: PostgresqlStore(url, schema=schema)) as both:
            await apply_twice(*both, run, served)
    finally:
        await postgresql.drop(url, schema)


@pytest.mark.parametrize("server", needed(mysql_servers(), "MySQL"))
async def test_on_mysql(server, served):
    async def run(statement):
        async with mysql.transaction(url) as execute:
            await execute(statement)

    with database(server.url) as url:
        async with two_processes(url) as both:
            await apply_twice(*both, run, served)
