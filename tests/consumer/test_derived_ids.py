"""With derive_ids, a handler that runs again puts the same ids."""

from contextlib import suppress
from dataclasses import replace
from uuid import UUID

import pytest
from celery import Celery

from postroom import Message, Postroom, SyncOutbox, events
from postroom.connections import run, sqlite3_transactions
from postroom.consumer.handlers import Handlers
from postroom.errors import PutRefused
from postroom.integrations.celery import CeleryOutbox
from postroom.integrations.sqlalchemy import SessionOutbox
from postroom.message import State, made_at
from postroom.message.derived_ids import DerivedIds
from postroom.store import Addressed, Query
from postroom.webhooks import WebhookSender
from tests.consumer.conftest import Invoiced, OrderPlaced, _message, billing_on
from tests.support.parcels import Model, Parcel
from tests.support.stored_messages import orders, running
from tests.support.waiting import until
from tests.support.without_inbox import (
    billing,  # noqa: F401
    without_inbox,
)


@pytest.fixture
def service(billing):  # noqa: F811
    return billing


@pytest.fixture
async def with_session(tmp_path):
    async for service in billing_on("session", tmp_path / "billing.db"):
        yield service


def empty_consumer(service, **options):
    return replace(service.consumer(derive_ids=True, mode="direct", **options), handlers=Handlers())


async def follow_ups(service):
    rows = await service.store.find(Query(route="default"), limit=100)
    return [row.message.id for row in rows]


async def run_and_lose(service, consumer, messages):
    """Handle the messages, lose the commits as a failover would, and return the ids put."""
    service.events.clear()
    rows = [Addressed("inbox:billing", message) for message in messages]
    with sqlite3_transactions(service.path)() as connection:
        run(connection, service.store.insert(rows))
    await service.consume(consumer, until=lambda: service.count(events.Committed) == len(messages))
    ids = await follow_ups(service)
    with sqlite3_transactions(service.path)() as connection:
        connection.execute("delete from postroom_outbox")
        connection.execute("delete from postroom_inbox")
    return ids


def test_ids_never_change_between_releases_and_have_no_time():
    cause = Message(id="1", type="order", payload=b"")

    def derive(consumer, tenant):
        return DerivedIds(consumer, tenant, cause, by_content=False).next_id(("a", "b", None), b"")

    derived = derive("billing", None)

    assert derived == "5ed13d1f-11cb-8000-8946-a205f963e484"
    assert (UUID(derived).version, made_at(derived)) == (8, None)
    assert len({derived, derive("mail", None), derive("billing", "acme")}) == 3


@pytest.mark.parametrize("batch", [1, 4])
async def test_every_kind_of_put_repeats_its_id(with_session, batch):
    service = with_session
    consumer = empty_consumer(service, batch=batch)
    app = Postroom.from_url(f"sqlite:///{service.path}")
    celery = Celery(broker="memory://", set_as_current=False, fixups=[])
    tasks = CeleryOutbox(app, celery)
    webhooks = WebhookSender(app, lookup=lambda _name: None)

    @consumer.on(OrderPlaced)
    def handle(_order, context):
        invoice = Invoiced("ann", 1)
        context.put(invoice, invoice)
        SyncOutbox(service.store).put(context.connection, invoice)
        app.put(context.connection, invoice)
        task = tasks.message(celery.signature("ship"))
        for built in (task, *webhooks.messages(invoice, to=["crm", "erp"])):
            context.put(replace(built, type="shop.built"))

    messages = [_message(order) for order in orders(2, keys=1)]
    first = await run_and_lose(service, consumer, messages)
    second = await run_and_lose(service, replace(consumer, batch=1), messages)

    assert len(set(first)) == 14
    assert set(second) == set(first)


@pytest.mark.parametrize("batch", [1, 4])
async def test_puts_repeat_their_ids_by_default(with_session, batch):
    consumer = with_session.consumer(mode="direct", batch=batch)
    messages = [_message(order) for order in orders(4, keys=2)]

    first = await run_and_lose(with_session, consumer, messages)
    second = await run_and_lose(with_session, consumer, messages)

    assert len(set(first)) == 4
    assert set(second) == set(first)


async def test_another_message_of_a_second_run_gets_another_id(simple):
    consumer, messages = empty_consumer(simple), [_message(OrderPlaced("ann", 1))]
    to_put = [Invoiced("ann", 1)]
    consumer.on(OrderPlaced)(lambda _order, context: context.put(*to_put))
    first = await run_and_lose(simple, consumer, messages)

    chosen = Message(type="shop.raw", payload=b"{}")
    to_put[:] = [chosen, Invoiced("bob", 1), OrderPlaced("ann", 1), Invoiced("ann", 2)]
    second = await run_and_lose(simple, consumer, messages)

    assert second[0] == chosen.id
    assert second[3:] == first


@pytest.mark.parametrize("way", ["each", "outbox", "collected"])
async def test_ids_do_not_depend_on_the_batch(with_session, way):
    service = with_session
    consumer = empty_consumer(service, batch=4)
    outbox = SessionOutbox(service.store)
    outbox.collect(Parcel, Parcel.pull_events)
    with outbox.bind(consumer.begin.__self__).begin() as session:
        Model.metadata.create_all(session.connection())

    @consumer.on_batch(OrderPlaced)
    def handle(_orders, batch):
        for context in batch.each:
            if way == "each":
                context.put(Invoiced("ann", 1))
            elif way == "outbox":
                with suppress(PutRefused):
                    outbox.put(batch.connection, Invoiced("ann", 1))
            else:
                batch.connection.add(Parcel(order=context.message.id))

    messages = [_message(order) for order in orders(4, keys=1)]
    alone = await run_and_lose(service, replace(consumer, batch=1), messages)
    with consumer.begin() as session:
        session.query(Parcel).delete()
    together = await run_and_lose(service, consumer, messages)

    assert len(alone) == 4
    assert together == alone
    assert bool(service.count(events.BatchDivided)) == (way != "each")


async def test_a_call_that_continues_after_a_failure_loses_and_repeats_no_put(simple):
    consumer = empty_consumer(simple)

    @consumer.on(OrderPlaced, transaction=False)
    def call(_order, context):
        context.put(Invoiced("ann", 0))
        with consumer.begin() as connection:
            invoices = Invoiced("ann", context.attempt), Invoiced("ann", 0)
            SyncOutbox(simple.store).put(connection, *invoices)
        if context.attempt == 1:
            raise ValueError("not yet")

    messages = [_message(OrderPlaced("ann", 1))]
    first = await run_and_lose(simple, consumer, messages)

    assert len(first) == 4
    assert await run_and_lose(simple, consumer, messages) == first


async def test_a_follow_up_that_the_outbox_still_has_is_not_written_again(service):
    await service.publish(*await service.publish(OrderPlaced("ann", 1)))

    await service.consume(without_inbox(service, derive_ids=True), until=service.done(2))

    assert len(service.effects()) == 2
    assert len(await follow_ups(service)) == 1


async def test_each_reprocess_gets_new_ids_but_a_replayed_dead_letter_does_not(service):
    options = {"mode": "store-first", "keep_handled": True, "errors": {KeyError: "dead"}}
    headers = []

    def fail_third_run(_order, context):
        headers.append(context.message.headers.get("postroom-reprocess"))
        if len(headers) == 3:
            raise KeyError

    async def wait_for(state):
        sql = f"select count(*) from postroom_outbox where state = '{state}'"  # noqa: S608
        await until(lambda: service.query(sql)[0][0] == 1)

    service.invoke = fail_third_run
    await service.publish(OrderPlaced("ann", 1))
    async with running(service, service.consumer(derive_ids=True, poll="20ms", **options)):
        for state in (State.SENT, State.SENT, State.DEAD):
            await wait_for(state)
            query = Query(route="inbox:billing", states=(state,))
            await service.store.replay(query, limit=1, actor="test", dry_run=False)
        await wait_for(State.SENT)

    assert headers == [None, "1", "2", "2"]
    assert len(await follow_ups(service)) == 3
