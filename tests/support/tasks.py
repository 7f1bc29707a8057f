"""Applications with tasks, and their effects."""

import asyncio
from datetime import timedelta

import pytest
import sqlalchemy as sa

from postroom import Backoff, Postroom, Query, RetryPolicy, State
from tests.support.waiting import until
from tests.tasks.conftest import engine_url

TWICE = RetryPolicy(max_attempts=2, backoff=Backoff(initial=timedelta(milliseconds=5)))
ASYNC_CLIENTS = {"sqlite:": "sqlite+aiosqlite:", "+psycopg": "+asyncpg", "+pymysql": "+aiomysql"}
ONCE = RetryPolicy(max_attempts=1)


@pytest.fixture
def app(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    yield from application(f"sqlite:///{tmp_path}/shop.db")


def application(url, **options):
    engine = sa.create_engine(url)
    app = Postroom.from_engine(engine, **options)
    app.consumer("tasks", broker=None, poll="20ms")

    async def migrate():
        async with app:
            await app.store.migrate()

    asyncio.run(migrate())
    with app.begin() as session:
        session.execute(sa.text("create table effect (text varchar(200))"))
    yield app
    engine.dispose()


def write(context, text):
    context.connection.execute(sa.text("insert into effect values (:text)"), {"text": text})


def effects(app):
    with app.begin() as session:
        return sorted(session.scalars(sa.text("select text from effect")))


async def run_all(app, *, until_only=(State.DEAD, State.SCHEDULED)):
    """Run the tasks until only rows in these states are left, and return those."""

    async def is_done():
        rows = await app.store.find(Query(), limit=100)
        return all(row.state in until_only for row in rows)

    async with app:
        async with app.running_consumer(app.consumers[0]):
            await until(is_done)
        return await app.store.find(Query(), limit=100)


def async_application(store_url, **options):
    url = engine_url(store_url)
    for sync_client, async_client in ASYNC_CLIENTS.items():
        url = url.replace(sync_client, async_client)
    app = Postroom.from_url(url, broker="memory:")
    app.consumer("tasks", broker=None, poll=0.05, retry=ONCE, **options)
    return app


class Shop:
    """A task that fails until it is fixed, and a hook that refunds."""

    def __init__(self, app, **options):
        self.app = app
        self.broken = {"ship"}
        self.effects = []
        self.refunds = []
        """The context of each run of the hook."""

        @app.task(**{"retry": ONCE, "key": "customer", "transaction": False, **options})
        def ship(customer: str):
            self._do("ship", customer)

        @ship.on_failure
        def refund(context, _error, customer):
            self.refunds.append(context)
            self._do("refund", customer)

        self.ship = ship

    def _do(self, action, customer):
        if action in self.broken:
            raise RuntimeError(f"cannot {action}")
        self.effects.append((action, customer))

    def order(self, customer="ada@example.com", **options):
        with self.app.begin() as session:
            (call,) = self.ship.using(**options).defer(session, customer)
        return call

    def execute(self, sql, **values):
        with self.app.begin() as session:
            session.execute(sa.text(sql), values)

    def as_in_release_0_4(self):
        """Remove what that release did not record."""
        self.execute("update postroom_outbox set wait_detail = null where state = 'dead'")
        self.execute("delete from postroom_worker")
