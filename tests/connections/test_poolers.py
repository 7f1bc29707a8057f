"""Each PostgreSQL client puts and handles messages behind PgBouncer in transaction mode."""

import asyncio
import subprocess
import sys

import psycopg
import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

from postroom import Postroom
from postroom.connections.failures.outages import outage
from postroom.events import ConsumerPaused, HandlerFailed
from tests.stores.conftest import sandbox  # noqa: F401 - a fixture
from tests.stores.pgbouncer import pooled
from tests.support.waiting import until

# ruff: noqa: F811
DJANGO_PROGRAM = """
import sys
from urllib.parse import urlsplit
from django.conf import settings
from django.db import connection, transaction
from postroom import Postroom, Settings

url = urlsplit(sys.argv[1])
login = {"HOST": url.hostname, "PORT": url.port, "USER": url.username, "NAME": url.path[1:]}
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **login}})
app = Postroom(Settings(store=sys.argv[2], broker="memory://"))
for _ in range(2):
    with transaction.atomic():
        for _ in range(12):
            app.put(connection, {}, type="order")
    connection.close()
"""
ASYNC_CLIENTS = ("psycopg_async", "asyncpg")


def app_for(sandbox, url, client, **options):
    query = sandbox.stores[0].url.partition("?")[2]
    url = url.replace("postgresql", f"postgresql+{client}", 1)
    return Postroom.from_url(f"{url}?{query}", broker="memory://", **options)


async def put_and_count_prepared(app, client):
    """Commit enough puts for a client to prepare them; return the session's named statements."""
    count = text("select count(*) from pg_prepared_statements")
    for number in range(12):
        if client in ASYNC_CLIENTS:
            async with app.begin() as session:
                app.put(session, {}, type="order", key=str(number))
                prepared = await session.scalar(count)
        else:
            with app.begin() as session:
                app.put(session, {}, type="order", key=str(number))
                prepared = session.scalar(count)
    return prepared


@pytest.mark.soak
@pytest.mark.parametrize("client", ["psycopg", "psycopg2", *ASYNC_CLIENTS])
async def test_from_url_works_behind_a_pooler(sandbox, client):
    events, keys = [], []

    def handle(_order, context):
        keys.append(context.message.key)

    async def handle_async(order, context):
        handle(order, context)

    with pooled(sandbox.url) as url:
        app = app_for(sandbox, url, client, observers=[events.append])
        consumer = app.consumer("billing")
        consumer.on("order")(handle_async if client in ASYNC_CLIENTS else handle)
        async with app:
            assert await put_and_count_prepared(app, client) == 0
            async with app.running_consumer(consumer), app.running_relay():
                await until(lambda: len(set(keys)) == 12)

    assert [event for event in events if isinstance(event, ConsumerPaused | HandlerFailed)] == []


@pytest.mark.soak
async def test_the_documented_arguments_for_asyncpg_name_no_statement(sandbox):
    arguments = {
        "statement_cache_size": 0,
        "prepared_statement_cache_size": 0,
        "prepared_statement_name_func": lambda: "",
    }
    with pooled(sandbox.url) as url:
        engine = create_async_engine(url.replace(":", "+asyncpg:", 1), connect_args=arguments)
        async with Postroom.from_engine(
            engine, store=sandbox.stores[0].url, broker="memory://"
        ) as app:
            assert await put_and_count_prepared(app, "asyncpg") == 0


@pytest.mark.parametrize("client", ["psycopg", "asyncpg"])
async def test_a_direct_connection_keeps_its_prepared_statements(sandbox, client):
    async with app_for(sandbox, sandbox.url, client) as app:
        assert await put_and_count_prepared(app, client) > 0


async def test_a_lost_prepared_statement_names_the_fix(sandbox):
    app = app_for(sandbox, sandbox.url, "psycopg")
    with psycopg.connect(sandbox.url, prepare_threshold=0) as connection:
        connection.execute("select 1")
        app.put(connection, {}, type="order")
        connection.pgconn.exec_(b"deallocate all")  # as on another of a pooler's sessions

        with pytest.raises(psycopg.Error, match="prepare_threshold=None") as caught:
            app.put(connection, {}, type="order")

    assert "transaction pooler" in outage(caught.value)


@pytest.mark.soak
async def test_django_needs_no_setting(sandbox):
    with pooled(sandbox.url) as url:
        command = [sys.executable, "-c", DJANGO_PROGRAM, url, sandbox.stores[0].url]
        await asyncio.to_thread(subprocess.run, command, check=True)

    assert len(await sandbox.sql("select from postroom_outbox")) == 24
