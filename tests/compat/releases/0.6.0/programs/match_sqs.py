"""On SQS, a message's type is an attribute, else its SNS topic's name, else its queue's.

docs/drivers/sqs.md: "Their topic and default type is the name of the SNS topic in their envelope,
or else that of the queue, without `.fifo`."
docs/drivers/sqs.md: "The id is the attribute `postroom-id`, that of MassTransit or NServiceBus with
the default `ids`, or else the `MessageId` of SNS or SQS."
docs/drivers/sqs.md: "The type is the attribute `postroom-type`, or else the topic. On FIFO queues,
`MessageGroupId` is the key."
Servers: sqs

Expected output:

    by_queue: plain, id SQS_ID, key 42
    by_topic: from SNS, id sns-1, key 42
    by_type: typed, id o-1, key 42
    by_queue: from NServiceBus, id n-1, key 42
"""

import asyncio
import json
import os
from urllib.parse import parse_qs, urlsplit
from uuid import uuid4

import boto3
from shell import eventually

from postroom import Postroom, Settings, Source
from postroom.connections import sqlite3_transactions

URL, NAME = urlsplit(os.environ["SQS_URL"]), f"orders-{uuid4().hex}"
sqs = boto3.client(
    "sqs",
    region_name=URL.hostname,
    endpoint_url=parse_qs(URL.query)["endpoint"][0],
    aws_access_key_id=URL.username,
    aws_secret_access_key=URL.password,
)
app = Postroom(Settings(store="sqlite:///shop.db", broker=URL.geturl()))
source = Source(queue=f"{NAME}.fifo")
billing = app.consumer("billing", begin=sqlite3_transactions("shop.db"), source=source)
ENVELOPE = {
    "Type": "Notification",
    "MessageId": "sns-1",
    "TopicArn": "arn:aws:sns:us-east-1:000000000000:payments.fifo",
    "Message": '"from SNS"',
}
lines = []


def register(handler, name):
    @billing.on(name, into=str)
    def record(text, context):
        lines.append(f"{handler}: {text}, id {context.message.id}, key {context.message.key}")


def send(queue_url, body, attributes):
    return sqs.send_message(
        QueueUrl=queue_url,
        MessageBody=json.dumps(body),
        MessageGroupId="42",
        MessageDeduplicationId=uuid4().hex,
        MessageAttributes={
            name: {"DataType": "String", "StringValue": text} for name, text in attributes.items()
        },
    )["MessageId"]


async def main(queue_url):
    for handler, name in {"by_queue": NAME, "by_topic": "payments", "by_type": "paid"}.items():
        register(handler, name)
    sqs_id = send(queue_url, "plain", {})
    send(queue_url, ENVELOPE, {})
    send(queue_url, "typed", {"postroom-type": "paid", "postroom-id": "o-1"})
    send(queue_url, "from NServiceBus", {"NServiceBus.MessageId": "n-1"})
    async with app:
        await app.store.migrate()
        async with app.running_consumer(billing):
            await eventually(lambda: len(lines) == 4)
    print("\n".join(lines).replace(sqs_id, "SQS_ID"))


queue = sqs.create_queue(QueueName=source.queue, Attributes={"FifoQueue": "true"})
try:
    asyncio.run(main(queue["QueueUrl"]))
finally:
    sqs.delete_queue(QueueUrl=queue["QueueUrl"])
