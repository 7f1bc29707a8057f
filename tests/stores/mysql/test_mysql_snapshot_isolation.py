"""MariaDB's `innodb_snapshot_isolation` does not roll back a caller for Postroom's rows."""

from datetime import UTC, datetime, timedelta

import pytest
import sqlalchemy as sa

from postroom.connections import run
from postroom.message import Message
from postroom.store import Addressed
from postroom.stores.mysql import MysqlStore
from tests.support.servers import mysql_servers, needed

LATER = datetime(2100, 1, 1, tzinfo=UTC)
MARIADB = [server for server in mysql_servers() if server.url.startswith("mariadb")]


@pytest.mark.parametrize("server", needed(MARIADB, "MariaDB"))
@pytest.mark.parametrize("has_variable", [True, False])
def test_rows_that_are_newer_than_the_snapshot(server, empty_tables, has_variable):
    url = empty_tables(server)
    store = MysqlStore(url)
    engine = sa.create_engine(url.replace(":", "+pymysql:", 1), poolclass=sa.NullPool)
    claim = store.claim(b"x" * 32, timedelta(hours=1))
    delayed = [Message(id=name, type="t", payload=b"", deliver_at=LATER) for name in "ab"]

    def as_older_version(_connection, _cursor, sql, parameters, *_):
        return sql.replace("innodb_snapshot_isolation", "unknown_variable"), parameters

    with engine.begin() as caller:
        caller.exec_driver_sql(f"set innodb_snapshot_isolation = {has_variable}")
        if not has_variable:
            sa.event.listen(caller, "before_cursor_execute", as_older_version, retval=True)
        caller.exec_driver_sql("select * from postroom_unique")
        with engine.begin() as other:
            run(other, claim)
            run(other, store.insert([Addressed("default", message) for message in delayed]))

        assert run(caller, claim) == 0
        assert run(caller, store.cancel(["a"])) == 1
        assert run(caller, store.move(["b"], LATER + timedelta(days=1))) == 1
