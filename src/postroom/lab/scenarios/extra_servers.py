"""Give a scenario further servers, which last until its result is verified."""

import shutil
from collections.abc import Callable
from pathlib import Path

from postroom.lab.harness import Harness
from postroom.lab.servers.mysql import MysqlServer
from postroom.lab.servers.postgresql import PostgresqlServer, new_home
from postroom.lab.servers.small_disk import SmallDisk


def extra_server[S: (PostgresqlServer, MysqlServer, SmallDisk)](
    harness: Harness, create: Callable[[Path], S], *pid_files: str
) -> S:
    """Return a server in a new folder, not started."""
    home, manifest = new_home("extra"), harness.deployment.manifest
    manifest.add_server(home, *pid_files)
    server = create(home)

    def remove() -> None:
        server.remove()
        shutil.rmtree(home, ignore_errors=True)
        manifest.drop_server(home)

    harness.on_close(remove)
    return server
