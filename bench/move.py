"""Rename a consumer with many ids: `postroom move` copies them, and retires the old name."""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit
from uuid import uuid4

import psycopg

from bench.report import Result
from bench.testbed import Bench

_SIZES = (100_000, 1_000_000)
_POSTROOM = (sys.executable, "-m", "postroom", "--app", "shop:app")
_PROGRAM = """
import os
from postroom import Postroom

app = Postroom.from_url(os.environ["DATABASE"], broker="sqlite:///broker.db")
consumer = app.consumer(os.environ["CONSUMER"])

@consumer.on("order")
def bill(order):
    pass
"""
# A quarter of the ids have a sent row, as with the default retentions.
_FILL = """
insert into postroom_inbox (consumer, message_key, message_id, handled_at)
select 'old', sha256(md5(n::text)::bytea), md5(n::text), (extract(epoch from now()) - n) * 1e6
from generate_series(1, {count}) as n;
insert into postroom_outbox (id, lane, state, settled_at, type, topic, payload)
select md5(n::text), n % 64, 'sent', 1, 'order', 'order', ''
from generate_series(1, {count} / 4) as n;
analyze
"""


def measure(bench: Bench) -> Iterator[Result]:
    """Compare the time and the peak memory at two sizes, on PostgreSQL."""
    runs = {count: [_move(bench, count) for _ in range(bench.rounds)] for count in _SIZES}
    for index, (figure, unit, goal) in enumerate((("time", " s", 15), ("memory", " MB", 1.2))):
        small, large = ([run[index] for run in runs[count]] for count in _SIZES)
        yield Result(f"{_SIZES[0]:,} ids: {figure}", small, unit)
        yield Result(f"{_SIZES[1]:,} ids: {figure}", large, unit)
        ratios = [after / before for before, after in zip(small, large, strict=True)]
        yield Result(f"ten times the ids: {figure}", ratios, "x", at_most=goal)


def _move(bench: Bench, count: int) -> tuple[float, float]:
    """Return the command's seconds and megabytes."""
    name, server = f"bench_{uuid4().hex[:12]}", bench.url("PostgreSQL")
    url = urlsplit(server)._replace(path=f"/{name}").geturl()
    directory = bench.directory / name
    directory.mkdir()
    (directory / "shop.py").write_text(_PROGRAM, "utf-8")
    with psycopg.connect(server, autocommit=True) as admin:
        admin.execute(f"create database {name}")
        _run(directory, url, "old", "init")
        _run(directory, url, "old", "consume", "--until-empty")
        with psycopg.connect(url, autocommit=True) as database:
            database.execute(_FILL.format(count=count))
            began = time.perf_counter()
            megabytes = _run(directory, url, "new", "move", "old", "new", "--yes")
            seconds = time.perf_counter() - began
            ids = database.execute("select consumer, count(*) from postroom_inbox group by 1")
            assert ids.fetchall() == [("new", count)]
        admin.execute(f"drop database {name} with (force)")
    return seconds, megabytes


def _run(directory: Path, url: str, consumer: str, *arguments: str) -> float:
    """Run a command, and return its peak memory in megabytes."""
    env = {name: value for name, value in os.environ.items() if not name.startswith("POSTROOM_")}
    env |= {"DATABASE": url.replace("postgresql:", "postgresql+psycopg:"), "CONSUMER": consumer}
    with (directory / "output").open("w") as output:
        command = (*_POSTROOM, *arguments)
        process = subprocess.Popen(command, cwd=directory, env=env, stdout=output, stderr=output)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
    assert process.returncode == 0, (directory / "output").read_text()
    return usage.ru_maxrss / 1024
