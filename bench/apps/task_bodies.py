"""The work of a task that gets no transaction from its queue."""

import os

from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import sessionmaker

from bench.apps.orm import Effect, async_engine, sync_engine
from bench.apps.workload import CALLS_FILE, Workload

workload = Workload.from_environment()
is_sync = workload.stack == "sync"
engine = sync_engine(workload) if is_sync else async_engine(workload)
_sessions = sessionmaker(engine) if is_sync else async_sessionmaker(engine)
_calls = os.open(CALLS_FILE, os.O_WRONLY | os.O_APPEND | os.O_CREAT)


def work(number: int) -> None:
    """Commit one row, or only count the call."""
    if workload.is_empty:
        os.write(_calls, b".")
        return
    with _sessions.begin() as session:
        session.add(Effect(n=number))


async def work_async(number: int) -> None:
    """Commit one row, or only count the call."""
    if workload.is_empty:
        os.write(_calls, b".")
        return
    async with _sessions.begin() as session:
        session.add(Effect(n=number))
