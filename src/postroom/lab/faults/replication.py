"""A primary and its asynchronous standby behind one address, as a managed database has them."""

from abc import ABC, abstractmethod
from contextlib import ExitStack, closing
from pathlib import Path

from postroom.lab.async_helpers import run_shielded
from postroom.lab.environment import Environment, run_sql
from postroom.lab.faults import database_outages, mysql_outages
from postroom.lab.harness import Harness
from postroom.lab.servers.mysql import MysqlServer
from postroom.lab.servers.postgresql import PostgresqlServer
from postroom.lab.servers.proxy import Proxy


class ServerPair[S: (PostgresqlServer, MysqlServer)](ABC):
    """The shop's processes connect through a proxy; the lab reads the primary directly."""

    def __init__(self, harness: Harness, primary: S, standby: S) -> None:
        """Start the proxy; `standby` is not running yet."""
        self.primary: S = primary
        self.standby: S = standby
        self._harness = harness
        cleanup = ExitStack()
        self._proxy = cleanup.enter_context(Proxy("127.0.0.1", primary.port))
        harness.on_close(cleanup.close)
        harness.database_url = self._url_at(self._proxy.port)

    async def promote(self) -> None:
        """Make the standby the primary, and lead new connections to it."""
        await run_shielded(self._allow_writes)
        self._proxy.redirect(self.standby.port)
        self._harness.env.switch_database(self._url_at(self.standby.port))
        self.primary, self.standby = self.standby, self.primary

    @abstractmethod
    def start_standby(self) -> None:
        """Start the standby on a new copy of the primary."""

    @abstractmethod
    def detach_standby(self) -> None:
        """Let the standby have all commits so far, and no later ones."""

    @abstractmethod
    def end_some_old_sessions(self) -> None:
        """End a random half of the sessions on the former primary, as pools do over time."""

    @abstractmethod
    def _allow_writes(self) -> None: ...

    def _url_at(self, port: int) -> str:
        return self._harness.env.database_url.replace(f":{self.primary.port}/", f":{port}/")


class PostgresqlPair(ServerPair[PostgresqlServer]):
    """Streaming replication."""

    def start_standby(self) -> None:
        """Start it from a base backup."""
        self.standby.follow(self.primary)

    def detach_standby(self) -> None:
        """Clear its `primary_conninfo`."""
        database_outages.detach(self.standby, self.primary)

    def end_some_old_sessions(self) -> None:
        """Terminate their backends."""
        run_sql(
            self.standby.url,
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
            " WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() AND random() < 0.5",
        )

    def _allow_writes(self) -> None:
        run_sql(self.standby.url, "SELECT pg_promote()")


class MysqlPair(ServerPair[MysqlServer]):
    """Replication by the binary log, on MySQL or MariaDB."""

    def start_standby(self) -> None:
        """Copy the primary's files, while no client can write."""
        self._proxy.refuse()
        mysql_outages.start_replica(self.primary, self.standby)
        self._proxy.restore()

    def detach_standby(self) -> None:
        """Stop and reset the replica."""
        mysql_outages.detach(self.standby, self.primary)

    def end_some_old_sessions(self) -> None:
        """Kill their connections."""
        env = Environment(Path(), self.standby.url, self._harness.env.schema)
        with closing(env):
            ((count,),) = env.shop.read("SELECT count(*) FROM information_schema.processlist")
            mysql_outages.terminate_sessions(env, count // 2)

    def _allow_writes(self) -> None:
        mysql_outages.set_read_only(self.standby, on=False)
