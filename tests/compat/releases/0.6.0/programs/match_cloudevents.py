r"""A CloudEvent's attributes give its type, id and key, in binary and in structured mode.

docs/guides/cloudevents.md: "Its `type` selects the handler, and `partitionkey` is its ordering key
if the broker supplies none. The handler finds each attribute in a header such as `ce-subject`."
docs/guides/cloudevents.md: "`context.message.id` joins the source and the id with a space:
`https://example.com/shop 42`."
docs/guides/cloudevents.md: "The handler gets the attributes as `ce-` headers, and the unchanged
`data` or decoded `data_base64` as the payload."
docs/guides/cloudevents.md: "A batch (`application/cloudevents-batch+json`), invalid JSON or a
missing required attribute makes a dead letter"
docs/guides/cloudevents.md: "A message with a Postroom type (`postroom-type`, or RabbitMQ's `type`
property) also stays wrapped"
Servers: rabbitmq

Expected output:

    created: /shop 1, key 42, subject binary, payload b'{"n": 1}'
    created: /outlet 1, key 42, subject another source, payload b'{"n": 2}'
    created: /shop 2, key 42, subject structured, payload b'{"n": 3}'
    created: /shop 3, key 42, subject base64, payload b'\x00\x01'
    webhook: w-1 stays wrapped: True
    dead: 3
"""

import asyncio
import json
import os

import pika
from shell import eventually, sql

from postroom import Postroom, Settings, Source
from postroom.connections import sqlite3_transactions

URL = os.environ["RABBITMQ_URL"]
app = Postroom(Settings(store="sqlite:///shop.db", broker=URL))
begin = sqlite3_transactions("shop.db")
billing = app.consumer("billing", begin=begin, source=Source(queue="events"))
COMMON = {"specversion": "1.0", "source": "/shop", "type": "order.created", "partitionkey": "42"}
STRUCTURED = "application/cloudevents+json"
lines, webhook_lines = [], []


@billing.on("order.created")
def created(event):
    subject = event.headers["ce-subject"]
    lines.append(
        f"created: {event.id}, key {event.key}, subject {subject}, payload {event.payload}"
    )


@billing.on("webhook")
def webhook(event):
    webhook_lines.append(f"webhook: {event.id} stays wrapped: {b'specversion' in event.payload}")


def publish(channel):
    def send(body, **properties):
        channel.basic_publish("", "events", body, pika.BasicProperties(**properties))

    def binary(prefix, body, **attributes):
        send(body, headers={prefix + name: text for name, text in (COMMON | attributes).items()})

    binary("cloudEvents:", '{"n": 1}', id="1", subject="binary")
    binary("ce-", '{"n": 1}', id="1", subject="duplicate")
    binary("cloudEvents_", '{"n": 2}', id="1", source="/outlet", subject="another source")
    envelope = json.dumps(COMMON | {"id": "2", "subject": "structured", "data": {"n": 3}})
    send(envelope, content_type=STRUCTURED)
    encoded = json.dumps(COMMON | {"id": "3", "subject": "base64", "data_base64": "AAE="})
    send(encoded, content_type=STRUCTURED)
    send(envelope, content_type=STRUCTURED, type="webhook", message_id="w-1")
    send(f"[{envelope}]", content_type="application/cloudevents-batch+json")
    send("{", content_type=STRUCTURED)
    send(json.dumps(COMMON), content_type=STRUCTURED)  # without an id


async def main():
    with pika.BlockingConnection(pika.URLParameters(URL.partition("?")[0])) as connection:
        channel = connection.channel()
        channel.queue_declare("events", durable=True, arguments={"x-single-active-consumer": True})
        publish(channel)
    dead = "select id from postroom_outbox where state = 'dead'"
    async with app:
        await app.store.migrate()
        async with app.running_consumer(billing):
            await eventually(lambda: len(lines + webhook_lines + sql("shop.db", dead)) >= 8)
    print(*lines, *webhook_lines, sep="\n")
    print("dead:", len(sql("shop.db", dead)))


asyncio.run(main())
