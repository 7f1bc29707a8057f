"""`from_url` reuses its SQLite connections while the application is open, and nothing shows it."""

import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
from sqlalchemy import event, text

from postroom import Postroom
from postroom.app.wiring import resources_of

FORKS = """
import asyncio, os, psutil, sys, warnings
from sqlalchemy import text
from postroom import Postroom

warnings.simplefilter("ignore", DeprecationWarning)  # the store has threads
app = Postroom.from_url("sqlite:///shop.db", broker="memory:")

def insert():
    with app.begin() as session:
        session.execute(text("insert into item values (1)"))

async def main():
    async with app:
        insert()
        if (child := os.fork()) == 0:
            inherited = [file for file in psutil.Process().open_files() if "shop.db" in file.path]
            insert()
            os._exit(len(inherited))
        status = os.waitpid(child, 0)[1]
        insert()
    sys.exit(os.waitstatus_to_exitcode(status))

asyncio.run(main())
"""


@pytest.fixture
def path(tmp_path):
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
        connection.executescript(
            "pragma journal_mode = wal; create table item (n); "
            "insert into item values (1), (1), (1)"
        )
    return tmp_path / "shop.db"


def engine_of(app):
    return resources_of(app).database.engine


def application(path, client="pysqlite", **options):
    app = Postroom.from_url(f"sqlite+{client}:///{path}", broker="memory:", **options)
    connects = []
    engine = engine_of(app)
    event.listen(engine, "connect", lambda *_: connects.append(1))
    return app, connects


def scalar(app, sql):
    with app.begin() as session:
        result = session.execute(text(sql))
        return result.scalar() if result.returns_rows else None


async def test_no_connection_outlasts_the_application(path):
    app, connects = application(path)

    async with app:
        assert [scalar(app, "select count(*) from item") for _ in range(3)] == [3] * 3
    assert (len(connects), path.with_name("shop.db-wal").exists()) == (1, False)

    assert [scalar(app, "select count(*) from item") for _ in range(2)] == [3] * 2
    assert (len(connects), path.with_name("shop.db-wal").exists()) == (3, False)


async def test_an_async_engine_reuses_its_connection_too(path):
    app, connects = application(path, "aiosqlite")

    async with app:
        for _ in range(3):
            async with app.begin() as session:
                assert await session.scalar(text("select count(*) from item")) == 3

    assert (len(connects), path.with_name("shop.db-wal").exists()) == (1, False)


@pytest.mark.parametrize(
    ("change", "query", "expected"),
    [
        ("create temp table item (n)", "select count(*) from item", 3),
        ("create table temp.item (n)", "select count(*) from item", 3),
        ("pragma query_only = on", "pragma query_only", 0),
        ("pragma query_only(1)", "pragma query_only", 0),
        (
            "attach ':memory:' as other",
            "select count(*) from pragma_database_list where seq > 1",
            0,
        ),
    ],
)
async def test_a_transaction_gets_no_state_of_the_one_before(path, change, query, expected):
    app, _ = application(path)

    async with app:
        scalar(app, change)

        assert scalar(app, query) == expected


async def test_the_pragmas_of_a_connect_hook_stay(path):
    app, connects = application(path)
    event.listen(engine_of(app), "connect", lambda own, _: own.execute("pragma foreign_keys = on"))

    async with app:
        assert [scalar(app, "pragma foreign_keys") for _ in range(2)] == [1, 1]

    assert len(connects) == 1


async def test_unread_rows_keep_no_old_snapshot(path):
    app, _ = application(path)

    async with app:
        with app.begin() as session:
            unread = session.execute(text("select n from item"))
            assert unread.fetchone() == (1,)
        with closing(sqlite3.connect(path, autocommit=True)) as other:
            other.execute("insert into item values (1)")

        assert scalar(app, "select count(*) from item") == 4


async def test_a_replaced_file_is_opened_anew(path, tmp_path):
    backup = shutil.copy(path, tmp_path / "backup")
    app, _ = application(path)

    async with app:
        scalar(app, "delete from item")
        for file in tmp_path.glob("shop.db*"):
            file.unlink()
        backup.rename(path)

        assert scalar(app, "select count(*) from item") == 3


async def test_the_applications_own_class_of_connections_is_used(path):
    class Own(sqlite3.Connection):
        pass

    app, _ = application(path, engine_options={"connect_args": {"factory": Own}})

    async with app:
        with app.begin() as session:
            assert type(session.connection().connection.driver_connection) is Own


def test_a_forked_child_inherits_no_connection(path):
    subprocess.run([sys.executable, "-c", FORKS], cwd=path.parent, check=True, timeout=120)

    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("select count(*) from item").fetchone() == (6,)
