"""A process that has used a SQLite file is forked, as by a web server that preloads."""

import asyncio
import multiprocessing
import os
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from postroom.brokers.sqlite import EmbeddedBroker
from postroom.connections import aiosqlite_transactions, sqlite3_transactions
from postroom.connections.sqlite import SqliteTransactions
from postroom.message import Message
from postroom.outbox import SyncOutbox
from postroom.stores.sqlite import SqliteStore

pytestmark = [
    pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork on this system"),
    # Python warns of every fork beside threads; these are the ones that are tested.
    pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning"),
]

Run = Callable[[Any], Any]

LOOK = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).execute('select * from sqlite_master')"
COUNT = {"pooled": "orders", "stored": "postroom_outbox", "published": "message"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Shop:
    """How to place an order, what a child does before its first one, and how the parent ends."""

    place: Callable[[], object]
    inherit: Callable[[], object]
    end: Callable[[], object]


def order() -> Message:
    return Message(type="order", topic="orders", payload=b"")


def insert(begin: SqliteTransactions, number: str = "null") -> None:
    with begin() as connection:
        connection.execute("create table if not exists orders (number integer primary key)")
        connection.execute(f"insert into orders values ({number})")  # noqa: S608 - ours


def pooled(path: Path, _run: Run) -> Shop:
    """Write by `sqlite3_transactions`; an error closes the connection of the parent."""
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("pragma journal_mode = wal")
    begin = sqlite3_transactions(path)
    insert(begin)

    def end() -> None:
        with pytest.raises(sqlite3.IntegrityError):
            insert(begin, "1), (1")
        begin.close()

    return Shop(place=lambda: insert(begin), inherit=lambda: None, end=end)


def stored(path: Path, run: Run) -> Shop:
    """Put messages beside an open store."""
    store = SqliteStore(path)
    run(store.open())
    run(store.migrate())

    def place() -> None:
        with closing(sqlite3.connect(path)) as connection, connection:
            connection.execute("begin immediate")
            SyncOutbox(store).put(connection, order())
        run(store.stats())

    return Shop(place=place, inherit=lambda: run(store.open()), end=lambda: run(store.close()))


def published(path: Path, run: Run) -> Shop:
    """Publish to the embedded broker."""
    broker = EmbeddedBroker(path)

    def place() -> None:
        assert run(broker.publish([order()], timeout=timedelta(seconds=10))) == [None]

    return Shop(place=place, inherit=lambda: run(broker.open()), end=lambda: run(broker.close()))


@contextmanager
def forked(work: Callable[[], object]) -> Iterator[Callable[[], str]]:
    """Fork a child that does the work whenever it is told to, and says how that went."""
    context = multiprocessing.get_context("fork")
    here, there = context.Pipe()

    def serve() -> None:
        while there.recv() == "again":
            try:
                work()
                there.send("done")
            except sqlite3.Error as error:
                there.send(str(error))

    def ask() -> str:
        here.send("again")
        assert here.poll(20)
        return str(here.recv())

    child = context.Process(target=serve)
    child.start()
    try:
        yield ask
    finally:
        here.send("enough")
        child.join(20)
        here.close()
        there.close()
        assert child.exitcode == 0


@pytest.mark.parametrize("kind", [pooled, stored, published])
def test_what_a_child_commits_is_there(kind: Callable[[Path, Run], Shop], tmp_path: Path) -> None:
    """Also once the parent has closed the file, and the last other process after it."""
    path = tmp_path / "shop.db"
    with asyncio.Runner() as runner:
        shop = kind(path, runner.run)
        shop.place()
        inherit = iter([shop.inherit])

        def place() -> None:
            next(inherit, lambda: None)()
            shop.place()

        with forked(place) as child:
            said = [child()]
            shop.place()
            shop.end()
            subprocess.run([sys.executable, "-c", LOOK, str(path)], check=True)
            said += [child() for _ in range(10)]

    with closing(sqlite3.connect(path)) as connection:
        count = connection.execute(f"select count(*) from {COUNT[kind.__name__]}").fetchone()  # noqa: S608
    assert said == ["done"] * 11
    assert count == (13 + (kind is pooled),)


def test_a_fork_waits_for_the_transaction_of_another_thread(tmp_path: Path) -> None:
    begin = sqlite3_transactions(tmp_path / "shop.db", timeout=0.1)
    insert(begin)
    inside = threading.Event()

    def linger() -> None:
        with begin() as connection:
            connection.execute("insert into orders values (null)")
            inside.set()
            time.sleep(0.2)  # the fork comes meanwhile

    thread = threading.Thread(target=linger)
    thread.start()
    inside.wait()
    with forked(lambda: insert(begin)) as child:
        assert child() == "done"
    thread.join()

    with begin() as connection:
        assert connection.execute("select count(*) from orders").fetchone() == (3,)
    begin.close()


def test_a_fork_within_a_transaction_is_told(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The child could only fail, or lose what it commits; the parent goes on."""
    monkeypatch.setattr("postroom.process.forks._TIMEOUT", 3600)  # waiting for it would hang
    begin, other = (sqlite3_transactions(tmp_path / name) for name in ("shop.db", "other.db"))
    insert(begin)

    with begin() as connection:
        connection.execute("insert into orders values (null)")
        with pytest.warns(RuntimeWarning, match="the child cannot use"):
            here, there = said_by_child(begin), said_by_child(other)

    assert "was in a transaction when this process was forked" in here
    assert there == "done"
    with begin() as connection:
        assert connection.execute("select count(*) from orders").fetchone() == (2,)
    begin.close()


def said_by_child(begin: SqliteTransactions) -> str:
    with forked(lambda: insert(begin)) as child:
        return child()


async def test_a_fork_on_the_loop_does_not_wait_for_its_own_transaction(tmp_path: Path) -> None:
    begin = aiosqlite_transactions(tmp_path / "shop.db")

    async with begin() as connection:
        await connection.execute("create table orders (number integer primary key)")
        with pytest.warns(RuntimeWarning, match="fork before the transaction"):
            fork_and_end()

    async with begin() as connection:
        await connection.execute("insert into orders values (null)")


def fork_and_end() -> None:
    if (child := os.fork()) == 0:
        os._exit(0)
    os.waitpid(child, 0)


def test_tables_in_memory_stay_with_the_parent() -> None:
    begin = sqlite3_transactions(":memory:")
    insert(begin)

    fork_and_end()

    with begin() as connection:
        assert connection.execute("select count(*) from orders").fetchone() == (1,)
    begin.close()
