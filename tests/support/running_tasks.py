"""Workers whose tasks run until a test ends them."""

import asyncio
import itertools
import threading
import time
from contextlib import asynccontextmanager

import pytest
from sqlalchemy import text

from postroom import Postroom, Query, Settings, State
from tests.support.waiting import until
from tests.tasks.conftest import engine_url

LEASE = 3


class Jobs:
    """The applications of several workers, and what their tasks did."""

    def __init__(self, store_url):
        self.store_url = store_url
        self.release = threading.Event()
        self.log = []
        self.error = None
        self._numbers = itertools.count()

    def app(self, *, transaction=False, is_async=False, has_quick=True, task=None, **options):
        number = next(self._numbers)
        app = Postroom.from_url(engine_url(self.store_url), settings=Settings(broker="memory:"))
        options = {"lease": LEASE, "poll": 0.05, **options}
        consumer = app.consumer("tasks", broker=None, **options)

        def long(context, name: str, *, obeys: bool = True):
            self.log.append((name, number))
            if transaction:
                context.connection.execute(text("insert into effect values (1)"))
            while not self._step(context):
                if obeys:
                    context.raise_if_cancelled()
                else:
                    self.release.wait()  # in C, where no exception reaches it
                time.sleep(0.01)
            if not transaction:
                app.quick.defer(context, "follow-up")

        async def long_async(context, name: str):
            self.log.append((name, number))
            while not self._step(context):
                await asyncio.sleep(0.01)

        def quick(name: str):
            self.log.append((name, number))

        declare = app.task(name="long", consumer=consumer, transaction=transaction, **task or {})
        app.long = declare(long_async if is_async else long)
        if has_quick:
            app.quick = app.task(consumer=consumer, transaction=transaction)(quick)
        return app

    def _step(self, context):
        context.report_progress("<b>row 7</b>")
        is_released = self.release.is_set()
        if is_released and self.error is not None:
            raise self.error
        return is_released

    @asynccontextmanager
    async def worker(self, **options):
        async with self.app(**options) as app:
            await app.store.migrate()
            with app.begin() as session:
                session.execute(text("create table if not exists effect (n integer)"))
            app.stop = asyncio.Event()
            app.running = asyncio.create_task(app.run_consumer(app.consumers[0], app.stop))
            try:
                yield app
            finally:
                self.release.set()
                app.stop.set()
                await asyncio.wait([app.running])
            if not app.running.cancelled():
                app.running.result()

    def names(self):
        return [name for name, _ in self.log]


@pytest.fixture
def jobs(store_url):
    return Jobs(store_url)


def defer(app, task, name, *, key=None, **arguments):
    with app.begin() as session:
        (message,) = task.using(key=key).defer(session, name, **arguments)
    return message.id


async def recorded(app):
    async def read():
        workers = await operator.store.workers()
        return [(worker, call) for worker in workers if worker.is_alive for call in worker.running]

    # On SQLite, the worker's own store is busy waiting for the handler's lock.
    async with Postroom(app.settings) as operator:
        ((worker, attempt),) = await until(read)
    return worker, attempt


async def rows(app, *states):
    return await app.store.find(Query(states=states), limit=100)


async def drained(app):
    async def is_drained():
        return not await rows(app, State.READY, State.WAITING, State.HELD)

    await until(is_drained)


def effects(app):
    with app.begin() as session:
        return session.execute(text("select count(*) from effect")).scalar()
