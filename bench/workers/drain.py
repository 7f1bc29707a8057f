"""One run: fill a new database, start a worker process, and sample its progress."""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AbstractContextManager, AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

import asyncpg
import psutil

from bench.database import opened
from bench.processes import TIMEOUT, peak_megabytes
from bench.report import Result, compared
from bench.workers import peers
from bench.workers.workload import CONSUMER, TYPE, payload
from postroom import Message, Outbox, Route, Routes
from postroom.stores.postgresql import PostgresqlStore

BASELINE = os.environ.get("BENCH_BASELINE")
"""The `src` folder of another commit, which the contestant `baseline` runs."""
_FROM, _TO = 0.2, 0.95
"""The part of the backlog that is timed, which leaves out the start and the last slow messages."""
_SAMPLE_INTERVAL = 0.1
_PUT = 100
_TASK_APP = "bench.workers.task_app"
_CONFIG = f"""
broker = "memory:"
routes = [{{ types = ["{TYPE}"], consumers = ["{CONSUMER}"] }}]
"""


class RunFailed(Exception):
    """A run gave no valid measurement."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Work:
    """The messages and their handler."""

    client: str = "asyncpg"
    keys: int = 1_000
    waits: bool = False
    """Whether the handler first sleeps for 5 ms, or 300 ms for one message in a hundred."""


@dataclass(frozen=True, slots=True)
class Sample:
    """A worker's totals at one moment."""

    seconds: float
    effects: int
    cpu_seconds: float
    peak_megabytes: float
    """Only in the last sample."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """The figures of one run."""

    rate: float
    cpu_micros: float
    """Per message, in the worker's process only."""
    peak_megabytes: float


def summarize(samples: Sequence[Sample], count: int) -> Run:
    """Return the figures of the timed part of a backlog of `count`."""
    first = next(sample for sample in samples if sample.effects >= count * _FROM)
    last = samples[-1]
    effects = last.effects - first.effects
    if not effects:
        raise RunFailed(f"{count:,} messages were handled between two samples; raise --messages")
    return Run(
        rate=effects / (last.seconds - first.seconds),
        cpu_micros=(last.cpu_seconds - first.cpu_seconds) / effects * 1e6,
        peak_megabytes=last.peak_megabytes,
    )


def ratios(
    title: str, runs: Sequence[Run], others: Sequence[Run], goal: float | None
) -> Iterator[Result]:
    """Compare the rate and the CPU time of two contestants, round by round."""
    pairs = list(zip(runs, others, strict=True))
    rates = [(run.rate, other.rate) for run, other in pairs]
    yield compared(title, rates, unit="messages/s", goal=goal, bound="at least")
    micros = [(run.cpu_micros, other.cpu_micros) for run, other in pairs]
    yield compared(f"{title}, CPU", micros, unit="us/message")


async def drain(
    server: str, directory: Path, contestant: str, work: Work, count: int
) -> list[Sample]:
    """Let a contestant handle a backlog. Raises RunFailed if it exits, stalls or repeats."""
    log = directory / "worker.log"
    async with new_database(server) as (url, connection):
        await connection.execute("create table effect (n int)")
        match contestant:
            case "hand-written":
                await peers.fill_hand_written(connection, count)
            case "pgqueuer":
                await peers.fill_pgqueuer(connection, count)
            case "procrastinate":
                await peers.fill_procrastinate(url, count)
            case "postroom-task":
                await _defer_tasks(url, work, count)
            case _:
                await fill(
                    url, connection, count, work.keys, Route(types=(TYPE,), consumers=(CONSUMER,))
                )
        await connection.execute("analyze")
        with _worker(url, contestant, work, log) as process:
            samples = await sample_progress(connection, process, count, log)
        if repeats := await connection.fetchval("select count(*) - count(distinct n) from effect"):
            raise RunFailed(f"{repeats} effects were repeated")
    return samples


@asynccontextmanager
async def new_database(server: str) -> AsyncIterator[tuple[str, Any]]:
    """Yield the URL of an empty database, and a connection to it."""
    name = f"postroom_bench_workers_{uuid4().hex[:8]}"
    parts = urlsplit(server)
    url = f"postgresql://{parts.netloc}/{name}?{parts.query}".removesuffix("?")
    async with AsyncExitStack() as stack:
        admin = await asyncpg.connect(server)
        stack.push_async_callback(admin.close)
        await admin.execute(f"create database {name}")
        stack.push_async_callback(admin.execute, f"drop database {name} with (force)")
        connection = await asyncpg.connect(url)
        stack.push_async_callback(connection.close)
        yield url, connection


async def fill(url: str, connection: Any, count: int, keys: int, route: Route) -> None:
    """Create the tables, and put a backlog on the route."""
    async with opened(PostgresqlStore(url)) as store:
        await store.migrate()
        outbox = Outbox(store, routes=Routes([route]))
        for first in range(0, count, _PUT):
            messages = [
                Message(type=TYPE, payload=payload(number), key=f"k{number % keys}")
                for number in range(first, min(first + _PUT, count))
            ]
            async with connection.transaction():
                await outbox.put(connection, *messages)


async def _defer_tasks(url: str, work: Work, count: int) -> None:
    async with opened(PostgresqlStore(url)) as store:
        await store.migrate()
    command = [sys.executable, "-m", _TASK_APP, str(count)]
    env = environment(url, "postroom-task", work)
    await asyncio.to_thread(subprocess.run, command, env=env, check=True)


def environment(url: str, contestant: str, work: Work) -> dict[str, str]:
    """Return the environment variables of a contestant's processes."""
    env = {name: value for name, value in os.environ.items() if not name.startswith("POSTROOM_")}
    paths = [BASELINE, *sys.path] if BASELINE and contestant == "baseline" else sys.path
    return env | {
        "PYTHONPATH": os.pathsep.join(str(Path(entry).absolute()) for entry in paths),
        "BENCH_URL": url,
        "BENCH_WORKER": contestant,
        "BENCH_CLIENT": work.client,
        "BENCH_WAITS": "1" if work.waits else "",
        "BENCH_BATCH": "100" if contestant.endswith("-batch") else "1",
        "BENCH_OWN_BEGIN": "1" if contestant.endswith("-own-begin") else "",
    }


def _worker(
    url: str, contestant: str, work: Work, log: Path
) -> AbstractContextManager[psutil.Popen]:
    env = environment(url, contestant, work)
    consume = ["postroom", "consume", "bench.workers.app:consumer"]
    if contestant == "postroom-task":
        arguments = ["postroom", "--app", f"{_TASK_APP}:app", "run"]
    elif not contestant.startswith("postroom"):
        arguments = [peers.__name__]
    elif work.client == "django":
        arguments = ["django", *consume]
    else:
        arguments = consume
        env["POSTROOM_STORE"] = url
        log.with_name("postroom.toml").write_text(_CONFIG)
    if work.client == "django":
        env["DJANGO_SETTINGS_MODULE"] = "bench.workers.django_settings"
    return python_process(arguments, env, log)


@contextmanager
def python_process(
    arguments: Sequence[str], env: dict[str, str], log: Path
) -> Iterator[psutil.Popen]:
    """Run a module during the block, and kill it afterwards."""
    command = [sys.executable, "-m", *arguments]
    with (
        log.open("w") as output,
        psutil.Popen(
            command, cwd=log.parent, env=env, stdout=output, stderr=subprocess.STDOUT
        ) as process,
    ):
        try:
            yield process
        finally:
            if process.poll() is None:
                process.kill()


async def sample_progress(
    connection: Any, process: psutil.Popen, count: int, log: Path
) -> list[Sample]:
    """Sample the worker until it has nearly finished. Raises RunFailed if it exits or stalls."""
    samples: list[Sample] = []
    progressed_at = time.perf_counter()
    while True:
        effects = await connection.fetchval("select count(*) from effect")
        now = time.perf_counter()
        if samples and effects > samples[-1].effects:
            progressed_at = now
        if process.poll() is not None:
            raise _failure(f"exited with code {process.returncode}", log)
        if now - progressed_at > TIMEOUT:
            raise _failure(f"stalled after {effects:,} messages", log)
        cpu = process.cpu_times()
        finished = effects >= count * _TO
        peak = peak_megabytes(process.pid) if finished else 0
        samples.append(Sample(now, effects, cpu.user + cpu.system, peak))
        if finished:
            return samples
        # Counting scans the table; at a fixed interval it would slow only the large backlogs.
        await asyncio.sleep(_SAMPLE_INTERVAL * max(1, count // 20_000))


def _failure(reason: str, log: Path) -> RunFailed:
    return RunFailed(f"the worker {reason}; its output ends with:\n{log.read_text()[-1500:]}")
