"""Run an application in the test's process until its work is done."""

from contextlib import AsyncExitStack

from postroom import Query, State
from tests.support.waiting import until


async def drain(app):
    """Run an open application's relay and consumers until nothing is ready or in flight."""
    names = {consumer.name for consumer in app.consumers if consumer.broker}

    async def has_ready_rows():
        return bool(await app.store.find(Query(states=[State.READY]), limit=1))

    async def is_empty():
        if await has_ready_rows():
            return False
        queues = [queue for queue in await app.broker.queues() if queue.group] if names else []
        if names - {queue.group for queue in queues} or any(q.ready or q.out for q in queues):
            return False
        return not await has_ready_rows()  # a consumer may have stored a message meanwhile

    async with AsyncExitStack() as stack:
        await stack.enter_async_context(app.running_relay())
        for consumer in app.consumers:
            await stack.enter_async_context(app.running_consumer(consumer))
        await until(is_empty)
