"""How a release's programs start processes, wait and read results. It is copied beside each."""

import asyncio
import inspect
import json
import signal
import socket
import sqlite3
import subprocess
import sys
import time
from contextlib import AsyncExitStack, closing, contextmanager
from http.client import HTTPConnection
from urllib.parse import urlsplit

from postroom import Query, State

COMMAND = [sys.executable, "-m", "postroom"]
DEADLINE = 90


def postroom(*arguments, check=True, **options):
    """Run a command to its end, and return its exit code and output."""
    result = subprocess.run(
        [*COMMAND, *arguments],
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        check=False,
        **options,
    )
    sys.stderr.write(result.stdout + result.stderr)
    if check:
        result.check_returncode()
    return result


@contextmanager
def running(*arguments, **options):
    """Start a command such as `run`, and stop it with SIGTERM at the end of the block."""
    options = {"stdout": sys.stderr} | options
    with subprocess.Popen([*COMMAND, *arguments], **options) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGTERM)
            try:
                process.wait(DEADLINE)
            finally:
                process.kill()


def until(condition):
    """Return the first true result of `condition`."""
    deadline = time.monotonic() + DEADLINE
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"the condition was still false after {DEADLINE} seconds")
        time.sleep(0.02)
    return result


async def eventually(condition):
    """Like `until`, on an event loop; `condition` may return an awaitable."""
    deadline = time.monotonic() + DEADLINE
    while True:
        result = condition()
        if result := await result if inspect.isawaitable(result) else result:
            return result
        if time.monotonic() > deadline:
            raise TimeoutError(f"the condition was still false after {DEADLINE} seconds")
        await asyncio.sleep(0.05)


def run_program(*arguments):
    """Run `program.py` with these arguments in another process, and return its exit code."""
    command = [sys.executable, "program.py", *arguments]
    return subprocess.run(command, stdout=sys.stderr, timeout=DEADLINE, check=False).returncode


def sql(path, statement):
    """Commit one statement on a SQLite file, and return the first column of its rows."""
    with closing(sqlite3.connect(path, timeout=DEADLINE)) as connection, connection:
        return [row[0] for row in connection.execute(statement)]


def free_address():
    """Return `HOST:PORT` for `--listen`."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        return f"127.0.0.1:{server.getsockname()[1]}"


def get(url):
    """Return the status and the JSON of an HTTP response; the status is None if there is none."""
    parts = urlsplit(url)
    with closing(HTTPConnection(parts.netloc, timeout=DEADLINE)) as connection:
        try:
            connection.request("GET", parts.path)
            response = connection.getresponse()
        except ConnectionError:
            return None, {}
        return response.status, json.load(response)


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
        await eventually(is_empty)
