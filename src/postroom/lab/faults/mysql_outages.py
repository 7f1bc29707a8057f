"""The faults that take MySQL's own SQL: killed sessions, read-only mode and replication."""

import shutil
from contextlib import suppress

from postroom.lab.environment import Environment, run_sql
from postroom.lab.errors import WaitTimeout
from postroom.lab.servers.mysql import MARIADB, PASSWORD, MysqlServer

_CATCH_UP_SECONDS = 8
_SESSIONS = """
SELECT id, trx_id IS NOT NULL, trx_rows_modified > 0
FROM information_schema.processlist
LEFT JOIN information_schema.innodb_trx ON trx_mysql_thread_id = id
WHERE locate(?, db) = 1 AND id <> connection_id()
ORDER BY trx_id IS NULL, rand() LIMIT ?
"""
"""Random sessions in the shop's databases, those with an open transaction first."""


def terminate_sessions(env: Environment, limit: int) -> tuple[int, int]:
    """Kill up to `limit` of the shop's sessions.

    Returns how many were in a transaction, and how many of those had already written.
    """
    from asyncmy.errors import OperationalError  # noqa: PLC0415 - an extra

    terminated = wrote = 0
    for session, in_transaction, written in env.shop.read(_SESSIONS, f"{env.schema}_", limit):
        with suppress(OperationalError):  # the session has just ended
            env.shop.read(f"KILL {session}")
            terminated, wrote = terminated + in_transaction, wrote + bool(written)
    return terminated, wrote


def set_read_only(server: MysqlServer, *, on: bool) -> None:
    """Refuse or allow the shop's writes, in existing sessions too."""
    run_sql(server.url, f"SET GLOBAL read_only = {int(on)}")


def replicate(primary: MysqlServer, replica: MysqlServer) -> None:
    """Restart the idle `primary` and start a read-only copy; each replicates the other."""
    start_replica(primary, replica)
    _follow(primary, replica)


def start_replica(primary: MysqlServer, replica: MysqlServer) -> None:
    """Restart the idle `primary`, and start `replica` on a read-only copy that follows it."""
    primary.stop()
    shutil.rmtree(replica.data, ignore_errors=True)
    replica.copy_data(primary)
    for server in (primary, replica):
        server.settings |= {
            "server-id": str(server.port),
            "log-bin": "binlog",
            "relay-log": "relay",
            "binlog-format": "ROW",
        }
        server.start()
    set_read_only(replica, on=True)
    _follow(replica, primary)


def promote(replica: MysqlServer, primary: MysqlServer) -> None:
    """Let `replica` accept writes, once it has applied those of the read-only `primary`."""
    _catch_up(replica, primary)
    set_read_only(replica, on=False)


def detach(replica: MysqlServer, primary: MysqlServer) -> None:
    """End the replication, once `replica` has the commits so far."""
    _catch_up(replica, primary)
    run_sql(replica.url, "STOP REPLICA")
    run_sql(replica.url, "RESET REPLICA ALL")


def _catch_up(replica: MysqlServer, primary: MysqlServer) -> None:
    wait = f"SELECT {'master' if primary.flavour == MARIADB else 'source'}_pos_wait(?, ?, ?)"
    ((applied,),) = run_sql(replica.url, wait, *_log_position(primary), _CATCH_UP_SECONDS)
    if applied is None or applied < 0:
        raise WaitTimeout("the replica catches up")


def _log_position(server: MysqlServer) -> tuple[str, int]:
    status = "SHOW MASTER STATUS" if server.flavour == MARIADB else "SHOW BINARY LOG STATUS"
    ((file, position, *_),) = run_sql(server.url, status)
    return file, position


def _follow(replica: MysqlServer, source: MysqlServer) -> None:
    file, position = _log_position(source)
    login = {"HOST": "'127.0.0.1'", "PORT": source.port, "USER": "'admin'"}
    login |= {"PASSWORD": f"'{PASSWORD}'", "LOG_FILE": f"'{file}'", "LOG_POS": position}
    if source.flavour == MARIADB:
        change = "CHANGE MASTER TO " + ", ".join(f"MASTER_{k} = {v}" for k, v in login.items())
    else:
        change = "CHANGE REPLICATION SOURCE TO GET_SOURCE_PUBLIC_KEY = 1, "
        change += ", ".join(f"SOURCE_{k} = {v}" for k, v in login.items())
    run_sql(replica.url, change)
    run_sql(replica.url, "START REPLICA")
