"""Scenarios in which the database's password changes."""

from contextlib import suppress
from pathlib import Path

from postroom.lab.environment import run_sql
from postroom.lab.faults import database_outages
from postroom.lab.harness import Harness
from postroom.lab.journal import NOT_LIVE
from postroom.lab.scenario import Scenarios
from postroom.lab.scenarios.helpers import check_no_attempts, wait_for_event

SCENARIOS = Scenarios()

_USER = "rotating"
_OLD, _NEW = "old-password", "new-password"
_LONGEST_REJECTION = 1.0


@SCENARIOS.add("password-rotated", needs="own-server", dedicated_database=True)
async def password_rotated(harness: Harness) -> None:
    """The database's password changes, and processes restart when they are not live."""
    admin = database_outages.server(harness).url
    on_mysql = harness.env.on_mysql
    (_create_mysql_user if on_mysql else _create_postgresql_user)(admin)
    old_url = _with_password(admin, _OLD)
    processes = [
        harness.start("relay", database_url=old_url, longest_rejection=_LONGEST_REJECTION),
        *harness.start_consumers(database_url=old_url, longest_rejection=_LONGEST_REJECTION),
    ]
    service = harness.start("orders", per_second=10)
    await harness.wait_ready()
    await harness.wait_for_effects(10)
    harness.check("all were live", not any(process.logged(NOT_LIVE) for process in processes))

    (_rotate_on_mysql if on_mysql else _rotate_on_postgresql)(admin)
    harness.timeline.begin("server", "fault", "password rotated")
    for process in processes:
        await wait_for_event(harness, process, NOT_LIVE, 0, seconds=30)
    await harness.stop(service, *processes)
    harness.timeline.end("server", "fault")

    harness.start_recovery()
    for process in processes:
        process.start(database_url=_with_password(admin, _NEW))
    await check_no_attempts(harness)


def _with_password(admin: str, password: str) -> str:
    scheme, server = admin.partition("://")[0], admin.rpartition("@")[2]
    return f"{scheme}://{_USER}:{password}@{server}"


def _create_postgresql_user(admin: str) -> None:
    run_sql(admin, f"CREATE ROLE {_USER} LOGIN SUPERUSER PASSWORD '{_OLD}'")
    # The lab's server asks no other role for a password.
    rules = Path(run_sql(admin, "SHOW hba_file")[0][0])
    rules.write_text(f"host all {_USER} 127.0.0.1/32 md5\n{rules.read_text()}")
    run_sql(admin, "SELECT pg_reload_conf()")


def _rotate_on_postgresql(admin: str) -> None:
    run_sql(admin, f"ALTER ROLE {_USER} PASSWORD '{_NEW}'")
    terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = ?"
    run_sql(admin, terminate, _USER)


def _create_mysql_user(admin: str) -> None:
    run_sql(admin, f"CREATE USER {_USER}@'127.0.0.1' IDENTIFIED BY '{_OLD}'")
    run_sql(admin, f"GRANT SELECT, INSERT, UPDATE, DELETE, PROCESS ON *.* TO {_USER}@'127.0.0.1'")


def _rotate_on_mysql(admin: str) -> None:
    from asyncmy.errors import OperationalError  # noqa: PLC0415 - an extra

    run_sql(admin, f"ALTER USER {_USER}@'127.0.0.1' IDENTIFIED BY '{_NEW}'")
    sessions = run_sql(admin, "SELECT id FROM information_schema.processlist WHERE user = ?", _USER)
    for (session,) in sessions:
        with suppress(OperationalError):  # the session has just ended
            run_sql(admin, f"KILL {session}")
