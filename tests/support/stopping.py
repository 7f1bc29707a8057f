"""Workers that stop their handlers, and the processes that those start."""

import asyncio
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import psutil
import pytest

from postroom import Postroom, RetryPolicy
from tests.tasks.conftest import engine_url

ONCE = RetryPolicy(max_attempts=1)
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists children")
COMMAND = [sys.executable, "-m", "postroom", "--app", "shop:app"]


def application(url, **options):
    app = Postroom.from_url(engine_url(url), broker="memory:")
    app.consumer("tasks", broker=None, poll=0.05, retry=ONCE, **{"concurrency": 1, **options})
    return app


@asynccontextmanager
async def working(app):
    stop = asyncio.Event()
    async with app:
        await app.store.migrate()
        worker = asyncio.create_task(app.run_consumer(app.consumers[0], stop))
        try:
            yield
        finally:
            stop.set()
            await worker


def pids(name):
    return Path(name).read_text().split() if Path(name).exists() else []


def is_running(pid):
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False
