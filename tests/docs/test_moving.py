"""A shop moves from SQLite to PostgreSQL as the guide says, and nothing is lost on the way."""

import json
import re
import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import psycopg
import pytest

from postroom import Message, Settings, SyncOutbox
from postroom.connections import sqlite3_transactions
from postroom.route import Routes
from postroom.stores.sqlite import SqliteStore
from tests.docs.test_docs import ROOT, blocks, run

PAGE = "docs/guides/servers.md"
SECTION = (ROOT / PAGE).read_text().partition("\n## Migrating from SQLite\n")[2].split("\n## ")[0]
COMMANDS = re.findall(r"`((?:POSTROOM_STORE=\S+ )?(?:postroom|python) [^`]+)`", SECTION)
CHANGES = re.findall(r"^\| (`.+`) \| (`.+`) \|$", SECTION, re.MULTILINE)


def finish_the_tutorial(folder: Path) -> None:
    """Write the settings and all programs of the tutorial."""
    for block in blocks("docs/tutorial.md"):
        if block.title is not None:
            (folder / block.title).write_text(block.text)
    (folder / "boxes").touch()


def change_the_lines(folder: Path, postgresql: str, rabbitmq: str) -> None:
    """Change what the table of the page names, wherever it stands."""
    files = [path for path in folder.iterdir() if path.suffix in {".toml", ".py"}]
    for before, after in CHANGES:
        old, new = before.strip("`"), "\n".join(re.findall("`(.+?)`", after))
        having = [path for path in files if old in path.read_text()]
        assert having, old
        for path in having:
            path.write_text(path.read_text().replace(old, new))
    assert not [path for path in files if "sqlite" in path.read_text()]
    config = re.sub(r"postgresql:.+(?=\")", postgresql, (folder / "postroom.toml").read_text())
    (folder / "postroom.toml").write_text(re.sub(r"amqp:.+(?=\")", rabbitmq, config))


def unsent(status: str) -> Any:
    route = json.loads(status)["outbox"]["routes"]["orders"]
    return {state: route[state] for state in ("scheduled", "ready", "waiting", "held", "sent")}


@pytest.mark.soak
def test_a_shop_moves_from_sqlite(postgresql: str, rabbitmq: str, tmp_path: Path) -> None:
    """The steps of the page, one after the other."""
    relay, consume, status, topology, init, tables, old_relay, old_status = COMMANDS
    order = "python shop.py 42 9.90"
    begin = sqlite3_transactions(tmp_path / "shop.db")
    later = Message(
        type="shop.order-placed",
        payload=b'{"order_id":"43","amount":"1"}',
        deliver_at=datetime.now(UTC) + timedelta(hours=1),
    )

    finish_the_tutorial(tmp_path)
    routes = Routes(Settings.load(tmp_path / "postroom.toml").routes)
    old = SyncOutbox(SqliteStore(tmp_path / "shop.db"), routes=routes)
    run(f"{init} && {tables} && {order}", tmp_path)
    with begin() as connection:
        old.put(connection, later)
    run(f"{relay} && {consume}", tmp_path)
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
    run(f"{order} && {relay} && {consume}", tmp_path)
    assert run("python bills.py && python packed.py", tmp_path) == (
        "order 42: 9.90\norder 42: packed\n"
    )
    assert bills(postgresql) == ["42"]

    with begin() as connection:
        assert old.move(connection, later.id, deliver_at=datetime.now(UTC)) == 1
    begin.close()
    run(f"{old_relay} --until-empty && {consume}", tmp_path)
    assert unsent(run(f"{old_status} --json", tmp_path))["scheduled"] == 0
    assert bills(postgresql) == ["42", "43"]

    replay = old_relay.replace("relay", "replay --since 2h --yes")
    run(f"{replay} && {old_relay} --until-empty && {consume}", tmp_path)
    assert bills(postgresql) == ["42", "42", "43"], "what the file remembers is not known here"


def bills(postgresql: str) -> list[str]:
    with psycopg.connect(postgresql) as connection:
        found = connection.execute("select order_id from bills order by order_id").fetchall()
    return [order for (order,) in found]
