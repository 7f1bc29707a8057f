"""An application whose tasks get stuck; the tests copy it, and run it as `shop`."""

import asyncio
import logging
import os
import subprocess
import threading
import time
from contextlib import suppress
from pathlib import Path

from prometheus_client import Gauge
from sqlalchemy import create_engine, text

from postroom import Backoff, Postroom, RetryPolicy

LIMIT = os.environ.get("LIMIT")
app = Postroom.from_url(os.environ["DATABASE"])
app.consumer("tasks", broker=None, concurrency=12, retry=RetryPolicy(max_attempts=1))
reader = create_engine(os.environ["DATABASE"], pool_size=0)
log = logging.getLogger("shop")
log.addHandler(logging.FileHandler(os.devnull))
log.propagate = False

if "INSTRUMENTED" in os.environ:
    import instrumentation  # noqa: F401
if "GAUGE" in os.environ:
    Gauge("answer", "A constant.").set_function(lambda: 42)


def note(name, value=None):
    with Path(name).open("a") as file:
        print(value or os.getpid(), file=file)


def spin():
    while True:
        time.sleep(0.01)


@app.task(transaction=False)
def quick():
    note("quick")


@app.task(transaction=False, time_limit=LIMIT)
def hang():
    note("started")
    threading.Event().wait()


@app.task(transaction=False, time_limit=LIMIT)
def keep_lock(logger: str):
    """Leave the locks as an exception does that arrives just after `acquire`."""
    note("started")
    with suppress(BaseException):
        spin()
    for handler in logging.getLogger(logger).handlers or logging.root.handlers:
        handler.acquire()
    threading.Event().wait()


@app.task(transaction=False)
def chatter():
    note("chatter")
    while not Path("release").exists():
        log.warning("still here")
        time.sleep(0.01)


@app.task(transaction=False, time_limit=LIMIT)
def clean_up():
    try:
        spin()
    finally:
        for _ in range(15):
            time.sleep(0.1)
        note("cleaned")


@app.task(transaction=False, timeout=1, retry=RetryPolicy(backoff=Backoff(initial=0.01)))
async def send(name: str):
    def request():
        if not Path("requested").exists():
            note("requested")
            time.sleep(4)
        note("effects", name)

    await asyncio.to_thread(request)


def work(context, session, number, seconds):
    """Log, query and run programs; two calls in three ignore the request to stop."""
    note("started", f"{number}:{os.getpid()}")
    note("programs", subprocess.Popen(["/bin/sleep", str(seconds)]).pid)
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if number % 3 == 0:
            context.raise_if_cancelled()
        for _ in range(100):
            log.warning("call %d", number)
        with suppress(Exception):
            session.execute(text("select count(*) from ledger"))
        subprocess.run(["/bin/sleep", "0.1"], check=False)


@app.task
def record(context, number: int):
    context.connection.execute(text("insert into ledger values (:n)"), {"n": number})


def in_transaction(context, number: int, seconds: float):
    context.connection.execute(text("insert into ledger values (:n)"), {"n": number})
    work(context, context.connection, number, seconds)


def work_with_reader(context, number, seconds):
    with reader.connect() as connection:
        work(context, connection, number, seconds)


def in_call(context, number: int, seconds: float):
    record.defer(context, number)
    work_with_reader(context, number, seconds)


async def in_coroutine(context, number: int, seconds: float):
    await record.defer(context, number)
    await asyncio.to_thread(work_with_reader, context, number, seconds)


def declare(suffix, time_limit):
    return [
        app.task(
            name=f"{function.__name__}_{suffix}",
            transaction=function is in_transaction,
            time_limit=time_limit,
        )(function)
        for function in (in_transaction, in_call, in_coroutine)
    ]


limited = declare("limited", LIMIT)
unlimited = declare("unlimited", None)
