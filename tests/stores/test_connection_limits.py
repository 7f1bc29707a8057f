"""Under a connection limit, work waits for the connections that there are."""

import asyncio
from contextlib import ExitStack, contextmanager
from urllib.parse import urlsplit
from uuid import uuid4

import psycopg
import pytest
import sqlalchemy as sa

from postroom import Postroom, events
from postroom.drivers import open_store
from postroom.errors import StoreUnavailable
from postroom.operations.status.doctor import fix_for
from postroom.policies.retry import RetryPolicy
from tests.stores.mysql.fixtures import script
from tests.support import mysql, postgresql
from tests.support.waiting import until
from tests.system.matrix.site import pairs


@contextmanager
def limited_user(url, limit):
    """Yield the URL for a new user with this many connections, on new tables."""
    name = f"limited_{uuid4().hex[:8]}"
    parts = urlsplit(url)
    with ExitStack() as stack:
        if parts.scheme == "postgresql":
            admin = stack.enter_context(psycopg.connect(url, autocommit=True))
            admin.execute(open_store(url).schema())
            admin.execute(f"create role {name} login password 'p' connection limit {limit}")
            stack.callback(admin.execute, f"drop owned by {name}; drop role {name}")
            for objects in ("tables", "sequences"):
                admin.execute(f"grant all on all {objects} in schema public to {name}")
        else:
            script(url, open_store(url).schema())
            script(url, f"create user {name} identified by 'p' with max_user_connections {limit}")
            stack.callback(script, url, f"drop user {name}")
            script(url, f"grant all on {parts.path[1:]}.* to {name}")
        yield parts._replace(netloc=f"{name}:p@{parts.hostname}:{parts.port}").geturl()


@pytest.fixture(params=pairs("postgresql", "mysql", "mariadb"))
def url(request):
    ((kind, server),) = request.param[1].items()
    with (postgresql if kind == "postgresql" else mysql).database(server.url) as url:
        yield url


def engine_of(url, **options):
    client = "psycopg" if url.startswith("postgresql") else "pymysql"
    return sa.create_engine(url.replace(":", f"+{client}:", 1), **options)


async def run_until(app, condition):
    async with app, app.running_consumer(app.consumers[0]):
        await until(condition)


@pytest.mark.soak_cases("mysql")
async def test_a_store_shares_its_only_connection(url):
    async def slow_read(_tx):
        await asyncio.sleep(0.05)
        return True

    with limited_user(url, 1) as limited:
        store = open_store(limited)
        await store.open()
        try:
            reads = [store._dialect.read(slow_read, admin=True) for _ in range(6)]

            assert await asyncio.gather(*reads, return_exceptions=True) == [True] * 6
            assert await store.server(max_age=0)
            with pytest.raises(StoreUnavailable) as refusal:
                await open_store(limited).open()
            assert "pools smaller" in fix_for(refusal.value)
        finally:
            await store.close()


@pytest.mark.soak
@pytest.mark.timeout(120)
async def test_more_tasks_than_connections_need_one_attempt_each(url):
    attempts = {}
    with limited_user(url, 5) as limited:
        engine = engine_of(limited)
        app = Postroom.from_engine(engine, broker="memory:", observers=())
        sleep = sa.select((sa.func.pg_sleep if "postgresql" in url else sa.func.sleep)(0.1))

        @app.task(retry=RetryPolicy(max_attempts=1))
        def work(context, number: int):
            context.connection.execute(sleep)
            attempts[number] = context.attempt

        with app.begin() as session:
            for number in range(30):
                work.defer(session, number=number)
        try:
            await run_until(app, lambda: len(attempts) == 30)
        finally:
            engine.dispose()

    assert set(attempts.values()) == {1}


@pytest.mark.soak
async def test_a_refusal_inside_a_task_counts_because_it_may_have_sent_its_mail(url):
    calls, seen = [], []
    with limited_user(url, 1) as limited:
        engine = engine_of(limited, poolclass=sa.NullPool)
        own_engine = engine_of(url, poolclass=sa.NullPool)
        app = Postroom.from_engine(own_engine, broker="memory:", observers=[seen.append])

        @app.task(transaction=False, retry=RetryPolicy(max_attempts=1))
        def work(context):
            calls.append(context.attempt)
            with engine.connect():
                engine.connect()

        with app.begin() as session:
            work.defer(session)
        await run_until(app, lambda: events.DeadLettered in map(type, seen))

    assert calls == [1]
