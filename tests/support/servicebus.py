"""Entities of one test's own in the Service Bus stand-in, managed through the bare SDK."""

from contextlib import AsyncExitStack, asynccontextmanager
from datetime import timedelta
from urllib.parse import parse_qs, urlsplit
from uuid import uuid4

from azure.servicebus.aio import ServiceBusClient

from postroom.drivers import open_broker
from postroom.lab.servers.servicebus import Control
from postroom.lab.servers.servicebus.access import connection_string
from postroom.lab.servers.servicebus.administration import administration
from postroom.message import Message

TIMEOUT = timedelta(seconds=20)


class Bus:
    """A topic name that is unique to one test, and clients that are closed after it."""

    def __init__(self, url, stack):
        parts = urlsplit(url)
        self.url, self.port, self.stack = url, parts.port, stack
        management = self.management = int(parse_qs(parts.query)["management"][0])
        self.control = Control(management)
        self.topic = f"orders-{uuid4().hex[:12]}"
        self.path = f"{self.topic}/subscriptions/billing"
        self.admin = stack.enter_context(administration(management))

    def connection_string(self, policy="root", port=None):
        return connection_string(port or self.port, policy)

    def create(self, suffix="", *, topic=None, **subscription):
        """Create a topic with the subscription `billing`, and record what arrives."""
        name = self.topic + suffix
        self.control.record(name)
        self.admin.create_topic(name, **(topic or {}))
        self.admin.create_subscription(
            name, "billing", **{"requires_session": True, **subscription}
        )
        return name

    async def broker(self, policy="root", *, port=None, url=None, **options):
        broker = open_broker(url or self.connection_string(policy, port), **options)
        self.stack.push_async_callback(broker.close)
        await broker.open()
        return broker

    async def sdk(self):
        client = ServiceBusClient.from_connection_string(self.connection_string(), retry_total=0)
        return await self.stack.enter_async_context(client)

    def message(self, name, key=None, **fields):
        given = {"type": "shop.order-placed", "payload": b"{}", "topic": self.topic, **fields}
        return Message(id=name, key=key, **given)

    def arrived(self, suffix=""):
        return [one.message_id for one in self.control.arrivals(self.topic + suffix)]

    def held(self):
        return self.control.messages(self.path)

    def counters(self):
        return self.control.counters(self.topic)


@asynccontextmanager
async def bus_on(url):
    async with AsyncExitStack() as stack:
        yield Bus(url, stack)


async def attempt(broker, *messages, timeout=TIMEOUT):
    """Publish; return each message's error class, or None if it was confirmed."""
    return [result and type(result) for result in await broker.publish(messages, timeout=timeout)]


async def publish(broker, *messages):
    assert list(await broker.publish(messages, timeout=TIMEOUT)) == [None] * len(messages)
