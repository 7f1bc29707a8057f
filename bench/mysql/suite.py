"""The measurements of the MySQL store, on a server that is given or started for them."""

import asyncio
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from bench.mysql import latency, put, rate
from bench.mysql.ground import Ground, prepared
from bench.postgresql import memory
from bench.postgresql import suite as postgresql
from bench.postgresql.scale import FULL, QUICK, Scale
from bench.report import Result
from postroom._internal.redact import redacted
from postroom.lab.servers.mysql import any_server

MEASUREMENTS: Mapping[str, Callable[..., Iterator[Result]]] = {
    "put": put.measure,
    "rate": rate.measure,
    "latency": latency.measure,
    "memory": memory.measure,
}
_SETTINGS = {
    # As for PostgreSQL: one log is flushed at each commit, and pages cannot be torn.
    "innodb_flush_log_at_trx_commit": "1",
    "innodb_flush_method": "O_DIRECT",
    "innodb_doublewrite": "ON",
    "innodb_buffer_pool_size": "512M",
    "innodb_file_per_table": "ON",
    "innodb_stats_persistent": "ON",
}
_FLAVOUR_SETTINGS = {
    "mysql": {"innodb_redo_log_capacity": "1G"},
    "mariadb": {"innodb_log_file_size": "1G", "debug_no_sync": "OFF"},
}
_SHOWN = (*_SETTINGS, "log_bin", "sync_binlog", "performance_schema")


@contextmanager
def opened(
    address: str, folder: Path | None, *, quick: bool
) -> Iterator[tuple[str, Mapping[str, postgresql.Measure]]]:
    """Yield a description of the servers, and the measurements. PostgreSQL is the baseline."""
    scale = QUICK if quick else FULL
    with (
        _server(address, folder) as (url, origin),
        postgresql.server("postgresql", folder) as baseline,
    ):
        fact = f"{_described(url, origin)}; against {asyncio.run(postgresql.described(*baseline))}"
        measures = {**MEASUREMENTS, "rate": partial(rate.measure, postgresql_url=baseline[0])}
        yield (
            fact,
            {name: partial(_measured, name, measures[name], url, scale) for name in measures},
        )


def _measured(
    name: str, measure: Callable[..., Iterator[Result]], url: str, scale: Scale, directory: Path
) -> Iterator[Result]:
    with prepared(url, name, directory) as ground:
        yield from measure(ground, scale)


@contextmanager
def _server(address: str, folder: Path | None) -> Iterator[tuple[str, str]]:
    """Yield the URL of the given server or of a new one, and where it comes from."""
    if "://" in address:
        yield address, f"at {redacted(address)}"
        return
    home = None if folder is None else Path(tempfile.mkdtemp(prefix=f"{address}-", dir=folder))
    own = any_server(address, home=home, settings=_SETTINGS | _FLAVOUR_SETTINGS[address])
    try:
        own.start()
        yield own.url, "started for this run"
    finally:
        own.remove()


def _described(url: str, origin: str) -> str:
    found = dict(asyncio.run(Ground(url, "", Path()).sql("show global variables")))
    settings = ", ".join(f"{name} {found[name]}" for name in _SHOWN)
    flavour = "MariaDB" if "MariaDB" in found["version"] else "MySQL"
    return f"{flavour} {found['version'].partition('-')[0]} ({origin}): {settings}"
