"""After a failover, the workers of a consumer decide together whether it must pause."""

import asyncio
from dataclasses import replace

import pytest

from postroom import Consumer, Message
from postroom.brokers.memory import MemoryBroker
from postroom.stores.memory import MemoryStore
from tests.operations.system import DAY
from tests.support.waiting import until


class Billing:
    """Workers on a memory store whose server can be replaced."""

    def __init__(self):
        self.store, self.broker = MemoryStore(), MemoryBroker()
        self.tables = self.store._tables
        self.tables.server = "old"
        self.billed = []
        self.stop = asyncio.Event()
        self.workers = []

    async def start(self, **options):
        consumer = Consumer(
            "billing", begin=self.store.begin, store=self.store, lease=0.6, **options
        )

        @consumer.on("order")
        async def bill(message, _context):
            self.billed.append(message.id)

        self.workers.append(asyncio.create_task(consumer.run(self.broker, self.stop)))
        await until(self.have_started)

    async def have_started(self):
        alive = [worker for worker in await self.store.workers() if worker.is_alive]
        return len(alive) >= len(self.workers) and await self.store.server_records()

    async def bill(self, name):
        await self.broker.publish(
            [Message(id=name, type="order", topic="order", payload=b"")], timeout=DAY
        )
        await until(lambda: name in self.billed)

    async def fail_over(self):
        """Return the causes of the pauses, once the change is recorded."""

        async def is_recorded():
            return (await self.store.server_records())[0].server == "new"

        self.tables.server = "new"
        await until(is_recorded)
        return [pause.cause for pause in await self.store.pauses()]


@pytest.fixture
async def billing():
    billing = Billing()
    await billing.store.open()
    await billing.store.migrate()
    await billing.broker.open()
    yield billing
    billing.stop.set()
    await asyncio.gather(*billing.workers)


async def test_workers_that_find_their_messages_go_on(billing):
    await billing.start()
    await billing.start()
    await billing.bill("1")

    assert await billing.fail_over() == []
    await billing.bill("2")

    assert billing.billed == ["1", "2"]


@pytest.mark.parametrize(("on_failover", "causes"), [("check", ["failover"]), ("continue", [])])
async def test_a_lost_commit_pauses_all_workers_until_a_resume(billing, on_failover, causes):
    await billing.start(on_failover=on_failover)
    await billing.bill("1")
    await until(lambda: billing.tables.inbox.pop(("billing", "1"), None))

    assert await billing.fail_over() == causes
    await billing.store.resume("inbox:billing", actor="ann", reason="")
    await billing.start(on_failover=on_failover)
    await billing.bill("2")

    assert await billing.store.pauses() == []


@pytest.mark.parametrize(("state", "causes"), [("running", ["failover"]), ("stopped", [])])
async def test_a_worker_that_cannot_answer_must_have_stopped_cleanly(billing, state, causes):
    await billing.start()
    (worker,) = await billing.store.workers()
    await billing.store.record_worker(replace(worker, name="gone", state=state), forget=())

    assert await billing.fail_over() == causes
