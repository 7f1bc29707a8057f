"""A service's database, which tells the CPU time and the statements of the service's sessions."""

import shutil
import tempfile
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psutil
import psycopg
import pymysql

from bench.drain import with_children
from bench.service import Service
from postroom.lab.servers import pgbouncer

_SESSIONS = """
select pid from pg_stat_activity
where datname = current_database() and backend_type = 'client backend' and pid <> all(%s)
"""
_STATEMENTS = """
select query, sum(calls)::int from pg_stat_statements join pg_database on dbid = oid
where datname = current_database() group by query
"""
_MYSQL_THREAD = "select thread_os_id from performance_schema.threads where processlist_id = %s"
_MYSQL_UNCOUNTED = (
    "update performance_schema.threads set instrumented = 'NO' where processlist_id = %s"
)
_MYSQL_STATEMENTS = """
select digest_text, count_star from performance_schema.events_statements_summary_by_digest
where schema_name = database()
"""


class PostgresqlService(Service):
    """A service on PostgreSQL. `writer` is the benchmark's connection for its transactions."""

    def _create_database(self) -> None:
        super()._create_database()
        self.writer = self.enter_context(psycopg.connect(self.workload.database))
        self._own_pids = [self.database.info.backend_pid, self.writer.info.backend_pid]
        self._postmaster = psutil.Process(self._own_pids[0]).parent()
        self._pooler_pids: list[int] = []

    def add_pooler(self) -> None:
        """Put PgBouncer in transaction mode between the service's processes and the server."""
        url = urlsplit(self.workload.database)
        # PgBouncer runs as another user, who cannot enter the benchmark's folder.
        home = Path(tempfile.mkdtemp(prefix="postroom-bench-pooler-"))
        self.callback(shutil.rmtree, home, ignore_errors=True)
        pooler = pgbouncer.Pgbouncer(url.port, home)
        pooler.start()
        self.callback(pooler.stop)
        pooled = urlsplit(pooler.url)._replace(path=url.path).geturl()
        self._environment |= replace(self.workload, database=pooled).as_environment()
        children = psutil.Process().children()
        self._pooler_pids = [child.pid for child in children if child.name() == "pgbouncer"]

    def database_cpu_seconds(self) -> float:
        """Return the CPU time of the service's sessions, ended ones too, and of its pooler."""
        sessions = [pid for (pid,) in self.database.execute(_SESSIONS, [self._own_pids])]
        running = _cpu_seconds([self._postmaster.pid, *sessions, *self._pooler_pids])
        # The server has no autovacuum, so all its ended children were sessions.
        times = self._postmaster.cpu_times()
        return running + times.children_user + times.children_system

    def count_statements(self) -> None:
        """Start to count, without the benchmark's own statements."""
        self.database.execute("create extension pg_stat_statements")
        self.database.execute("set pg_stat_statements.track = 'none'")
        self.writer.execute("set pg_stat_statements.track = 'none'")
        self.writer.commit()
        self.database.execute("select pg_stat_statements_reset()")

    def statements(self) -> dict[str, int]:
        """Return how often each statement ran since `count_statements`."""
        return dict(self.database.execute(_STATEMENTS).fetchall())


class MysqlService(Service):
    """The same on MySQL, where a session is a thread."""

    def _create_database(self) -> None:
        url = urlsplit(self._server)
        self.writer = self.enter_context(
            pymysql.connect(
                host=url.hostname, port=url.port, user=url.username, password=url.password
            )
        )
        self._execute(f"create database {self._name}")
        self.callback(self._execute, f"drop database {self._name}")
        self.writer.select_db(self._name)
        ((self._own_thread,),) = self._execute(_MYSQL_THREAD, self.writer.thread_id())
        self.migrate()

    def database_cpu_seconds(self) -> float:
        """Return the CPU time of the sessions. The server keeps the threads of ended ones."""
        nanoseconds = 0
        for thread in Path(f"/proc/{self._own_thread}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):
                is_session = (thread / "comm").read_text().strip() == "connection"
                if is_session and int(thread.name) != self._own_thread:
                    nanoseconds += int((thread / "schedstat").read_text().split()[0])
        return nanoseconds / 1e9

    def count_statements(self) -> None:
        """Start to count, without the benchmark's own statements."""
        self._execute(_MYSQL_UNCOUNTED, self.writer.thread_id())
        self._execute("truncate performance_schema.events_statements_summary_by_digest")

    def statements(self) -> dict[str, int]:
        """Return how often each statement ran since `count_statements`."""
        return dict(self._execute(_MYSQL_STATEMENTS))

    def _execute(self, statement: str, *parameters: object) -> Any:
        with self.writer.cursor() as cursor:
            cursor.execute(statement, parameters or None)
            rows = cursor.fetchall()
        self.writer.commit()
        return rows


MeteredService = PostgresqlService | MysqlService


def own_cpu_seconds(service: Service) -> float:
    """Return the CPU time of the service's processes and their children."""
    return _cpu_seconds(process.pid for process in with_children(service.processes))


def _cpu_seconds(pids: Iterable[int]) -> float:
    """Read the scheduler's count, as in schedstat, but with a process's ended threads."""
    total = 0.0
    for pid in pids:
        clock = (~pid << 3) | 2  # clock_getcpuclockid(3), which Python lacks
        with suppress(OSError):  # the process has ended
            total += time.clock_gettime(clock)
    return total
