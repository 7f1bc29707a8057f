"""Start, stop, kill and restart a temporary MySQL or MariaDB server."""

import os
import re
import shutil
import socket
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import urlsplit

from postroom.lab.servers.postgresql import ServerMissing, free_port, own
from postroom.lab.servers.process import ServerProcess

MYSQL = "mysql"
MARIADB = "mariadb"
PASSWORD = "loopback-only"  # noqa: S105 - of a temporary server
"""The password of both accounts."""

_NAMES = {MYSQL: "MySQL", MARIADB: "MariaDB"}
_INSTALL = {
    MYSQL: "install mysqld 8.4 (in a clone of Postroom, `make servers` does so with micromamba)",
    MARIADB: "install the system package mariadb-server",
}
_SETTINGS: Mapping[str, str] = {
    "bind-address": "127.0.0.1",
    "skip-name-resolve": "ON",
    "max-connections": "400",
    "character-set-server": "utf8mb4",
    "performance-schema": "OFF",
    # Tests kill processes but do not simulate power loss. With 0, a kill would lose commits.
    "innodb-flush-log-at-trx-commit": "2",
    "innodb-flush-method": "nosync",
    "innodb-doublewrite": "OFF",
    "sync-binlog": "0",
    # Tests create thousands of tables.
    "innodb-file-per-table": "OFF",
    "innodb-stats-persistent": "OFF",
    "innodb-buffer-pool-dump-at-shutdown": "OFF",
}
_FLAVOUR_SETTINGS: Mapping[str, Mapping[str, str]] = {
    MYSQL: {"loose-mysqlx": "OFF"},
    MARIADB: {"debug-no-sync": "ON"},
}
_AT_CREATION = re.compile("innodb|debug-no-sync|lower-case-table-names|performance-schema")
"""The settings that also apply while the data directory is created."""
_INITIALISE_TIMEOUT = 300.0
_ACCOUNTS = f"""\
SET sql_log_bin = 0;
CREATE DATABASE postroom;
CREATE USER admin@'127.0.0.1' IDENTIFIED BY '{PASSWORD}';
GRANT ALL ON *.* TO admin@'127.0.0.1' WITH GRANT OPTION;
CREATE USER application@'127.0.0.1' IDENTIFIED BY '{PASSWORD}';
GRANT SELECT, INSERT, UPDATE, DELETE, LOCK TABLES, PROCESS ON *.* TO application@'127.0.0.1';
GRANT CREATE, ALTER, DROP, INDEX, REFERENCES ON *.* TO application@'127.0.0.1';
"""


class MysqlServer(ServerProcess):
    """One server on loopback, in its own folder. Committed data survives SIGKILL.

    Run by root, it drops to the user `nobody`.
    """

    def __init__(
        self,
        program: Path,
        *,
        settings: Mapping[str, str] | None = None,
        certificates: Path | None = None,
        home: Path | None = None,
    ) -> None:
        """Use `program` (see `installed()`) and these settings.

        `certificates` holds ca.pem, server.pem and server.key; TLS shares the one port. Without
        them, MySQL offers TLS with a self-signed certificate, and MariaDB 10 offers none.
        """
        self.program = program
        self.flavour = _flavour(program)
        super().__init__(_NAMES[self.flavour], home)
        self.settings = {
            **_SETTINGS,
            **_FLAVOUR_SETTINGS[self.flavour],
            **{name.replace("_", "-"): value for name, value in (settings or {}).items()},
        }
        """Command-line options; a change applies at the next start."""
        if certificates is not None:
            self.settings |= {
                "ssl-ca": f"{certificates}/ca.pem",
                "ssl-cert": f"{certificates}/server.pem",
                "ssl-key": f"{certificates}/server.key",
            }
        self.port = free_port()

    @property
    def url(self) -> str:
        """The URL of the database `postroom`, for an account with all privileges."""
        return f"{self.flavour}://admin:{PASSWORD}@127.0.0.1:{self.port}/postroom"

    @property
    def application_url(self) -> str:
        """The same for an account without administrative privileges, which `read_only` stops."""
        return self.url.replace("admin", "application", 1)

    @property
    def data(self) -> Path:
        """The data directory."""
        return self._folder() / "data"

    def start(self) -> None:
        """Start the server and wait for it. Raises RuntimeError with its output on failure.

        The first start creates the data directory.
        """
        home = self._folder()
        options = {
            **self.settings,
            "port": str(self.port),
            "socket": f"{home}/socket",
            "pid-file": f"{home}/server.pid",
        }
        if not self.data.exists():
            self._initialise(home)
            (home / "accounts.sql").write_text(_ACCOUNTS)
            own(home / "accounts.sql")
            options["init-file"] = f"{home}/accounts.sql"
        binlog = [] if "log-bin" in options else ["--skip-log-bin"]
        self._serve([str(self.program), *_arguments(home, options), *binlog])
        self._wait(lambda: version(self.url) is not None)

    def copy_data(self, source: MysqlServer) -> None:
        """Take a copy of the data and accounts of `source`, which must be stopped."""
        home = self._folder()
        # auto.cnf holds the server's UUID, which must differ between replicas.
        shutil.copytree(source.data, self.data, ignore=shutil.ignore_patterns("auto.cnf"))
        for path in (home, *home.rglob("*")):
            own(path)

    def _initialise(self, home: Path) -> None:
        own(home)
        storage = {name: value for name, value in self.settings.items() if _AT_CREATION.match(name)}
        arguments = _arguments(home, storage)
        if self.flavour == MYSQL:
            command = [str(self.program), *arguments, "--initialize-insecure", "--skip-log-bin"]
        else:
            script = self.program.parent.parent / "bin" / "mariadb-install-db"
            # Without --rpm, the script gives the system's PAM plugin folder to our user.
            command = [str(script), *arguments, "--rpm", "--skip-test-db", "--skip-name-resolve"]
        self._serve(command)
        if self._process is None or self._process.wait(_INITIALISE_TIMEOUT):
            shutil.rmtree(self.data, ignore_errors=True)
            raise RuntimeError(f"{self._name} did not create its data:\n{self._output()}")


def _arguments(home: Path, options: Mapping[str, str]) -> list[str]:
    # Servers that share a tmpdir delete each other's temporary tables when they start.
    options = {"datadir": f"{home}/data", "tmpdir": str(home), **options}
    if os.geteuid() == 0:
        options["user"] = "nobody"
    return ["--no-defaults", *(f"--{name}={value}" for name, value in options.items())]


def _flavour(program: Path) -> str:
    """Tell the flavours apart by the program's real name: MariaDB's `mysqld` is a link."""
    return MARIADB if program.resolve().name == "mariadbd" else MYSQL


def installed() -> dict[str, Path]:
    """Return the installed server programs by flavour, MySQL first.

    The MySQL that `make servers` fetched is preferred to the system's.
    """
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    folders = [str(cache / "postroom/mysql-8.4/bin"), *os.get_exec_path(), "/usr/sbin"]
    found: dict[str, Path] = {}
    for name in ("mysqld", "mariadbd"):
        for folder in folders:
            if (program := shutil.which(name, path=folder)) is not None:
                found.setdefault(_flavour(Path(program)), Path(program).resolve())
    return {flavour: found[flavour] for flavour in _NAMES if flavour in found}


def any_server(
    flavour: str = MYSQL,
    *,
    home: Path | None = None,
    settings: Mapping[str, str] | None = None,
    certificates: Path | None = None,
) -> MysqlServer:
    """Return a server of that flavour, not started. Raises ServerMissing if none is installed."""
    program = installed().get(flavour)
    if program is None:
        raise ServerMissing(
            f"no {_NAMES[flavour]} server is installed: {_INSTALL[flavour]}, "
            "or pass the URL of a running server"
        )
    return MysqlServer(program, settings=settings, certificates=certificates, home=home)


def version(url: str) -> str | None:
    """Return the server's flavour and version, such as `mysql-8.4`; None if it does not answer."""
    parts = urlsplit(url)
    try:
        with socket.create_connection((parts.hostname, parts.port or 3306), timeout=5) as server:
            greeting = server.recv(1024)
    except OSError:
        return None
    # A packet header, protocol 10, and the version, which MariaDB 10 prefixes for old clients.
    found = re.match(rb"(?s).{4}\x0a(?:5\.5\.5-)?(\d+\.\d+)([^\0]*)", greeting)
    if found is None:
        return None
    return f"{MARIADB if b'MariaDB' in found[2] else MYSQL}-{found[1].decode()}"
