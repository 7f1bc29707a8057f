"""The servers and options of one benchmark run."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from postroom.lab.servers import kafka, mysql, nats, postgresql, rabbitmq, redis

_POSTGRESQL = {
    # As in production: a commit waits for the disk, and checkpoints are rare.
    "fsync": "on",
    "full_page_writes": "on",
    "shared_buffers": "512MB",
    "max_wal_size": "8GB",
    "checkpoint_timeout": "15min",
    "autovacuum_naptime": "10s",
    "max_connections": "900",
    "track_commit_timestamp": "on",  # for latencies
    "wal_level": "logical",  # for Debezium
}
_COUNTERS = {"shared_preload_libraries": "pg_stat_statements"}
_MYSQL = {
    "innodb_flush_log_at_trx_commit": "1",
    "innodb_flush_method": "O_DIRECT",
    "innodb_doublewrite": "ON",
    "innodb_buffer_pool_size": "512M",
    "innodb_file_per_table": "ON",
    "innodb_stats_persistent": "ON",
    "innodb_redo_log_capacity": "1G",
    "max_connections": "900",
}
_SERVERS: Mapping[str, Callable[[], Any]] = {
    "PostgreSQL": partial(postgresql.any_server, settings=_POSTGRESQL),
    "PostgreSQL with counters": partial(postgresql.any_server, settings=_POSTGRESQL | _COUNTERS),
    "PostgreSQL without autovacuum": partial(
        postgresql.any_server, settings=_POSTGRESQL | {"autovacuum": "off"}
    ),
    "MySQL": partial(mysql.any_server, settings=_MYSQL),
    "MySQL with counters": partial(
        mysql.any_server, settings=_MYSQL | {"performance_schema": "ON"}
    ),
    "RabbitMQ": rabbitmq.any_server,
    "Kafka": kafka.any_server,
    "NATS": nats.any_server,
    "Redis": redis.any_server,
}


@dataclass(kw_only=True)
class Bench:
    """What every suite receives. A server starts on first use, and runs until `close`."""

    directory: Path
    rounds: int = 1
    only: Iterable[str] = ()
    """Measure only the cases whose name contains one of these."""
    baseline: Path | None = None
    """The `src` folder of another commit."""
    urls: dict[str, str] = field(default_factory=dict)
    """The running servers."""
    _cleanup: ExitStack = field(default_factory=ExitStack)

    def url(self, name: str) -> str:
        """Return the URL of a server. Raises ServerMissing if it is not installed."""
        if name not in self.urls:
            server = _SERVERS[name]()
            self._cleanup.callback(server.remove)
            server.start()
            self.urls[name] = server.url
        return self.urls[name]

    def selects(self, name: str) -> bool:
        """Return whether to measure this case."""
        return not self.only or any(text in name for text in self.only)

    def close(self) -> None:
        """Stop the servers, and delete their files."""
        self._cleanup.close()
