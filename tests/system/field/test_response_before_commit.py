"""A commit fails after the endpoint's work: the client gets an error, and no message goes out.

The application is the one of the FastAPI guide, on PostgreSQL with a deferred constraint.
"""

import asyncio
import re
import runpy
from pathlib import Path

import httpx
import psycopg
import pytest

from postroom.stores.postgresql import PostgresqlStore
from tests.support.postgresql import database
from tests.support.servers import needed, postgresql_servers
from tests.support.waiting import until

GUIDE = Path(__file__).parents[3] / "docs/guides/fastapi.md"
TABLES = """
create table stock (id int primary key);
insert into stock values (1);
create table "order" (id int primary key references stock deferrable initially deferred);
create table invoice (id serial primary key, order_id int);
"""


@pytest.fixture(params=needed(postgresql_servers()[:1], "PostgreSQL"))
def url(request):
    with database(request.param.url) as url:
        with psycopg.connect(url, autocommit=True) as connection:
            connection.execute(PostgresqlStore(url).schema() + TABLES)
        yield url


@pytest.fixture
def app(url, tmp_path, monkeypatch):
    program = re.search(r'(?s)title="shop.py"\n(.*?)```', GUIDE.read_text())[1]
    (tmp_path / "shop.py").write_text(program)
    monkeypatch.setenv("DATABASE_URL", url.replace(":", "+psycopg:", 1))
    monkeypatch.setenv("AMQP_URL", "memory:")
    monkeypatch.chdir(tmp_path)
    shop = runpy.run_path("shop.py")
    yield shop["app"]
    shop["engine"].dispose()


async def test_a_failed_commit_reaches_the_client_and_sends_nothing(app, url):
    transport = httpx.ASGITransport(app, raise_app_exceptions=False)
    async with (
        app.router.lifespan_context(app),
        httpx.AsyncClient(transport=transport, base_url="http://shop") as client,
    ):

        async def invoices():
            return (await client.get("/invoices")).json()

        refused = await client.post("/orders/2")
        placed = await client.post("/orders/1")
        billed = await until(invoices)

    def keys():
        with psycopg.connect(url) as connection:
            return connection.execute("select key from postroom_outbox").fetchall()

    assert (refused.status_code, placed.status_code) == (500, 200)
    assert billed == [1]
    assert await asyncio.to_thread(keys) == [("1",)]
