"""A fork that runs none of Python's hooks, as that of uWSGI."""

import subprocess
import sys

import pytest

from tests.support.servers import needed, postgresql_servers

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs fork")

FORK = "import ctypes, os, sys; fork = ctypes.PyDLL(None).fork"
ENGINE = """
from sqlalchemy import create_engine, text
from postroom import Postroom

engine = create_engine(sys.argv[1].replace("://", "+psycopg://"), pool_pre_ping=True)
app = Postroom.from_engine(engine)
engine.dispose()

def print_backend():
    with app.begin() as session:
        print(session.scalar(text("select pg_backend_pid()")))

print_backend()
if fork():
    os.wait()
print_backend()
"""
SQLITE = """
import sqlite3
from postroom.connections.sqlite import sqlite3_transactions

setup = sqlite3.connect(sys.argv[1])
setup.executescript("pragma journal_mode = wal; create table orders (number)")
setup.close()
begin = sqlite3_transactions(sys.argv[1])
from_child, to_parent = os.pipe()
from_parent, to_child = os.pipe()

def insert():
    with begin() as connection:
        connection.execute("insert into orders values (1)")

insert()
if not fork():
    insert()
    os.write(to_parent, b".")
    os.read(from_parent, 1)
    insert()
    os._exit(0)
os.close(to_parent)
os.read(from_child, 1)
begin.close()  # deletes the WAL, unless the child holds a lock
os.write(to_child, b".")
os.wait()
with begin() as connection:
    print(*connection.execute("select count(*) from orders").fetchone())
"""


def output_of(script, argument):
    return subprocess.check_output(
        [sys.executable, "-uc", FORK + script, argument], text=True
    ).split()


@pytest.mark.parametrize("server", needed(postgresql_servers(), "PostgreSQL"))
def test_the_child_gets_a_new_pool_and_the_parent_keeps_its_own(server):
    before, child, after = output_of(ENGINE, server.url)

    assert before == after != child


def test_the_child_loses_no_commit_on_sqlite(tmp_path):
    assert output_of(SQLITE, tmp_path / "shop.db") == ["3"]
