"""Postroom replaces the consumer of a plain Spring AMQP producer."""

import asyncio
import subprocess
from pathlib import Path

import pytest

from postroom import Source
from postroom.lab.servers import java
from tests.brokers.rabbitmq.fixtures import old_consumer, restricted
from tests.support import postgresql
from tests.support.rabbitmq import sandbox
from tests.support.servers import missing, needed, postgresql_servers, rabbitmq_servers
from tests.support.takeover import Service, take_over
from tests.support.waiting import until

pytestmark = [pytest.mark.soak, pytest.mark.crash, pytest.mark.timeout(900)]

PRODUCER = Path(__file__).parent / "com/example/OrderProducer.java"
QUEUE = "billing.orders"


class StaggeredService(Service):
    """Starts a further worker only while another one is active.

    A quorum queue cannot refuse a second consumer, so two that subscribe at the same moment can
    reorder keys. docs/drivers/rabbitmq.md states that limit.
    """

    _started = 0

    def start_worker(self):
        super().start_worker()
        self._started += 1
        self.wait_for(1)
        self._wait_for_log("is standing by", times=self._started - 1)

    def kill_active_worker(self):
        super().kill_active_worker()
        self._wait_for_log("has taken over", times=self._started - 1)

    def _wait_for_log(self, text, *, times):
        asyncio.run(until(lambda: self.log().count(text) >= times))


async def consume(url, count):
    """Stop with Spring's default prefetch of unacknowledged messages."""
    async with old_consumer(url, QUEUE, prefetch=250) as consumer:
        bodies = [await consumer.handle() for _ in range(count)]
        for _ in range(250):
            await consumer.deliveries.get()
        return bodies


@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
@pytest.mark.parametrize("server", needed(postgresql_servers()[:1], "PostgreSQL"))
@pytest.mark.parametrize("rabbit", needed(rabbitmq_servers(), "RabbitMQ"))
@pytest.mark.one_case
def test_killed_workers_take_over_a_queue(tmp_path, rabbit, server, queue_type):
    libraries = java.installed("spring-amqp-*/spring-rabbit-*.jar")
    if libraries is None:
        missing("Spring AMQP")

    def send(events):
        lines = "".join(f"{event.type} {event.id} {event.key}\n" for event in events)
        command = java.command(libraries, str(PRODUCER), vhost.url, queue_type)
        subprocess.run(command, input=lines, text=True, check=True, timeout=120)

    with (
        postgresql.database(server.url) as database,
        sandbox(rabbit.url) as vhost,
        restricted(vhost, read=f"^{QUEUE}$") as url,
    ):
        create = StaggeredService if queue_type == "quorum" else Service
        service = create(tmp_path, database=database, broker=url, source=Source(queue=QUEUE))
        take_over(service, send=send, consume=lambda count: asyncio.run(consume(vhost.url, count)))

    assert "is standing by" in service.log()
