"""Run each group on each database, and sort the rows by their ratio."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from uuid import uuid4

from sqlalchemy import NullPool, create_engine, make_url

from bench.report import ROOT, Result, log
from bench.service import RunFailed
from bench.testbed import Bench
from bench.wide.rows import Arguments

_GROUPS = ("puts", "backlogs", "test_tools", "operations")
_DATABASES = ("SQLite", "PostgreSQL", "MySQL")


def measure(bench: Bench) -> Iterator[Result]:
    """Yield the rows, the worst first; with a baseline, also what each was in that commit."""
    results: list[Result] = []
    sources = {"": ROOT / "src"} | ({" (baseline)": bench.baseline} if bench.baseline else {})
    for database in _DATABASES:
        for group in _GROUPS:
            for suffix, source in sources.items():
                log(f"{group} on {database}{suffix}")
                rows = _run(bench, group, database, f"{source}{os.pathsep}{ROOT}")
                results += [Result(name + suffix, ratios) for name, ratios in rows]
    yield from sorted(results, key=lambda result: result.value)


def _run(bench: Bench, group: str, database: str, path: str) -> list[tuple[str, list[float]]]:
    name = f"wide_{uuid4().hex[:12]}"
    directory = bench.directory / name
    directory.mkdir()
    with _new_database(bench, database, name) as url:
        given = Arguments(
            database=database,
            url=url,
            rounds=bench.rounds,
            only=list(bench.only),
            redis=bench.url("Redis"),
        )
        environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("POSTROOM_", "PYTHONDONTWRITEBYTECODE"))
        }
        environment |= {"PYTHONPATH": path, "BENCH_WIDE": json.dumps(asdict(given))}
        command = [sys.executable, "-m", f"bench.wide.{group}"]
        done = subprocess.run(
            command, cwd=directory, env=environment, capture_output=True, text=True, check=False
        )
    if done.returncode:
        raise RunFailed(f"{group} on {database} failed:\n{done.stderr[-5000:]}")
    return [json.loads(line) for line in done.stdout.splitlines()]


@contextmanager
def _new_database(bench: Bench, database: str, name: str) -> Iterator[str]:
    if database == "SQLite":
        yield f"sqlite:///{bench.directory / name}/shop.db"
        return
    server = Arguments(database=database, url=bench.url(database), rounds=0, only=())
    engine = create_engine(server.engine_url(), poolclass=NullPool, isolation_level="AUTOCOMMIT")
    with engine.connect() as admin:
        admin.exec_driver_sql(f"create database {name}")
        try:
            yield make_url(server.url).set(database=name).render_as_string(hide_password=False)
        finally:
            force = " with (force)" if database == "PostgreSQL" else ""
            admin.exec_driver_sql(f"drop database {name}{force}")
