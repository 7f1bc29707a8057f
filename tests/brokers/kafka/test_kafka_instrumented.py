"""An instrumented Kafka client does not change a message's trace context."""

import subprocess
import sys

import pytest

PROGRAM = """
import asyncio, sys
from datetime import timedelta
import confluent_kafka

class Instrumented(confluent_kafka.Producer):
    def produce(self, *args, headers, **options):
        super().produce(*args, headers=[*headers, ("traceparent", b"new")], **options)

confluent_kafka.Producer = Instrumented  # as opentelemetry-instrument does, before any import

from postroom import Message
from postroom.brokers.kafka import KafkaBroker

async def main(url, name):
    broker = KafkaBroker(url, declare=True, partitions=1)
    await broker.open()
    sent = Message(type="order", topic=name, payload=b"{}", headers={"traceparent": "original"})
    async with broker.subscribe([name], group=name, prefetch=1) as deliveries:
        assert not any(await broker.publish([sent], timeout=timedelta(seconds=30)))
        print((await anext(deliveries)).message.headers["traceparent"])
    await broker.close()

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.soak
def test_the_trace_of_the_put_continues(kafka_url, prefix):
    command = [sys.executable, "-c", PROGRAM, kafka_url, prefix]

    assert subprocess.check_output(command, text=True, timeout=90) == "original\n"
