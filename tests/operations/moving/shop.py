"""A shop whose consumers change between deployments, with a ledger of its effects."""

import asyncio
from collections import Counter, defaultdict
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from itertools import count
from uuid import uuid4

import pytest

from postroom import Postroom, Route
from postroom.app.wiring import resources_of
from postroom.consumer.derived import introduce_consumer
from postroom.errors import Undecodable, UnknownType
from postroom.message import State
from postroom.operations import Operations, Selection
from postroom.operations.changes import drain
from postroom.policies.retry import RetryAfter
from postroom.store import Query, inbox_route
from tests.support import mysql, postgresql
from tests.support.waiting import until
from tests.system.matrix import brokers
from tests.system.matrix.site import pairs

ACTOR = "cli:alice"
_KEYS = 3
IGNORES = {"errors": {UnknownType: "ignore"}}


def on(*names):
    """Run a test on these pairs of a database and a broker."""
    return pytest.mark.parametrize("shop", pairs(*names), indirect=True)


on_every_driver = on(
    "sqlite-embedded",
    "postgresql-rabbitmq",
    "postgresql-kafka",
    "mysql-nats",
    "mariadb-redis",
    "sqlite-servicebus",
    "sqlite-sns",
)


@dataclass
class Shop:
    store_url: str
    broker_url: str
    prefix: str
    """Begins each type, so that tests can share a broker."""
    suffix: str = ""
    """Ends each consumer's name, for the same reason."""
    interval: float = 0.05
    """Seconds between two rounds of traffic."""
    routes: list = field(default_factory=list)
    sent: list = field(default_factory=list)
    effects: list = field(default_factory=list)
    """The type, key and number of each effect, and its consumer."""
    failing: dict = field(default_factory=dict)
    """The error that the handler raises, by the message's number."""
    idempotency_keys: dict = field(default_factory=lambda: defaultdict(set))
    events: list = field(default_factory=list)
    _numbers: count = field(default_factory=count)

    def name(self, consumer):
        return consumer + self.suffix

    def share_topic(self):
        self.routes = [Route(name="orders", types=(f"{self.prefix}*",), topic=f"{self.prefix}all")]

    def application(self, store_url=None, options=None, **consumers):
        """Each keyword is a consumer with its types; `options` has their options by name."""
        app = Postroom.from_url(
            store_url or self.store_url,
            broker=self.broker_url,
            routes=self.routes,
            observers=[self.events.append],
        )
        for name, types in consumers.items():
            own = {"poll": timedelta(milliseconds=50), **(options or {}).get(name, {})}
            inbox = own.pop("inbox", True)
            consumer = app.consumer(self.name(name), **own)
            for kind in types.split():
                consumer.on(self.prefix + kind, into=dict, inbox=inbox)(self._handler(kind))
        return app

    def _handler(self, kind):
        def handle(body, context):
            number = body["number"]
            self.idempotency_keys[number].add(context.idempotency_key("charge"))
            if number in self.failing:
                raise self.failing[number]
            self.effects.append((kind, context.message.key, number, context.consumer))

        handle.__name__ = handle.__qualname__ = f"on_{kind}"
        return handle

    @asynccontextmanager
    async def deployed(self, store_url=None, options=None, **consumers):
        """Open an application, without its workers and without touching the broker."""
        app = self.application(store_url, options, **consumers)
        async with app:
            await app.store.migrate()
            yield app
        with app.begin() as session:
            engine = session.get_bind()
        engine.dispose()

    @asynccontextmanager
    async def starting(self, app):
        """Create the topology, and start the workers, which may wait for a move."""
        async with AsyncExitStack() as stack:
            for consumer in app.consumers:
                if (broker := resources_of(app).broker_for(consumer)) and hasattr(
                    broker, "apply_topology"
                ):
                    introduce_consumer(consumer, broker)
                    await broker.apply_topology({consumer.group: consumer.topics})
            for consumer in app.consumers:
                await stack.enter_async_context(app.running_consumer(consumer))
            yield

    @asynccontextmanager
    async def running(self, app):
        """Run the workers during the block."""
        async with self.starting(app):
            await until(lambda: self.are_recorded(app))
            yield

    async def create_foreign_group(self, group, kind):
        async with self.deployed() as app:
            await app.broker.apply_topology({group: [self.prefix + kind]})

    async def resume_instead_of_moving(self, app):
        async with self.starting(app):
            pass
        for pause in await app.store.pauses():
            await Operations(app).resume(route=pause.route, actor=ACTOR)

    async def are_recorded(self, app):
        assert not [pause for pause in await app.store.pauses() if "it waits" in pause.reason]
        alive = {worker.consumer for worker in await app.store.workers() if worker.is_alive}
        return alive >= {consumer.name for consumer in app.consumers}

    def put(self, app, kind, key=None, *, error=None, padding=None, **options):
        number = next(self._numbers)
        key = key or f"order-{number % _KEYS}"
        if error is not None:
            self.failing[number] = error
        body = {"number": number, "padding": padding} if padding else {"number": number}
        with app.begin() as session:
            app.put(session, body, type=self.prefix + kind, key=key, **options)
        self.sent.append((kind, key, number))
        return number

    async def send(self, app, kinds, *, rounds=1):
        """Put messages of these types, and publish them."""
        for kind in kinds.split() * rounds:
            self.put(app, kind)
        await self.publish(app)

    async def publish(self, app):
        async with app.running_relay():
            for route in ("default", "orders"):
                await until(partial(_has_none, app, Query(states=[State.READY], route=route)))

    async def leave_unfinished(self, app, consumer, kind):
        """Make a dead letter, and a waiting message with another behind it."""
        self.put(app, kind, "dead", error=Undecodable("declined"))
        self.put(app, kind, "waiting", error=RetryAfter(timedelta(hours=1)))
        self.put(app, kind, "waiting")
        await self.publish(app)

        async def states():
            return sorted(row.state for row in await self.stored(app, consumer))

        await until(lambda: _equals(states(), [State.DEAD, State.HELD, State.WAITING]))

    async def stored(self, app, consumer):
        return await app.store.find(Query(route=inbox_route(self.name(consumer))), limit=10_000)

    async def repair(self, app, consumer):
        """Let the failed messages succeed."""
        self.failing.clear()
        operations, selection = Operations(app), Selection(consumer=self.name(consumer))
        await operations.replay_dead(selection).apply(actor=ACTOR)
        await operations.retry_waiting(selection).apply(actor=ACTOR)

    @asynccontextmanager
    async def traffic(self, kinds):
        """Run a producer and a relay of their own during the block."""
        stop = asyncio.Event()

        async def produce(app):
            while not stop.is_set():
                for kind in kinds.split():
                    await asyncio.to_thread(self.put, app, kind)
                await asyncio.sleep(self.interval)

        async with self.deployed() as app:
            async with app.running_relay():
                producing = asyncio.create_task(produce(app))
                try:
                    yield
                finally:
                    stop.set()
                    await producing
            await self.publish(app)

    def move(self, app, old, new, **options):
        return Operations(app).move(self.name(old), self.name(new), **options)

    async def handled(self, effects):
        await until(lambda: len(self.effects) >= effects, within=30)

    async def finish(self, app, kinds, *, copies=None, producer=None):
        """Run the workers until a last message of each key is done, and check the ledger."""
        copies = copies or {}
        self.failing.clear()  # first, or a ready row could become dead just after the replay
        async with self.running(app):
            for consumer in app.consumers:
                await self.repair(app, consumer.name.removesuffix(self.suffix))
            for kind in kinds.split():
                for key in range(_KEYS):
                    self.put(producer or app, kind, f"order-{key}")
            await self.publish(producer or app)
            expected = Counter({sent: copies.get(sent[0], 1) for sent in self.sent})
            await until(
                lambda: Counter(effect[:3] for effect in self.effects) >= expected, within=30
            )
        assert Counter(effect[:3] for effect in self.effects) == expected
        numbers = defaultdict(list)
        for kind, key, number, consumer in self.effects:
            numbers[kind, key, consumer if kind in copies else None].append(number)
        assert {key: sorted(own) for key, own in numbers.items()} == numbers


async def run_old(shop, *, options=None, **consumers):
    """Leave handled, waiting, held, dead and queued messages of billing."""
    async with shop.deployed(options=options, **consumers) as app:
        async with shop.running(app):
            await shop.send(app, "placed paid", rounds=4)
            await shop.handled(sum(4 * len(types.split()) for types in consumers.values()))
            await shop.leave_unfinished(app, "billing", "paid")
        await shop.send(app, "placed paid", rounds=3)


async def _has_none(app, query):
    return not await app.store.find(query, limit=1)


async def _equals(awaitable, expected):
    return await awaitable == expected


@contextmanager
def database_url(kind, server, folder):
    if kind == "sqlite":
        yield f"sqlite:///{folder}/{uuid4().hex}.db"
    elif kind == "postgresql":
        with postgresql.database(server.url) as url:
            yield url.replace("postgresql:", "postgresql+psycopg:")
    else:
        with mysql.database(server.url) as url:
            yield "mysql+pymysql:" + url.partition(":")[2]


def shorten_count_lag(monkeypatch):
    """The stand-in for SNS has current counts."""
    monkeypatch.setattr("postroom.brokers.sqs.broker._COUNT_LAG", timedelta(seconds=0.5))


@pytest.fixture
def shop(request, tmp_path, monkeypatch):
    """Takes a parameter of `pairs`; by default SQLite and the embedded broker."""
    if not hasattr(request, "param"):
        monkeypatch.setattr(drain, "_CHECK_INTERVAL", 0.02)
    name, servers = getattr(request, "param", ("sqlite-embedded", {}))
    database, broker = name.split("-")
    if broker == "sns":
        shorten_count_lag(monkeypatch)
    with ExitStack() as stack:
        store_url = stack.enter_context(database_url(database, servers.get(database), tmp_path))
        place = stack.enter_context(brokers._KINDS[broker](servers.get(broker), tmp_path))
        prefix = f"{place.topic.rpartition('.')[0] or place.topic}."
        suffix = f"-{uuid4().hex[:6]}" if broker == "servicebus" else ""
        # Most RabbitMQ users have no management API, which could list the groups.
        broker_url = place.url.partition("?")[0] if broker == "rabbitmq" else place.url
        yield Shop(store_url, broker_url, prefix, suffix, 1 if broker == "sns" else 0.05)
