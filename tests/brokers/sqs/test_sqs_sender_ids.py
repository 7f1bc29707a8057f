"""A sender's id replaces the broker's, and what the inbox has under the latter is a duplicate."""

import asyncio
import json
import sqlite3
from contextlib import closing, nullcontext
from types import SimpleNamespace

import pytest

from postroom import Consumer, Message, events, ids
from postroom.connections import sqlite3_transactions
from postroom.connections.transaction import join
from postroom.consumer.receiving.identifier import Identifier
from postroom.drivers import open_store
from postroom.message import State
from postroom.store import Kept, Query
from postroom.store.outcome import Dead
from postroom.stores.sqlite import SqliteStore
from postroom.testing.conformance.broker_stage import receive
from tests.brokers.sqs.fixtures import message, subscribe, text_attributes
from tests.support.sqs import ENVELOPE, decode
from tests.support.waiting import until

MASSTRANSIT = {"Content-Type": "application/vnd.masstransit+json"}
NSERVICEBUS = {"NServiceBus.MessageId": "7"}


def identifier(rule):
    return Identifier(Consumer("billing", begin=nullcontext, store=open_store("memory:"), ids=rule))


def identify(received, rule=ids.own):
    return identifier(rule)(SimpleNamespace(message=received, native_id="p", redelivered=False))


def send(sqs, sender_id):
    return sqs.sqs.send_message(
        QueueUrl=sqs.url("orders"),
        MessageBody="{}",
        MessageAttributes=text_attributes({"NServiceBus.MessageId": sender_id}),
    )["MessageId"]


@pytest.mark.parametrize(
    ("body", "attributes", "expected"),
    [
        ('{"messageId": "7", "message": {}}', MASSTRANSIT, "7"),
        (r'{"messageId": "7", "message": "\ud83d"}', MASSTRANSIT, "7"),
        ("{}", {"MT-MessageType": "urn:message:Shop:Paid", "MessageId": "7"}, "7"),
        ("{}", NSERVICEBUS, "7"),
        ('{"messageId": "7"}', {**MASSTRANSIT, "postroom-id": "8"}, "8"),
        ('{"messageId": null}', MASSTRANSIT, None),
        (r'{"messageId": "\ud83d"}', MASSTRANSIT, None),
        ("[", MASSTRANSIT, None),
        ("[]", MASSTRANSIT, None),
        ('{"messageId": "7"}', {"MessageId": "7"}, None),
    ],
)
def test_the_id_of_a_known_sender_replaces_that_of_the_service(body, attributes, expected):
    in_envelope = {name: {"Type": "String", "Value": text} for name, text in attributes.items()}
    notification = {**ENVELOPE, "Message": body, "MessageAttributes": in_envelope}

    assert identify(decode(body, text_attributes(attributes))).message.id == (expected or "sqs-1")
    assert identify(decode(json.dumps(notification))).message.id == (expected or "sns-1")


@pytest.mark.parametrize("rule", [ids.native, ids.header("absent"), lambda given: given.message.id])
def test_a_configured_rule_does_not_get_the_senders_id(rule):
    identified = identify(decode("{}", text_attributes(NSERVICEBUS)), rule).message

    assert (identified.id, identified.headers) == ("sqs-1", NSERVICEBUS)


def test_a_position_still_names_a_message_without_an_id():
    received = message("", headers=NSERVICEBUS)

    assert identify(received, ids.native).message.id == "p"
    assert (identify(received).message.id, identify(received).former_id) == ("7", "p")


@pytest.mark.soak
async def test_a_replayed_dead_letter_has_the_senders_id(sqs):
    broker = await sqs.broker("billing", fifo=False)
    send(sqs, "7")

    async with subscribe(broker) as deliveries:
        await identifier(ids.own)(await receive(deliveries)).reject("failed")
        await broker.replay_dead("billing")

        assert identifier(ids.own)(await receive(deliveries)).message.id == "7"


@pytest.mark.soak
@pytest.mark.parametrize("batch", [1, 10])
@pytest.mark.parametrize("mode", ["direct", "store-first", "broker"])
async def test_what_the_inbox_has_under_the_services_id_stays_a_duplicate(
    sqs, tmp_path, mode, batch
):
    broker = await sqs.broker("billing", fifo=False)
    store = SqliteStore(tmp_path / "billing.db")
    await store.open()
    sqs.stack.push_async_callback(store.close)
    await store.migrate()
    begin = sqs.stack.enter_context(closing(sqlite3_transactions(tmp_path / "billing.db")))
    send(sqs, "new")
    statements = [store.mark("billing", send(sqs, "handled"))]
    if mode != "broker":
        row = Kept("billing", message(send(sqs, "stored")), Dead(error="failed", blocks=False))
        statements.append(store.keep([row]))
    with closing(sqlite3.connect(tmp_path / "billing.db")) as connection, connection:
        connection.execute("begin")
        for statement in statements:
            await join(connection).run(statement)
    sqs.sqs.receive_message(QueueUrl=sqs.url("orders"), MaxNumberOfMessages=9, VisibilityTimeout=0)
    send(sqs, "new")
    observed, stop = [], asyncio.Event()
    consumer = Consumer(
        "billing", begin=begin, store=store, mode=mode, batch=batch, observers=[observed.append]
    )

    @consumer.on("orders")
    def handle(received: Message):
        pass

    def ids_of(kind):
        return [event.message.id for event in observed if isinstance(event, kind)]

    async def is_done():
        is_received = len(ids_of(events.Acknowledged)) == len(statements) + 2
        return is_received and not await store.find(Query(states=[State.READY]), limit=1)

    running = asyncio.create_task(consumer.run(broker, stop))
    try:
        await until(is_done)
    finally:
        stop.set()
        await running

    assert ids_of(events.Committed) == ["new"]
