"""Workers whose handlers hang until a test releases them."""

import asyncio
from contextlib import asynccontextmanager
from datetime import timedelta

LEASE = timedelta(seconds=2)
FAST = {"lease": LEASE, "poll": timedelta(milliseconds=50)}


@asynccontextmanager
async def running(consumer, broker):
    stop = asyncio.Event()
    task = asyncio.create_task(consumer.run(broker, stop))
    try:
        yield task
    except BaseException:
        task.cancel()
        await asyncio.wait((task,), timeout=10)
        raise
    stop.set()
    await task


class Hang:
    """Makes the first call for ann's order 0 wait until it is released."""

    def __init__(self, then=None):
        self.began, self.release, self.then = asyncio.Event(), asyncio.Event(), then

    async def __call__(self, order, _context):
        if (order.customer, order.number) == ("ann", 0) and not self.began.is_set():
            self.began.set()
            await self.release.wait()
            if self.then is not None:
                raise self.then


async def busy_workers(store):
    return [worker for worker in await store.workers() if worker.running]
