"""One consumer on a real broker, for the tests of messages that the broker deletes."""

import asyncio
from contextlib import asynccontextmanager
from datetime import timedelta

from postroom import Consumer, Message, Postroom
from postroom.operations import Operations
from postroom.operations.notices import counted
from postroom.policies.retry import Backoff
from postroom.settings import Settings
from postroom.stores.memory import MemoryStore
from tests.support.waiting import until

SOON = Backoff(initial=timedelta(milliseconds=20), maximum=timedelta(milliseconds=50))


class Shop:
    """A consumer `billing` of one topic; a subclass knows how its broker deletes messages."""

    def __init__(self, broker, topic):
        self.broker, self.topic = broker, topic
        self.store = MemoryStore()
        self.app = Postroom(Settings(store="memory:"), store=self.store, broker=broker)
        self.handled = []
        self.sent = 0
        self.declare()

    def declare(self, **options):
        store = self.store
        self.consumer = Consumer("billing", begin=store.begin, store=store, probe=SOON, **options)
        self.consumer.on(self.topic)(self.handle)

    def handle(self, message, _context):
        if message.key == "failing":
            raise ValueError("it fails")
        self.handled.append(message.id)

    async def send(self, count, *, topic=None, key=None):
        numbers = [str(number) for number in range(self.sent, self.sent + count)]
        self.sent += count
        name = topic or self.topic
        messages = [
            Message(id=number, type=name, topic=name, key=key, payload=b"{}") for number in numbers
        ]
        assert not any(await self.broker.publish(messages, timeout=timedelta(seconds=20)))
        return numbers

    @asynccontextmanager
    async def running(self):
        stop = asyncio.Event()
        task = asyncio.create_task(self.app.run_consumer(self.consumer, stop))
        try:
            yield
        finally:
            stop.set()
            await task

    async def pass_one(self):
        """Send a message to the running consumer, and wait for its effect."""
        (message_id,) = await self.send(1)
        await until(lambda: message_id in self.handled)

    async def consume_one(self):
        async with self.running():
            await self.pass_one()

    async def losses(self, *, named=True):
        status = await Operations(self.app).status(*([self.consumer] if named else []))
        return [finding.problem for finding in status.findings if "deleted" in finding.problem]

    async def possible_losses(self, *, named=True):
        status = await Operations(self.app).status(*([self.consumer] if named else []))
        return [gap.count for gap in status.gaps if gap.group == "billing" and not gap.is_certain]

    def loss_of(self, count):
        return [f"the broker deleted {counted(count, 'unread message')} of {self.topic}"]

    async def recorded(self):
        return [
            record.count for record in await self.store.audit(limit=9) if record.action == "gap"
        ]

    async def doctor_warnings(self):
        report = await Operations(self.app).checks(self.consumer)
        assert not report.findings
        return [warning.problem for warning in report.warnings]


@asynccontextmanager
async def opened(shop):
    async with shop.app:
        await shop.broker.apply_topology({"billing": [shop.topic]})
        yield shop
