"""An application whose outbox Debezium publishes."""

import asyncio
import os
import sys
from datetime import timedelta
from uuid import uuid4

from confluent_kafka import Consumer as KafkaConsumer
from confluent_kafka import TopicPartition

from postroom import Message
from postroom.operations import Operations
from tests.support.servers import kafka_servers, needed
from tests.support.waiting import until

SERVERS = needed(kafka_servers(), "Kafka")
SETTINGS = """
store = "{store}?schema=Shop-1&prefix=app_"
broker = "{broker}?group_prefix={prefix}&partitions=3"
outbox_name = "007"

[[routes]]
name = "orders"
types = ["order.*"]
topic = "{prefix}orders"
external = true

[[routes]]
name = "mail"
types = ["mail.*"]
topic = "{prefix}orders"
"""


class Shop:
    """An application with an external route and an ordinary one, which share a topic."""

    def __init__(self, postroom, connection, connect, config, sandbox):
        self.postroom, self.connection, self.connect = postroom, connection, connect
        self.config, self.sandbox = config, sandbox
        self.expected, self.handled = [], []

    async def command(self, *arguments, code=0):
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "postroom", "--config", self.config, *arguments),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env={name: text for name, text in os.environ.items() if "POSTROOM" not in name},
        )
        output, errors = await process.communicate()
        assert process.returncode == code, (output, errors)
        return output.decode()

    async def put(self, *messages):
        async with self.connection.transaction():
            self.expected += await self.postroom.outbox.put(self.connection, *messages)

    async def put_orders(self, count):
        for number in range(count):
            await self.put(Message(type="order.placed", payload=b"{}", key=f"k{number % 7}"))

    async def start_connector(self):
        await asyncio.to_thread(self.connect.start, await self.command("debezium"))

    async def kill_connector(self):
        self.connect.kill()
        await until(lambda: self.has_problem("no connector reads"))

    async def has_problem(self, text):
        return text in ((await self.postroom.store.replication_status()).problem or "")

    async def wait_until_handled(self):
        wanted = {one.id for one in self.expected}
        await until(lambda: wanted <= {one.id for one in self.handled}, within=180)

    async def prune(self):
        return await Operations(self.postroom).prune(sent_older_than=timedelta(0)).apply(actor="t")

    def ids_in_kafka(self):
        reader = KafkaConsumer({"bootstrap.servers": self.sandbox.servers, "group.id": uuid4().hex})
        partitions = [TopicPartition(f"{self.sandbox.prefix}orders", n, 0) for n in range(3)]
        try:
            count = sum(reader.get_watermark_offsets(one, 30)[1] for one in partitions)
            reader.assign(partitions)
            return {
                dict(one.headers())["postroom-id"].decode() for one in reader.consume(count, 30)
            }
        finally:
            reader.close()
