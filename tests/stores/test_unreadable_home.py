"""A process that has changed its user often keeps a `HOME` that it cannot enter."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support.servers import missing, mysql_servers, needed, postgresql_servers

SCRIPT = """
import asyncio, os, sys
from sqlalchemy import text
from postroom import Postroom
from postroom.errors import SchemaMismatch

assert not os.access(os.environ["HOME"], os.X_OK)

async def main():
    app = Postroom.from_url(sys.argv[1], broker="memory:")
    async with app.begin() as session:
        await session.execute(text("select 1"))
    async with app:
        try:
            await app.store.now()
        except SchemaMismatch:
            pass
    print("connected")

asyncio.run(main())
"""


def connect(url, home):
    command = [sys.executable, "-c", SCRIPT, url]
    if os.getuid() == 0:  # root enters any folder, unless it gives that up
        setpriv = shutil.which("setpriv") or missing("setpriv")
        command[:0] = [setpriv, "--bounding-set=-dac_override,-dac_read_search"]
    environ = {**os.environ, "HOME": str(home)}
    home.chmod(0)
    try:
        return subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
    finally:
        home.chmod(0o700)


@pytest.mark.soak
@pytest.mark.parametrize(
    "server", [*needed(postgresql_servers(), "PostgreSQL"), *needed(mysql_servers(), "MySQL")]
)
def test_the_engine_and_the_store_connect(server, tmp_path):
    client = "asyncpg" if server.name.startswith("postgresql") else "asyncmy"

    ended = connect(server.url.replace("://", f"+{client}://"), tmp_path)

    assert ended.stdout == "connected\n", ended.stderr


@pytest.mark.soak
@pytest.mark.parametrize("server", needed(postgresql_servers(), "PostgreSQL"))
def test_verification_still_needs_its_certificate(server, tmp_path):
    ended = connect(server.url.replace("://", "+asyncpg://") + "?ssl=verify-ca", tmp_path)

    assert ended.returncode == 1
    assert "root certificate file" in ended.stderr
