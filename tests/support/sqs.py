"""Messages and queues of other SQS producers."""

from postroom import Source
from postroom.brokers.sqs import mapping
from postroom.brokers.sqs.names import Names

NAMES = Names(prefix="", queues=(), fifo=True)
[SOURCE] = NAMES.sources("billing", ["orders", "shop.paid"])
ENVELOPE = {
    "Type": "Notification",
    "MessageId": "sns-1",
    "TopicArn": f"arn:aws:sns:eu-west-1:111122223333:{NAMES.sns_topic('shop.paid')}",
    "Message": "{}",
}


def decode(body, attributes=None):
    raw = {"MessageId": "sqs-1", "Body": body, "MessageAttributes": attributes or {}}
    return mapping.decode(raw, SOURCE)[0]


def create(account, name, *bodies, **attributes):
    is_fifo = name.endswith(".fifo")
    if is_fifo:
        attributes |= {"FifoQueue": "true", "ContentBasedDeduplication": "true"}
    account.sqs.create_queue(QueueName=account.prefix + name, Attributes=attributes)
    url = account.url(name)
    for body in bodies:
        group = {"MessageGroupId": "k"} if is_fifo else {}
        account.sqs.send_message(QueueUrl=url, MessageBody=body, **group)
    return url


async def reader(account, queue, *, broker_retries=False):
    broker = await account.broker(queues=(), declare=True)
    broker.set_source("billing", Source(queue=queue), broker_retries=broker_retries)
    broker.know_topics(["orders"], group="billing")
    return broker
