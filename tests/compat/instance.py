"""An application for the upgrade test; both the last release and this code run this file.

`postroom --app tests.compat.instance:app run` is its relay and worker. `python -m` runs it as a
producer, until stdin ends. The variables `AS_WRITER`, `AS_CONSUMER` and so on have the URLs of the
documented roles.
"""

import itertools
import json
import os
import select
import sys
import time
from datetime import UTC, datetime, timedelta
from uuid import uuid7
from zlib import crc32

import pymysql

from postroom import Inbox, Message, Postroom, RelayOptions, Settings
from postroom.webhooks import StandardWebhooks, WebhookReceiver
from tests.compat import task_traffic
from tests.compat.connections import execute, transactions

INTERVAL = 0.4
"""Seconds between orders; a slow host must keep up with them."""
LEASE = 3
DEADLOCK = 1213
SIGNER = StandardWebhooks("whsec_YSBrZXkgZm9yIHRoZSB1cGdyYWRlIHRlc3Q=")
KINDS = ("placed", "plain", "moved", "cancelled")

name = os.environ["INSTANCE"]
as_writer, as_planner, as_debouncer, as_consumer = (
    transactions(os.environ[f"AS_{role}"])
    for role in ("WRITER", "PLANNER", "DEBOUNCER", "CONSUMER")
)
relay = RelayOptions(lease=LEASE, renewal=0.5, publish_timeout=2)
app = Postroom(Settings(store=os.environ["AS_STORE"], broker=os.environ["BROKER"], relay=relay))
task_traffic.hide_planned_failures()
tasks = task_traffic.Tasks(name, app, as_consumer, execute, lease=LEASE)
shipping = app.consumer("shipping", begin=as_consumer, lease=LEASE, poll=0.1)
mirror = app.consumer("mirror", begin=as_consumer, lease=LEASE, poll=0.1, mode="broker")
receiver = WebhookReceiver(app, "hooks", SIGNER, begin=as_consumer, lease=LEASE, poll=0.1)


def record(connection, kind, customer, number):
    task_traffic.record(execute, connection, kind, customer, number, name)


@shipping.on(*KINDS)
def ship(message, context):
    record(context.connection, message.type, message.key, int(message.payload))


@mirror.on("placed")
def copy(message, context):
    record(context.connection, "mirror", message.key, int(message.payload))


@receiver.on("paid", into=dict)
def pay(event, context):
    record(context.connection, "webhook", event["customer"], event["number"])


def put_in_plain_sql(connection, customer, number):
    key = "`key`" if app.store.name == "mysql" else "key"
    payload = f"cast('{number}' as blob)" if app.store.name == "sqlite" else f"'{number}'"
    row = f"'{uuid7()}', {crc32(customer.encode()) % 64}, '{customer}', 'plain', 'plain', {payload}"
    columns = f"id, lane, {key}, type, topic, payload"
    if app.store.name == "sqlite":
        columns += ", route, state, content_type, created_at"
        row += f", 'default', 'ready', 'application/json', {time.time_ns() // 1000}"
    execute(connection, f"insert into postroom_outbox ({columns}) values ({row})")  # noqa: S608


def commit(begin, work):
    """Run a transaction; on MySQL, an ALTER TABLE can make it the victim of a deadlock."""
    while True:
        try:
            with begin() as connection:
                return work(connection)
        except pymysql.OperationalError as error:
            if error.args[0] != DEADLOCK:
                raise


def produce(customer, number):
    """Use each feature of a producer once."""
    outbox, now = app.sync_outbox, datetime.now(UTC)

    def message(kind, deliver_at=None):
        return Message(type=kind, key=customer, payload=b"%d" % number, deliver_at=deliver_at)

    def place(connection):
        execute(connection, f"insert into placed values ('{customer}', {number})")  # noqa: S608
        outbox.put(connection, message("placed"))
        tasks.defer(connection, customer, number)

    def schedule(connection):
        put_in_plain_sql(connection, customer, number)
        outbox.put(connection, moved)
        assert outbox.put(connection, reminder, unique=number)

    def replan(connection):
        assert outbox.cancel(connection, reminder.id) == 1
        assert outbox.move(connection, moved.id, deliver_at=now) == 1

    def handle_once(connection):
        with Inbox(app.store, "own-loop").once(connection, f"once-{number}") as is_first:
            if is_first:
                record(connection, "once", customer, number)

    moved, reminder = (message(kind, now + timedelta(hours=1)) for kind in ("moved", "cancelled"))
    commit(as_debouncer, place)
    commit(as_writer, schedule)
    commit(as_planner, replan)
    body = json.dumps({"type": "paid", "customer": customer, "number": number}).encode()
    for _ in range(2):
        assert receiver.receive(SIGNER.sign(f"paid-{number}", body), body).status == 200
        commit(as_consumer, handle_once)


if __name__ == "__main__":
    for number in itertools.count(int(sys.argv[1])):
        produce(f"customer-{number % 8}", number)
        if select.select([sys.stdin], [], [], INTERVAL)[0]:
            break
