"""GitHub gives the deliveries of one event to several Apps the same id."""

import asyncio
from contextlib import contextmanager, suppress
from uuid import uuid4

import psycopg
import pytest

from postroom import Postroom, Query, Settings
from postroom.testing.harness import Harness
from postroom.webhooks import GitHub, Stripe, WebhookReceiver
from tests.consumer.postgresql import SERVERS, postgresql_billing
from tests.support.waiting import until
from tests.support.webhooks import SECRET, github, stripe
from tests.support.without_inbox import billing  # noqa: F401 - a fixture

BODIES = ['{"app": 1}', '{"app": 2}', '{"app": 3}']


class ByIdAlone(GitHub):
    """Stores webhooks as 0.3.0 did."""

    unique_ids = True


def receiver_on(database, verifier):
    app = Postroom(Settings(store="memory:", broker="memory:"))
    begin = database.consumer().begin
    return WebhookReceiver(app, "source", verifier, store=database.store, begin=begin)


async def post(receiver, body, sign=github):
    assert (await receiver.receive_async(sign(body), body.encode())).status == 200


async def stored(database):
    rows = await database.store.find(Query(), limit=99)
    return [row.message.payload.decode() for row in rows]


@pytest.mark.soak
async def test_concurrent_deliveries_store_each_body_once(billing):  # noqa: F811
    receiver = receiver_on(billing, GitHub(SECRET))

    await asyncio.gather(*(post(receiver, body) for body in BODIES * 4))

    assert sorted(await stored(billing)) == BODIES


async def test_each_body_is_handled_once(make_app):
    app, handled = make_app(), []
    receiver = WebhookReceiver(app, "source", GitHub(SECRET))
    receiver.on("paid")(handled.append)
    async with app:
        await app.store.migrate()
        async with app.running_consumer(receiver.consumer):
            for body in BODIES * 2:
                await post(receiver, body)
                await until(lambda: is_empty(app))

    assert [message.payload.decode() for message in handled] == BODIES
    assert handled[0].id == "evt_1"


async def is_empty(app):
    return not await app.store.find(Query(), limit=100)


@pytest.mark.soak
async def test_a_webhook_of_an_earlier_release_stays_a_duplicate(billing, caplog):  # noqa: F811
    await post(receiver_on(billing, ByIdAlone(SECRET)), BODIES[0])
    receiver = receiver_on(billing, GitHub(SECRET))

    for body in (BODIES[1], BODIES[0]):
        await post(receiver, body)

    assert await stored(billing) == [BODIES[0]]
    assert "duplicate by its id alone" in caplog.text


@pytest.mark.soak
@pytest.mark.parametrize("server", SERVERS[:1])
@pytest.mark.parametrize("inbox_grants", ["select", "select, insert"])
@pytest.mark.parametrize("suppressed", [(), (psycopg.Error,)])
async def test_a_role_that_may_not_change_the_inbox_refuses_a_taken_id(
    server, inbox_grants, suppressed, caplog
):
    role = f"receiver_{uuid4().hex}"
    async with postgresql_billing("psycopg", server) as database:
        begin_as_owner = database.begin

        @contextmanager
        def begin():
            with suppress(*suppressed), begin_as_owner() as connection:
                connection.execute(f"set local role {role}")
                yield connection

        database.begin = begin
        receiver = receiver_on(database, GitHub(SECRET))
        database.query(
            f"create role {role}; grant usage on schema {database.place.path} to {role};"
            f"grant select, insert on postroom_outbox to {role};"
            f"grant usage on postroom_place to {role};"
            f"grant select, update on postroom_asleep to {role};"
            f"grant {inbox_grants} on postroom_inbox to {role}"
        )
        try:
            await post(receiver, BODIES[0])
            reply = await receiver.receive_async(github(BODIES[1]), BODIES[1].encode())
        finally:
            database.query(f"drop owned by {role}; drop role {role}")

        assert await stored(database) == BODIES[:1]
    assert reply.status == 503
    assert "cannot be compared; grant the receiver's database role SELECT, INSERT" in caplog.text


async def test_a_unique_id_is_a_duplicate_whatever_its_body(make_app):
    async with make_app() as app:
        await app.store.migrate()
        receiver = WebhookReceiver(app, "source", Stripe(SECRET))
        for count in (2, 1):
            body = f'{{"id": "evt_1", "type": "paid", "pending_webhooks": {count}}}'
            await post(receiver, body, stripe)

        assert len(await stored(app)) == 1


def test_each_harness_starts_without_known_bodies(make_app):
    app, ids = make_app(), []
    receiver = WebhookReceiver(app, "source", GitHub(SECRET))
    receiver.on("paid")(lambda message: ids.append(message.id))

    for bodies in (BODIES[:2], BODIES[1:]):
        with Harness(app) as outbox:
            for body in bodies * 2:
                receiver.receive(github(body), body.encode())
                outbox.drain()

    assert [message_id == "evt_1" for message_id in ids] == [True, False] * 2
