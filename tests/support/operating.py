"""Prepare rows and consumers for an operator's queries and changes."""

import asyncio
from contextlib import asynccontextmanager

from postroom import Message, Postroom
from postroom.operations import Operations
from postroom.store import Kept
from tests.support.dead_letters import write


def seen(log, kind):
    return [event for event in log if isinstance(event, kind)]


@asynccontextmanager
async def running(run, *arguments):
    stop = asyncio.Event()
    task = asyncio.create_task(run(*arguments, stop))
    try:
        yield
    finally:
        stop.set()
        await asyncio.wait_for(task, 60)


def keep(system, outcome, count=1, *, file="shop.db", consumer="billing", **fields):
    messages = [Message(type="order", payload=b"{}", **fields) for _ in range(count)]
    write(system, system.postroom.store.keep([Kept(consumer, m, outcome) for m in messages]), file)
    return [one.id for one in messages]


@asynccontextmanager
async def operating(app):
    async with Postroom(app.settings) as operator:
        yield Operations(operator)
