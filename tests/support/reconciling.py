"""Producers and consumers between which messages can be lost."""

from dataclasses import asdict
from functools import partial

import pytest

from postroom import Consumer, Message, Postroom, Settings
from postroom.app.wiring import resources_of
from postroom.connections import run, sqlite3_transactions
from postroom.consumer.records import declared_record, with_bindings
from postroom.operations import Operations, Selection
from postroom.operations.reconcile import compare, in_flight
from postroom.operations.status.draining import queues_empty
from postroom.store import Addressed
from postroom.stores.sqlite import SqliteStore
from tests.support.waiting import until

SETTINGS = """
broker = "sqlite:///broker.db"
outboxes = { acme = "sqlite:///acme.db", zeta = "sqlite:///zeta.db" }
routes = [{ name = "default", per_outbox = %s }]
"""
CONSUMERS = """
from postroom import Consumer, TenantConsumer
from postroom.connections import sqlite3_transactions
from postroom.stores.sqlite import SqliteStore

shared = Consumer("mail", begin=sqlite3_transactions("mail.db"), store=SqliteStore("mail.db"))
own = TenantConsumer("mail", begin_for=lambda name: sqlite3_transactions(f"{name}.db"))
handled = []

@shared.on("order")
@own.on("order")
def handle(message, context):
    handled.append((context.tenant, message.topic, message.id))
"""


class Shop:
    """A producer, and two consumers in another database. A message's key is its id's letter."""

    def __init__(self, app, path):
        self.app, self.path, self.operations = app, path, Operations(app)
        self.inbox = SqliteStore(path / "inbox.db")
        self.effects = {"billing": [], "mail": []}
        self.errors = {}
        self.consumers = [self.consumer("billing"), self.consumer("mail")]

    def consumer(self, name, *, inbox=True, **options):
        begin = sqlite3_transactions(self.path / "inbox.db")
        options.setdefault("on_dead", "continue")
        consumer = Consumer(
            name, begin=begin, store=self.inbox, errors={KeyError: "dead"}, **options
        )

        @consumer.on("order", inbox=inbox)
        def handle(message):
            if message.id in self.errors:
                raise self.errors[message.id]
            self.effects[name].append(message.id)

        return consumer

    async def send(self, *names, **options):
        with sqlite3_transactions(self.path / "shop.db")() as connection:
            for name in names:
                fields = {"type": "order", "id": name, "key": name[0]} | options
                message = Message(payload=b"{}", topic=fields["type"], **fields)
                run(connection, self.app.store.insert([Addressed("default", message)]))
        relay = self.app.relay()
        while not (await relay.step()).idle:
            pass
        await relay.leave()

    async def lose(self, *names, **options):
        await self.send(*names, **options)
        async with self.app.broker.subscribe(["order"], group="billing", prefetch=1) as deliveries:
            for _ in names:
                await (await anext(deliveries)).ack()

    async def subscribe(self):
        for group in self.effects:
            async with self.app.broker.subscribe(["order"], group=group, prefetch=1):
                pass
        for consumer in self.consumers:  # as `topology --apply` does
            bind = partial(with_bindings, declared_record(consumer, self.app.broker))
            await self.inbox.change_consumer(consumer.name, bind)

    async def consume(self):
        billing, mail = self.consumers
        async with self.app.running_consumer(billing), self.app.running_consumer(mail):
            await until(queues_empty(self.app, self.consumers))

    async def report(self, **selection):
        return await self.operations.reconcile(Selection(**selection), consumers=self.consumers)


def counts(report):
    return {name: n for name, n in asdict(report.consumers[0]).items() if n and name != "consumer"}


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    monkeypatch.setattr(compare, "_PAGE", 3)
    monkeypatch.setattr("postroom.operations.status.draining.POLL_INTERVAL", 0.01)
    for name in ("_QUIET", "WATCH", "_POLL"):
        monkeypatch.setattr(in_flight, name, 0.01)
    async with Postroom(Settings(store=f"sqlite:///{tmp_path}/shop.db", broker="memory:")) as app:
        shop = Shop(app, tmp_path)
        await resources_of(app).open_store(shop.inbox)
        for store in (app.store, shop.inbox):
            await store.migrate()
        await shop.subscribe()
        yield shop
