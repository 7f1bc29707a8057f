"""The detector sees the clients of brokers, but not Postroom's own use of them."""

from datetime import timedelta
from unittest.mock import AsyncMock

import kombu
import pytest
from sqlalchemy import event, text

from postroom import Message
from postroom.brokers.memory import MemoryBroker
from postroom.testing.dual_writes import DualWriteDetector
from tests.integrations.conftest import simple as place  # noqa: F401
from tests.integrations.conftest import template  # noqa: F401
from tests.support.dual_writes import INSIDE, finds, ordering
from tests.support.engines import engine  # noqa: F401
from tests.support.servers import client

# ruff: noqa: F811
FINDING = f"message to orders {INSIDE}"


def test_a_publish_inside_from_a_hook_and_after_the_commit(engine):
    expected = [
        ("inside", FINDING),
        ("hook", "message to orders is sent from after_commit"),
        ("after", "message to orders is sent after a commit"),
    ]
    with kombu.Connection("memory://") as broker:
        producer = broker.Producer(routing_key="orders")
        with finds(*expected):
            producer.publish("no write so far")
            with ordering(engine) as session:
                producer.publish("inside")
                event.listen(session, "after_commit", lambda _: producer.publish("hook"))
            with engine.connect() as connection:
                connection.execute(text("select 1"))
            producer.publish("after")
        with DualWriteDetector():
            producer.publish("the commit belongs to another test")


@pytest.mark.soak
def test_a_kafka_producer_that_is_older_than_the_block(engine):
    producer = client("confluent_kafka").Producer({"log_level": 0})
    original = type(producer).produce

    with finds(("produce(", FINDING)), ordering(engine):
        producer.produce("orders", b"")

    assert (len(producer), type(producer).produce) == (1, original)
    producer.purge()


@pytest.mark.parametrize("module", ["redis", "redis.asyncio", "valkey"])
def test_redis_streams_and_channels_but_not_the_cache(engine, module):
    pipeline = client(module).Redis().pipeline()  # it is never executed

    with finds(("xadd", FINDING), ("publish", FINDING)), ordering(engine):
        pipeline.set("orders", 1)
        pipeline.xadd("orders", {"id": 1})
        pipeline.publish(channel=b"orders", message="1")


@pytest.mark.soak
def test_sqs_and_sns_under_moto(engine):
    with client("moto").mock_aws():
        aws = client("boto3").Session("test", "test", region_name="us-east-1")
        sqs, sns = aws.client("sqs"), aws.client("sns")
        queue = sqs.create_queue(QueueName="orders")["QueueUrl"]
        topic = sns.create_topic(Name="orders")["TopicArn"]
        with finds(("sqs.", "message to orders"), ("sns.", "message to arn:")), ordering(engine):
            sqs.send_message(QueueUrl=queue, MessageBody="1")
            sns.publish(TopicArn=topic, Message="1")


async def test_nats_but_not_its_acknowledgements(engine):
    connection = client("nats").NATS()
    connection._status = connection.CONNECTED
    connection._send_publish = AsyncMock()

    with finds(("orders", FINDING)), ordering(engine):
        await connection.publish("orders", b"")
        await connection.publish("$JS.ACK.1", b"")


def test_service_bus(engine):
    sdk = client("azure.servicebus")
    address = "Endpoint=sb://localhost;SharedAccessKeyName=a;SharedAccessKey=b"
    sender = sdk.ServiceBusClient.from_connection_string(address).get_queue_sender("orders")

    with finds(("send_messages", FINDING)), ordering(engine):
        sender.send_messages(sdk.ServiceBusMessageBatch())  # an empty batch needs no connection


async def test_a_direct_call_of_a_driver(engine):
    broker = MemoryBroker()
    await broker.open()
    message = Message(type="order", topic="orders", payload=b"")

    with finds(("broker.publish", "message to the memory broker")), ordering(engine):
        await broker.publish([message], timeout=timedelta(seconds=1))

    await broker.close()
