"""The textbook relay: a trigger notifies, and one transaction marks, publishes and commits.

It has no lanes, retries or checks for a failover.
"""

import asyncio

import aio_pika
import asyncpg
import uvloop

from bench.apps.workload import Workload

_BATCH = 500
_MARK = """
update textbook_outbox set sent = true
where seq in (
    select seq from textbook_outbox where not sent order by seq limit 500 for update skip locked
)
returning seq, payload
"""


async def _relay(workload: Workload) -> None:
    database = await asyncpg.connect(workload.database)
    listener = await asyncpg.connect(workload.database)
    broker = await aio_pika.connect(workload.broker)
    channel = await broker.channel(publisher_confirms=True)
    has_rows = asyncio.Event()
    await listener.add_listener("textbook_outbox", lambda *_: has_rows.set())

    async def publish(payload: bytes) -> None:
        message = aio_pika.Message(payload, delivery_mode=aio_pika.DeliveryMode.PERSISTENT)
        await channel.default_exchange.publish(message, workload.topic)

    while True:
        has_rows.clear()
        async with database.transaction():
            rows = sorted(map(tuple, await database.fetch(_MARK)))
            await asyncio.gather(*(publish(payload) for _, payload in rows))
        if len(rows) < _BATCH:
            await has_rows.wait()


if __name__ == "__main__":
    uvloop.run(_relay(Workload.from_environment()))
