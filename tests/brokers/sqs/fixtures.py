"""Queues and topics of one test's own, and faults that are injected through the SDK's events."""

import json
from collections import defaultdict
from copy import deepcopy
from datetime import timedelta
from functools import cache
from types import SimpleNamespace
from uuid import uuid4

import boto3
import botocore.session
from botocore.loaders import Loader

from postroom.brokers.sqs import SqsBroker
from postroom.message import Message

TIMEOUT = timedelta(seconds=60)
SECOND = timedelta(seconds=1)
_loader = cache(Loader)


def new_session(token=None):
    core = botocore.session.get_session()
    core.register_component("data_loader", _loader())
    return boto3.Session("test", "dummy-secret", token, "us-east-1", botocore_session=core)


class Account:
    def __init__(self, url, stack, **defaults):
        self.endpoint, self.stack = url.partition("endpoint=")[2], stack
        self.prefix = f"t{uuid4().hex[:10]}-"
        self.defaults = {"prefix": self.prefix, "wait_time": 0 * SECOND, **defaults}
        self.session = new_session()
        self.sqs = self.session.client("sqs", endpoint_url=self.endpoint)
        self.sns = self.session.client("sns", endpoint_url=self.endpoint)
        stack.callback(self.sqs.close)
        stack.callback(self.sns.close)
        self.requests = defaultdict(list)
        """The parameters of the brokers' requests, by operation."""
        self.before, self.after = {}, {}
        """By operation: a function of the parameters that may answer, or one of the response."""
        self.session.events.register("provide-client-params", self._record)
        self.session.events.register("before-call", self._answer)
        self.session.events.register("after-call", self._change)

    def _record(self, params, model, context, **_):
        self.requests[model.name].append(deepcopy(params))
        context["answer"] = self.before.get(model.name, lambda _: None)(params)

    def _answer(self, context, **_):
        return context["answer"]

    def _change(self, parsed, model, **_):
        self.after.get(model.name, lambda _: None)(parsed)

    async def broker(self, *groups, topics=("orders",), **options):
        """Return an open broker, after creating the topology of these groups."""
        options = {"endpoint": self.endpoint, "session": self.session, **self.defaults, **options}
        broker = SqsBroker("sqs://us-east-1", **options)
        self.stack.push_async_callback(broker.close)
        await broker.open()
        if groups:
            await broker.apply_topology(dict.fromkeys(groups, topics))
        return broker

    def url(self, queue):
        return self.sqs.get_queue_url(QueueName=self.prefix + queue)["QueueUrl"]

    def attributes(self, queue):
        reply = self.sqs.get_queue_attributes(QueueUrl=self.url(queue), AttributeNames=["All"])
        return reply["Attributes"]

    def configure(self, queue, **attributes):
        self.sqs.set_queue_attributes(QueueUrl=self.url(queue), Attributes=attributes)

    def topic_arn(self, topic):
        return f"arn:aws:sns:us-east-1:123456789012:{self.prefix}{topic}"

    def subscription(self, topic):
        reply = self.sns.list_subscriptions_by_topic(TopicArn=self.topic_arn(topic))
        return reply["Subscriptions"][0]["SubscriptionArn"]

    def take_all(self, queue="orders.fifo"):
        """Receive and delete everything with the bare SDK; return the message ids."""
        url, ids = self.url(queue), []
        while batch := self.sqs.receive_message(
            QueueUrl=url, MaxNumberOfMessages=10, MessageAttributeNames=["All"]
        ).get("Messages"):
            for raw in batch:
                ids.append(json.loads(raw["MessageAttributes"]["postroom"]["StringValue"])["id"])
                self.sqs.delete_message(QueueUrl=url, ReceiptHandle=raw["ReceiptHandle"])
        return ids


def error(code, status=400, text=""):
    """Return a hook that answers with an error of the service."""
    reply = {
        "Error": {"Code": code, "Message": text},
        "ResponseMetadata": {"HTTPStatusCode": status},
    }
    return lambda _: (SimpleNamespace(status_code=status), reply)


def cut(_):
    raise botocore.exceptions.ConnectionClosedError(endpoint_url="")


def on_calls(numbers, hook):
    """Apply a hook only to these calls, counted from 1."""
    calls = iter(range(1, 10**9))
    return lambda argument: hook(argument) if next(calls) in numbers else None


def message(name, key=None, **fields):
    given = {"type": "shop.order-placed", "payload": b"{}", "topic": "orders", **fields}
    return Message(id=name, key=key, **given)


def text_attributes(values):
    return {name: {"DataType": "String", "StringValue": text} for name, text in values.items()}


def subscribe(broker, group="billing", topics=("orders",), prefetch=10):
    return broker.subscribe(topics, group=group, prefetch=prefetch)


async def attempt(broker, *messages, timeout=TIMEOUT):
    """Publish; return each message's error class, or None if it was confirmed."""
    return [result and type(result) for result in await broker.publish(messages, timeout=timeout)]


async def publish(broker, *messages):
    assert list(await broker.publish(messages, timeout=TIMEOUT)) == [None] * len(messages)
