"""Start and describe the PostgreSQL server."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import asyncpg

from bench.processes import serving
from postroom._internal.redact import redacted
from postroom.lab.servers.postgresql import any_server

_SETTINGS = {
    # As in production: a commit waits for the disk, and checkpoints are seldom.
    "fsync": "on",
    "full_page_writes": "on",
    "shared_buffers": "512MB",
    "max_wal_size": "8GB",
    "checkpoint_timeout": "15min",
    "autovacuum_naptime": "10s",
}
_SHOWN = (*_SETTINGS, "synchronous_commit")


@contextmanager
def server(address: str, folder: Path | None, **settings: str) -> Iterator[tuple[str, str]]:
    """Yield the address of a server and where it comes from: the one given, or one of our own."""
    if "://" in address:
        yield address, f"at {redacted(address)}"
        return
    home = None if folder is None else Path(tempfile.mkdtemp(prefix="postgresql-", dir=folder))
    with serving(address, lambda: any_server(home=home, settings=_SETTINGS | settings)) as url:
        yield url, "started for this run, the newest version installed"


async def described(url: str, origin: str) -> str:
    """Say what answers there, and with which settings."""
    connection = await asyncpg.connect(url)
    try:
        version = await connection.fetchval("show server_version")
        settings = [f"{name} {await connection.fetchval(f'show {name}')}" for name in _SHOWN]
    finally:
        await connection.close()
    return f"PostgreSQL {version} ({origin}): {', '.join(settings)}"
