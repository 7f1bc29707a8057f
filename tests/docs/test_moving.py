"""A shop moves from SQLite to PostgreSQL as the guide says, and nothing is lost on the way."""

import json
import re
import runpy
import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import psycopg
import pytest

from postroom import Message
from tests.support.manual import ROOT, blocks, run

PAGE = "docs/guides/servers.md"
SECTION = (ROOT / PAGE).read_text().partition("\n## Migrating from SQLite\n")[2].split("\n## ")[0]
COMMANDS = re.findall(r"`((?:postroom|python) [^`]+)`", SECTION)
CHANGES = re.findall(r"^\| (`.+`) \| (`.+`) \|$", SECTION, re.MULTILINE)


def finish_the_tutorial(folder: Path) -> None:
    """Write the settings and all programs of the tutorial."""
    for block in blocks("docs/tutorial.md"):
        if block.title is not None:
            (folder / block.title).write_text(block.text)
    (folder / "boxes").touch()


def change_the_lines(folder: Path, postgresql: str, rabbitmq: str) -> None:
    """Replace the URLs in the page's table, and keep a copy with only the new broker."""
    database, broker = (before.strip("`") for before, _ in CHANGES)
    program = (folder / "shop.py").read_text().replace(broker, rabbitmq)
    (folder / "old_shop.py").write_text(program)
    (folder / "shop.py").write_text(program.replace(database, postgresql))
    assert "sqlite" not in (folder / "shop.py").read_text()


def unsent(status: str) -> Any:
    route = json.loads(status)["outbox"]["routes"]["orders"]
    return {state: route[state] for state in ("scheduled", "ready", "waiting", "held", "sent")}


@pytest.mark.soak
def test_a_shop_moves_from_sqlite(postgresql, rabbitmq, tmp_path, monkeypatch):
    """The steps of the page, one after the other."""
    drain, status, topology, init, tables, old_relay, old_status = COMMANDS
    order = "python shop.py 42"
    later = Message(
        type="shop.order-placed",
        payload=b'{"order_id":"43"}',
        deliver_at=datetime.now(UTC) + timedelta(hours=1),
    )

    finish_the_tutorial(tmp_path)
    monkeypatch.chdir(tmp_path)
    old = runpy.run_path("shop.py")["app"]
    run(f"{init} && {tables} && {order}", tmp_path)
    with old.begin() as connection:
        old.put(connection, later)
    run(drain, tmp_path)
    left = unsent(run(f"{status} --json", tmp_path))
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection, connection:
        billed = connection.execute("select order_id from bills").fetchall()
    connection.close()
    assert (billed, left) == (
        [("42",)],
        {"scheduled": 1, "ready": 0, "waiting": 0, "held": 0, "sent": 1},
    )

    change_the_lines(tmp_path, postgresql, rabbitmq)
    run(f"{topology} && {init} && {tables}", tmp_path)
    printed = run(f"{order} && {drain}", tmp_path)
    assert (printed.count("billed"), printed.count("packed")) == (1, 1)
    assert "no problems found" in run(f"{status} --check", tmp_path)
    assert bills(postgresql) == ["42"]

    with old.begin() as connection:
        assert old.move(connection, later.id, deliver_at=datetime.now(UTC)) == 1
    run(f"{old_relay} --until-empty && {drain}", tmp_path)
    assert unsent(run(f"{old_status} --json", tmp_path))["scheduled"] == 0
    assert bills(postgresql) == ["42", "43"]

    replay = old_relay.replace("relay", "replay --since 2h --yes")
    run(f"{replay} && {old_relay} --until-empty && {drain}", tmp_path)
    assert bills(postgresql) == ["42", "42", "43"], "what the file remembers is not known here"


def bills(postgresql: str) -> list[str]:
    with psycopg.connect(postgresql) as connection:
        found = connection.execute("select order_id from bills order by order_id").fetchall()
    return [order for (order,) in found]
