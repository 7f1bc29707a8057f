"""When a SQLite file is asked for commits: after a write, or often where writes are not told."""

import select
import sqlite3
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from postroom._internal import commit_poller
from postroom._internal.commit_poller import CommitPoller

needs_inotify = pytest.mark.skipif(sys.platform != "linux", reason="inotify is Linux's own")


class SimulatedTime:
    """A clock that moves only by the time that the code asks to sleep or poll."""

    now = 0.0

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds

    def poller(self):
        real = select.poll()

        def poll(milliseconds):
            ready = real.poll(0)
            if not ready:
                self.sleep(milliseconds / 1000)
            return ready

        return SimpleNamespace(register=real.register, poll=poll)


@pytest.fixture(autouse=True)
def _simulated_time(monkeypatch):
    clock = SimulatedTime()
    monkeypatch.setattr(commit_poller, "time", clock)
    monkeypatch.setattr(
        commit_poller, "select", SimpleNamespace(poll=clock.poller, POLLIN=select.POLLIN)
    )


@pytest.fixture
def poller() -> Iterator[CommitPoller]:
    made = CommitPoller()
    yield made
    made.close()


@pytest.fixture
def database(tmp_path: Path) -> Iterator[sqlite3.Connection]:
    connection = sqlite3.connect(tmp_path / "shop.db", isolation_level=None)
    connection.execute("pragma journal_mode = wal")
    connection.execute("create table orders (id)")
    yield connection
    connection.close()


def _waits(poller: CommitPoller, seconds: float) -> int:
    """Return how often it was time to ask."""
    count, until = 0, commit_poller.time.monotonic() + seconds
    while commit_poller.time.monotonic() < until:
        poller.wait()
        count += 1
    return count


def _learn(poller: CommitPoller, database: sqlite3.Connection, path: Path) -> None:
    """Let a commit be announced, and wait until nobody writes any more."""
    poller.follow(path)
    database.execute("insert into orders values (1)")
    poller.wait()
    poller.committed()
    _waits(poller, 0.1)


@needs_inotify
def test_once_a_commit_was_announced_nothing_is_asked_without_a_write(
    poller: CommitPoller, database: sqlite3.Connection, tmp_path: Path
) -> None:
    poller.follow(tmp_path / "shop.db")
    assert _waits(poller, 0.3) > 10  # nobody knows yet whether writes are announced here
    _learn(poller, database, tmp_path / "shop.db")
    assert _waits(poller, 0.5) < 10


@needs_inotify
@pytest.mark.parametrize("by", ["a write", "a ring"])
def test_a_wait_is_ended(
    poller: CommitPoller,
    database: sqlite3.Connection,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    by: str,
) -> None:
    _learn(poller, database, tmp_path / "shop.db")
    monkeypatch.setattr(commit_poller, "_LONG_INTERVAL", 3600.0)
    monkeypatch.setattr(commit_poller, "select", select)
    path = tmp_path / "shop.db"
    timer = threading.Timer(0.1, poller.interrupt if by == "a ring" else lambda: _insert(path))
    timer.start()
    poller.wait()  # hangs unless it is woken
    timer.join()


@needs_inotify
def test_a_commit_that_came_unannounced_makes_it_ask_often_again(
    poller: CommitPoller, database: sqlite3.Connection, tmp_path: Path
) -> None:
    """As on a volume that other machines write to."""
    _learn(poller, database, tmp_path / "shop.db")
    poller.committed()
    assert _waits(poller, 0.3) > 10


def test_without_inotify_it_asks_often(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, database: sqlite3.Connection
) -> None:
    monkeypatch.setattr(commit_poller, "_libc", object())
    poller = CommitPoller()
    poller.follow(tmp_path / "shop.db")
    database.execute("insert into orders values (1)")
    poller.committed()
    poller.interrupt()
    assert _waits(poller, 0.3) > 10
    poller.close()


def _insert(path: Path) -> None:
    connection = sqlite3.connect(path, isolation_level=None)
    connection.execute("insert into orders values (2)")
    connection.close()
