"""`--listen`: what a probe is told of a relay and of a consumer, from the start to the end."""

import asyncio
import json
import re
import signal
import subprocess
import time
from pathlib import Path
from textwrap import dedent
from typing import Any
from urllib.parse import quote, urlsplit

import pytest

from postroom.lab.servers.postgresql import free_port
from postroom.lab.servers.proxy import Proxy
from tests.cli.shop import Shop
from tests.support import postgresql, probing
from tests.support.servers import Server, needed, postgresql_servers

SLOW = dedent("""
    import time
    from pathlib import Path

    from postroom import Consumer
    from postroom.connections import sqlite3_transactions
    from postroom.stores.sqlite import SqliteStore

    consumer = Consumer(
        "billing", begin=sqlite3_transactions("shop.db"), store=SqliteStore("shop.db")
    )

    @consumer.on("shop.order-placed")
    def bill(message, context):
        Path("began").touch()
        while not Path("go").exists():
            time.sleep(0.01)
""")


def served(process: subprocess.Popen[str]) -> str:
    """Return where the process says that its health is."""
    assert process.stderr is not None
    for line in process.stderr:
        if found := re.search(r"health: (http://\S+)/ready", line):
            return found[1]
    raise AssertionError("the process ended")


def exists(path: Path) -> None:
    until = time.monotonic() + 30
    while not path.exists():
        assert time.monotonic() < until
        time.sleep(0.01)


@pytest.mark.soak
def test_ready_goes_red_first_and_what_has_begun_is_ended(shop: Shop) -> None:
    """A probe that comes while the process ends is told so, and that it lives."""
    (shop.path / "slow.py").write_text(SLOW)
    shop.put(shop.order())
    assert shop.cli("relay", "--until-empty").code == 0
    process = shop.process("consume", "slow:consumer", "--listen", "127.0.0.1:0", "--json")
    url = served(process)
    exists(shop.path / "began")
    assert asyncio.run(probing.probe(url))[0] == 200

    process.send_signal(signal.SIGTERM)
    told = asyncio.run(probing.until(url, lambda report: not report["ready"]))
    live, _ = asyncio.run(probing.probe(url, "live"))
    (shop.path / "go").touch()
    out, err = process.communicate(timeout=30)

    assert told["reasons"] == ["the process was told to stop"]
    assert told["parts"] == {"consumer billing": []}
    assert live == 200
    assert (process.returncode, json.loads(out)["handled"]) == (0, 1), err


def test_a_relay_without_its_broker_is_live_and_not_ready(shop: Shop) -> None:
    """There is no message yet, and still it is seen."""
    process = shop.process(
        "relay", "--listen", "127.0.0.1:0", POSTROOM_BROKER="sqlite:////no/such/directory/b.db"
    )
    url = served(process)

    def names_it(report: dict[str, Any]) -> bool:
        return "cannot use its broker: " in str(report["parts"].get("route default"))

    told = asyncio.run(probing.until(url, names_it))
    live, _ = asyncio.run(probing.probe(url, "live"))
    process.terminate()
    process.communicate(timeout=30)

    assert told["parts"]["route default"][0].startswith("cannot use its broker: ")
    assert (live, process.returncode) == (200, 0)


@pytest.mark.soak
@pytest.mark.parametrize("server", needed(postgresql_servers(), "PostgreSQL"))
def test_a_relay_waits_for_a_database_that_starts_later(shop: Shop, server: Server) -> None:
    """It is not ready meanwhile, and exits on a permanent error."""
    parts = urlsplit(server.url)
    with (
        postgresql.sandbox(server.url) as sandbox,
        Proxy(parts.hostname or "", parts.port or 5432) as proxy,
    ):
        there = parts._replace(netloc=f"{parts.username}@127.0.0.1:{proxy.port}")
        address = f"{there.geturl()}?schema={quote(sandbox.schema)}"
        proxy.refuse()
        process = shop.process("relay", "--listen", "127.0.0.1:0", POSTROOM_STORE=address)
        url = served(process)
        assert process.stderr is not None
        assert "the database is not available yet" in next(iter(process.stderr))
        early, why = asyncio.run(probing.probe(url))
        proxy.restore()
        asyncio.run(probing.until(url, lambda report: report["ready"]))
        process.terminate()
        process.communicate(timeout=30)
        nowhere = parts._replace(path="/no_such_database").geturl()

        refused = shop.cli("relay", POSTROOM_STORE=nowhere)

    assert (early, process.returncode) == (503, 0)
    assert why["reasons"][0].startswith("start waits for a database: ")
    assert (refused.code, "create it, or correct the URL" in refused.err) == (3, True)


def test_an_address_that_is_none_ends_the_command(shop: Shop) -> None:
    done = shop.cli("relay", "--listen", "8080", "--until-empty")

    assert done.code == 2
    assert "'8080' is not HOST:PORT" in done.err


def test_the_monitor_reports_the_backlog_without_a_relay(shop: Shop) -> None:
    shop.put(shop.order())
    process = shop.process("monitor", "--listen", "127.0.0.1:0")
    url = served(process)

    ready = asyncio.run(probing.until(url, lambda report: report["ready"]))
    health = asyncio.run(probing.probe(url, "health"))
    _, _, metrics = asyncio.run(probing.ask(url, "GET /metrics HTTP/1.1\n\n"))
    process.send_signal(signal.SIGTERM)
    process.communicate(timeout=30)

    assert ready["parts"] == {"monitor": []}
    assert health == (
        200,
        {"status": "degraded", "reasons": ["1 unsent and no relay alive (postroom relay)"]},
    )
    assert shop.cli("status", "--json").json["health"] == "degraded"
    assert 'postroom_outbox_messages{route="default",state="ready"} 1.0' in metrics
    assert process.returncode == 0
    assert shop.states() == {"ready": 1}


def test_the_monitor_prints_its_files_without_any_database(empty_shop: Shop) -> None:
    assert "alert: PostroomDeadLetters" in empty_shop.cli("monitor", "--print", "alerts").out
    assert empty_shop.cli("monitor", "--print", "dashboard").json["title"] == "Postroom"
    assert empty_shop.cli("monitor", "--print", "alerts", "billing:consumer").code == 2
    assert not list(empty_shop.path.iterdir())


@pytest.mark.soak
def test_the_monitor_answers_while_the_database_is_down_and_shows_no_password(shop: Shop) -> None:
    store = f"postgresql://ann:s3cr3t@127.0.0.1:{free_port()}/shop"
    process = shop.process("monitor", "--listen", "127.0.0.1:0", POSTROOM_STORE=store)
    url = served(process)

    asyncio.run(probing.until(url, lambda report: "start" in report["parts"]))
    code, health = asyncio.run(probing.probe(url, "health"))
    _, _, metrics = asyncio.run(probing.ask(url, "GET /metrics HTTP/1.1\n\n"))
    process.kill()
    _, err = process.communicate(timeout=30)

    assert (code, health["status"]) == (503, "unhealthy")
    assert "waits for a database" in health["reasons"][0]
    assert health["reasons"][1:] == []
    assert "postroom_database_up 0.0" in metrics
    assert "s3cr3t" not in f"{health}{metrics}{err}"
