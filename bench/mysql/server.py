"""Start and describe the MySQL or MariaDB server."""

import asyncio
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.mysql.database import MysqlDatabase
from bench.processes import serving
from postroom._internal.redact import redacted
from postroom.lab.servers.mysql import any_server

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
def server(address: str, folder: Path | None, **settings: str) -> Iterator[tuple[str, str]]:
    """Yield the URL of the given server or of a new one, and where it comes from."""
    if "://" in address:
        yield address, f"at {redacted(address)}"
        return
    home = None if folder is None else Path(tempfile.mkdtemp(prefix=f"{address}-", dir=folder))
    settings = _SETTINGS | _FLAVOUR_SETTINGS[address] | settings
    with serving(address, lambda: any_server(address, home=home, settings=settings)) as url:
        yield url, "started for this run"


def described(url: str, origin: str) -> str:
    """Return the server's version and settings."""
    variables = dict(asyncio.run(MysqlDatabase(url, "", Path()).sql("show global variables")))
    settings = ", ".join(f"{name} {variables[name]}" for name in _SHOWN)
    flavour = "MariaDB" if "MariaDB" in variables["version"] else "MySQL"
    return f"{flavour} {variables['version'].partition('-')[0]} ({origin}): {settings}"
