"""Read, write and restore SQS queues and SNS topics with boto3 alone; see `wire.py`."""

import json
from datetime import timedelta

from postroom.brokers.sqs import SqsBroker
from tests.brokers.sqs.fixtures import new_session
from tests.compat.wire_site import GROUP, Site

_QUEUE_SETTINGS = (
    "FifoQueue",
    "DeduplicationScope",
    "FifoThroughputLimit",
    "MessageRetentionPeriod",
    "Policy",
)
_FIFO_FIELDS = ("MessageGroupId", "MessageDeduplicationId")
_TOPIC = "shop.order-placed"
_TOPIC_IN_AWS = "shop-order-placed-1a511f493a"
_ACCOUNT = "123456789012"


def _subset(mapping, names):
    return {name: mapping[name] for name in names if name in mapping}


class Sqs(Site):
    """The topic is a queue."""

    default_url = "sqs://us-east-1?queues=*"
    restores_entities = True
    queues = ("*",)
    queue = _TOPIC_IN_AWS
    suffix = ".fifo"

    def __init__(self, url, stack):
        super().__init__(url, stack)
        self.topic = _TOPIC
        self.endpoint = url.partition("endpoint=")[2]
        self.session = new_session()
        self.sqs = self.client("sqs")

    def client(self, service):
        client = self.session.client(service, endpoint_url=self.endpoint)
        self.stack.callback(client.close)
        return client

    def broker(self):
        return SqsBroker(
            "sqs://us-east-1",
            session=self.session,
            endpoint=self.endpoint,
            account=_ACCOUNT,
            prefix=f"{self.name}-",
            queues=self.queues,
            fifo=bool(self.suffix),
            wait_time=timedelta(0),
        )

    def queue_url(self, *, dead):
        name = f"{self.name}-{self.queue}{'-dead' * dead}{self.suffix}"
        return self.sqs.get_queue_url(QueueName=name)["QueueUrl"]

    def queue_urls(self):
        return sorted(self.sqs.list_queues(QueueNamePrefix=self.name).get("QueueUrls", ()))

    async def entities(self):
        queues = {}
        for url in self.queue_urls():
            settings = self.sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])
            queues[url.rpartition("/")[2]] = {
                "Attributes": _subset(settings["Attributes"], _QUEUE_SETTINGS),
                "tags": self.sqs.list_queue_tags(QueueUrl=url).get("Tags", {}),
            }
        return {"queues": queues}

    async def restore(self, layout):
        for name, settings in layout["queues"].items():
            self.sqs.create_queue(QueueName=name, **settings)

    async def read(self, count, *, dead):
        url = self.queue_url(dead=dead)
        received = self.sqs.receive_message(
            QueueUrl=url,
            MaxNumberOfMessages=10,
            MessageAttributeNames=["All"],
            MessageSystemAttributeNames=["All"],
        )["Messages"]
        assert len(received) == count
        for message in received:
            self.sqs.change_message_visibility(
                QueueUrl=url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0
            )
        # Different message groups have no order.
        messages = [self.raw_message(message, dead=dead) for message in received]
        return sorted(messages, key=lambda raw: raw["payload"])

    def raw_message(self, message, *, dead):
        body, attributes = self.content(message, dead=dead)
        # Parsed, so that a later release can add keys.
        attributes["postroom"]["StringValue"] = json.loads(attributes["postroom"]["StringValue"])
        return {
            "dead": dead,
            **_subset(message["Attributes"], _FIFO_FIELDS),
            "attributes": attributes,
            "payload": body.encode().hex(),
        }

    def content(self, message, **_):
        attributes = {
            name: {"DataType": value["DataType"], "StringValue": value["StringValue"]}
            for name, value in message["MessageAttributes"].items()
        }
        assert "postroom" in attributes, f"the attribute `postroom` is gone: {sorted(attributes)}"
        return message["Body"], attributes

    async def write(self, raw):
        metadata = raw["attributes"]["postroom"]
        packed = metadata | {"StringValue": json.dumps(metadata["StringValue"])}
        self.send(
            bytes.fromhex(raw["payload"]).decode(),
            dead=raw["dead"],
            MessageAttributes=raw["attributes"] | {"postroom": packed},
            **_subset(raw, _FIFO_FIELDS),
        )

    def send(self, body, *, dead, **fields):
        self.sqs.send_message(QueueUrl=self.queue_url(dead=dead), MessageBody=body, **fields)

    async def remove(self):
        for url in self.queue_urls():
            self.sqs.delete_queue(QueueUrl=url)


class Sns(Sqs):
    """The group's queue is subscribed to the topic."""

    default_url = "sqs://us-east-1"
    queues = ()
    queue = GROUP

    def __init__(self, url, stack):
        super().__init__(url, stack)
        self.sns = self.client("sns")
        self.topic_name = f"{self.name}-{_TOPIC_IN_AWS}{self.suffix}"
        self.topic_arn = f"arn:aws:sns:us-east-1:{_ACCOUNT}:{self.topic_name}"

    async def entities(self):
        topic = self.sns.get_topic_attributes(TopicArn=self.topic_arn)["Attributes"]
        (listed,) = self.sns.list_subscriptions_by_topic(TopicArn=self.topic_arn)["Subscriptions"]
        reply = self.sns.get_subscription_attributes(SubscriptionArn=listed["SubscriptionArn"])
        return await super().entities() | {
            "topic": {"Name": self.topic_name, "Attributes": _subset(topic, ["FifoTopic"])},
            "subscription": {
                "TopicArn": listed["TopicArn"],
                "Protocol": listed["Protocol"],
                "Endpoint": listed["Endpoint"],
                "Attributes": {"RawMessageDelivery": reply["Attributes"]["RawMessageDelivery"]},
            },
        }

    async def restore(self, layout):
        await super().restore(layout)
        self.sns.create_topic(**layout["topic"])
        self.sns.subscribe(**layout["subscription"])

    def content(self, message, *, dead):
        """Remove the envelope, which is the service's format. Dead letters do not pass SNS."""
        if dead:
            return super().content(message)
        envelope = json.loads(message["Body"])
        attributes = {
            name: {"DataType": value["Type"], "StringValue": value["Value"]}
            for name, value in envelope["MessageAttributes"].items()
        }
        return super().content({"Body": envelope["Message"], "MessageAttributes": attributes})

    def send(self, body, *, dead, **fields):
        if dead:
            super().send(body, dead=dead, **fields)
        else:
            self.sns.publish(TopicArn=self.topic_arn, Message=body, **fields)

    async def remove(self):
        self.sns.delete_topic(TopicArn=self.topic_arn)
        await super().remove()


class StandardSqs(Sqs):
    default_url = "sqs://us-east-1?queues=*&fifo=false"
    suffix = ""


class StandardSns(Sns):
    default_url = "sqs://us-east-1?fifo=false"
    suffix = ""
