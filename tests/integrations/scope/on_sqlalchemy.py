"""The scenario's operations in plain SQLAlchemy and in Flask."""

import asyncio
from contextlib import nullcontext
from uuid import uuid4

from celery import Celery
from flask import Flask, g
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import AsyncAdaptedQueuePool, select
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker
from sqlalchemy.orm import scoped_session, sessionmaker
from sqlalchemy.util import greenlet_spawn

from postroom import Postroom, Route
from postroom.integrations.celery import CeleryOutbox
from postroom.integrations.flask import FlaskPostroom
from tests.integrations.conftest import Order
from tests.integrations.scope.rule import OPTIONS

SETTINGS = {"broker": "memory:", "routes": [Route(consumers=("mail",))], "observers": ()}


def row(name):
    order = Order(uuid4().hex)
    order.state = name
    return order


def sync(session):
    return getattr(session, "sync_session", session)


class Work:
    def __init__(self, session, uncommitted, state):
        self.session, self.uncommitted, self.state = session, uncommitted, state
        self.commit = session.commit

    def swap_state(self, name):
        earlier = self.state.get("name")
        self.state["name"] = name
        return earlier

    def read(self):
        self.session.scalars(select(Order)).all()

    def write(self, name):
        self.session.add(row(name))
        self.session.flush()

    def leave_uncommitted(self, name):
        self.uncommitted.add(row(name))


class OnSqlalchemy:
    def __init__(self, place, kind):
        self.place = place
        self.is_async = kind.startswith("async")
        self.engine = place.engine()
        self.async_engine = place.async_engine(poolclass=AsyncAdaptedQueuePool)
        self.in_threads = sessionmaker(self.engine)
        self.plain = async_sessionmaker(self.async_engine) if self.is_async else self.in_threads
        self.sessions = self.plain
        self.kept = []
        """The garbage collector must not be what returns a connection."""
        if kind == "async_scoped":
            self.sessions = async_scoped_session(self.plain, asyncio.current_task)
        elif kind == "scoped":
            self.sessions = self.in_threads = scoped_session(self.plain)
        self.app = self.host = Postroom.from_engine(self.sessions, store=place.store, **SETTINGS)
        self.request_context = nullcontext

    def work(self, connection):
        on_loop = asyncio._get_running_loop() is not None
        session = connection or (self.sessions if on_loop else self.in_threads)()
        if connection and self.sessions is not self.plain:
            assert self.sessions() is connection
        uncommitted = self.plain() if connection else session
        self.kept += [session, uncommitted]
        return Work(sync(session), sync(uncommitted), self.state(session, connection))

    def state(self, session, connection):
        return {} if connection else session.info  # a batch shares its session

    async def run_async(self, function, *arguments):
        if self.is_async:
            await greenlet_spawn(function, *arguments)
        else:
            function(*arguments)

    async def put(self, events, **options):
        with self.engine.begin() as connection:
            self.app.put(connection, *events, **options)

    @property
    def tasks(self):
        """What has the decorators `task` and `periodic`."""
        return self.host

    async def defer(self, task, names):
        with self.request_context(), self.engine.begin() as connection:
            for name in names:
                task.defer(connection, name)

    def declare_task(self, scenario):
        celery = Celery(broker="memory://", set_as_current=False)
        celery.conf.update(task_always_eager=True, task_eager_propagates=True)
        outbox = CeleryOutbox(self.host, celery, **OPTIONS)

        @celery.task(shared=False)
        def run(name):
            scenario.run(name)

        messages = [outbox.message(run.s(name)) for name in scenario.names]
        return outbox.consumer, lambda: self.put(messages)

    async def in_request(self, receiver, headers, body):
        """Receive after a query of the request's session, whose objects stay usable."""
        with self.request_context():
            session = self.sessions()
            await self.run_async(sync(session).scalars, select(Order))
            if self.is_async:
                reply = await receiver.receive_async(headers, body)
            else:
                reply = receiver.receive(headers, body)
            assert self.sessions is self.plain or self.sessions() is session
            session.add(row("request"))
            await self.run_async(sync(session).close)
        return reply

    def bound(self, consumer):
        return self.app, consumer

    def connections_in_use(self):
        return self.engine.pool.checkedout() + self.async_engine.pool.checkedout()

    def rows(self):
        return [state for (state,) in self.place.query("select state from orders")]

    async def close(self):
        self.engine.dispose()
        await self.async_engine.dispose()


class OnFlask(OnSqlalchemy):
    def __init__(self, place):
        super().__init__(place, "sessionmaker")
        self.flask = Flask(__name__)
        self.flask.config.update(SQLALCHEMY_DATABASE_URI="sqlite://", POSTROOM_STORE=place.store)
        self.flask.config.update({f"POSTROOM_{key.upper()}": SETTINGS[key] for key in SETTINGS})
        db = SQLAlchemy(self.flask)
        with self.flask.app_context():
            db.engines[None] = self.engine
        self.sessions = self.in_threads = db.session
        self.host = FlaskPostroom(db, self.flask)
        self.app = self.host.for_app(self.flask)
        self.request_context = self.flask.test_request_context

    def state(self, _session, _connection):
        return vars(g._get_current_object())

    def bound(self, _consumer):
        return self.app, self.host.for_app(self.flask).consumers[0]
