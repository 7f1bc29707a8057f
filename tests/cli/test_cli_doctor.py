"""`doctor`: finds what makes no noise, says what to do, and is quiet where all is well."""

import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta
from operator import itemgetter
from textwrap import dedent
from types import SimpleNamespace

import pytest

from postroom.message import Message
from tests.cli.shop import Shop
from tests.cli.two_applications import apps, sql  # noqa: F401

HOUR = 3_600_000_000
WITHOUT_TABLES = """
from postroom import Consumer
from postroom.connections import sqlite3_transactions
from postroom.stores.sqlite import SqliteStore

begin, store = sqlite3_transactions("new.db"), SqliteStore("new.db")
consumer = Consumer("billing", begin=begin, store=store)
consumer.on("shop.order-placed")(lambda message, context: None)
"""


def remember(shop: Shop, consumer: str, *hours_ago: float) -> None:
    """Let a consumer have handled messages so many hours ago."""
    now = int(datetime.now(UTC).timestamp() * 1_000_000)
    with closing(sqlite3.connect(shop.path / "shop.db")) as connection, connection:
        connection.executemany(
            "insert into postroom_inbox values (?, ?, 'x', ?)",
            [(consumer, str(ago).encode(), now - int(ago * HOUR)) for ago in hours_ago],
        )


def test_a_healthy_shop_has_nothing_to_worry_about(shop: Shop) -> None:
    remember(shop, "billing", 50, 1)
    remember(shop, "shipping", 50, 1)

    done = shop.cli("doctor")

    assert (done.code, done.err) == (0, "")
    assert done.out.splitlines() == [
        "checked store sqlite:///shop.db?busy_timeout=200ms",
        "checked broker default",
        "no problems found",
    ]


def test_an_old_dead_letter_is_found(shop: Shop) -> None:
    old = int((datetime.now(UTC) - timedelta(days=40)).timestamp() * 1000)
    shop.reject("shipping", Message(type="t", payload=b"", id=f"{old:012x}70008000000000000000"))

    done, text = shop.cli("doctor", "--json"), shop.cli("doctor").out

    assert done.code == 1
    letter, dead = done.json["findings"]
    assert letter["about"] == "group shipping"
    assert "its oldest dead letter is 40d old" in letter["problem"]
    assert (dead["about"], dead["problem"]) == ("group shipping", "1 dead letter")
    assert "! group shipping: its oldest dead letter" in text
    assert "  -> inspect it before a replay" in text


def test_what_lies_in_the_table_for_too_long_is_found(shop: Shop) -> None:
    shop.dead(1)
    shop.put(shop.order())
    assert shop.cli("relay", "--until-empty").code == 0
    with closing(sqlite3.connect(shop.path / "shop.db")) as connection, connection:
        connection.execute(
            "update postroom_outbox set created_at = created_at - ?, settled_at = settled_at - ?",
            (40 * 24 * HOUR, 40 * 24 * HOUR),
        )

    dead, sent, *present = shop.cli("doctor", "--json").json["findings"]

    assert dead["cure"].endswith("postroom dead list --route default")
    assert sent["problem"].startswith("the oldest sent message is 40d old")
    assert [one["about"] for one in present] == ["route default", "topic shop.order-placed"]


def test_what_status_worries_about_is_found_too(shop: Shop) -> None:
    """Who runs only one of the two at night hears of it."""
    shop.dead(1)
    shop.put(shop.order())
    assert shop.cli("relay", "--until-empty").code == 0
    shop.put(shop.order(), shop.order())

    done = shop.cli("doctor", "--json")

    parts = itemgetter("about", "problem", "cure")
    assert done.code == 1
    findings = list(map(parts, done.json["findings"]))
    assert findings == list(map(parts, shop.cli("status", "--json").json["findings"]))
    assert findings[0][::2] == ("route default", "postroom dead list --route default")
    assert findings[0][1].startswith("1 dead, because its payload of * bytes is over the limit")
    assert findings[1:] == [
        ("", "2 unsent and no relay alive", "postroom relay"),
        ("topic shop.order-placed", "1 message and no subscriber", "start its consumer"),
    ]


def test_a_queue_that_nobody_works_off_is_counted_in_good_english(shop: Shop) -> None:
    shop.subscribe("shipping", "shop.order-placed")
    shop.put(shop.order())
    assert shop.cli("relay", "--until-empty").code == 0

    (found,) = shop.cli("doctor", "--json").json["findings"]

    assert found["problem"] == "1 message and no consumer is alive"


def test_a_disk_with_next_to_nothing_left_is_found(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=2**20))

    done = shop.cli("doctor", "--json")

    assert done.code == 1
    assert [(one["about"], one["cure"]) for one in done.json["findings"]] == [
        ("store", "free space there"),
        ("broker default", "free space there"),
    ]
    assert "shop.db has 1.0 MiB left" in done.json["findings"][0]["problem"]
    assert shop.cli("status", "--check").code == 0


def test_a_broker_that_is_away_does_not_hide_the_rest(shop: Shop) -> None:
    with closing(sqlite3.connect(shop.path / "shop.db")) as connection:
        indexes = "select name from sqlite_master where type = 'index' and sql is not null"
        connection.execute(f"drop index {connection.execute(indexes).fetchall()[0][0]}")

    done = shop.cli("doctor", "--json", POSTROOM_BROKER="sqlite:////no/such/directory/b.db")

    assert done.code == 1
    index, away = done.json["findings"]
    assert (index["about"], away["about"]) == ("store", "broker default")
    assert "set POSTROOM_BROKER if another is meant" in away["cure"]


AWAY = """
from postroom import Consumer, Postroom
from postroom.connections import sqlite3_transactions

store = Postroom.from_settings().store
consumer = Consumer("billing", begin=sqlite3_transactions("shop.db"), store=store)
consumer.on("shop.order-placed")(lambda message, context: None)
"""


def test_a_database_that_is_away_does_not_hide_the_rest(shop: Shop) -> None:
    (shop.path / "far_away.py").write_text(AWAY)
    nobody = "postgresql://postgres@127.0.0.1:1/shop"
    lost = {"POSTROOM_STORE": nobody, "POSTROOM_BROKER": "sqlite:////no/such/directory/b.db"}

    done = shop.cli("doctor", "far_away:consumer", "--json", **lost)

    assert (done.code, done.err) == (1, "")
    assert done.json["asked"] == [f"store {nobody}", "store of billing", "broker default"]
    store, own, broker = done.json["findings"]
    assert (store["about"], own["about"]) == (f"store {nobody}", "store of billing")
    assert "Connect call failed" in store["problem"]
    assert "POSTROOM_STORE" in store["cure"]
    assert broker["about"] == "broker default"


def test_the_variable_of_a_further_broker_is_named(shop: Shop) -> None:
    away = {"POSTROOM_BROKERS__AUDIT": "sqlite:////no/such/directory/b.db"}

    (found,) = shop.cli("doctor", "--json", **away).json["findings"]

    assert found["about"] == "broker audit"
    assert "set POSTROOM_BROKERS__AUDIT if another is meant" in found["cure"]


@pytest.mark.soak
def test_the_topics_of_a_consumer_are_looked_at(shop: Shop) -> None:
    """The embedded broker keeps what was handled for a day, unless it is told otherwise."""
    (shop.path / "checked.py").write_text(
        dedent("""
            from postroom import Consumer
            from postroom.connections import sqlite3_transactions
            from postroom.stores.sqlite import SqliteStore

            one = Consumer(
                "billing", begin=sqlite3_transactions("shop.db"), store=SqliteStore("shop.db")
            )
            one.on("shop.order-placed")(lambda message, context: None)
        """)
    )
    long = {"POSTROOM_BROKER": "sqlite:///broker.db?retention=90d"}

    process = shop.process("consume", "checked:one", POSTROOM_BROKER=long["POSTROOM_BROKER"])
    assert process.stderr is not None
    assert any('event=warned about="broker default"' in line for line in process.stderr)
    process.terminate()
    process.communicate(timeout=30)

    well = shop.cli("doctor", "checked:one", "--json")
    short = shop.cli("doctor", "checked:one", "--json", **long)

    assert well.code == 0, well.out
    assert "store of billing" in well.json["asked"]
    (found,) = short.json["findings"]
    assert found["cure"] == 'set inbox = "90d" under [retention]'


APART = """
from postroom import Consumer
from postroom.connections import sqlite3_transactions
from postroom.stores.sqlite import SqliteStore

begin = sqlite3_transactions("shop.db")
well = Consumer("billing", begin=begin, store=SqliteStore("shop.db"))
apart = Consumer("billing", begin=begin, store=SqliteStore("other.db"))
for one in well, apart:
    one.on("shop.order-placed")(lambda message, context: None)
"""


def test_a_consumer_whose_store_is_another_database_is_found_before_it_runs(shop: Shop) -> None:
    """Both have the tables of Postroom, so that nothing fails."""
    (shop.path / "two_databases.py").write_text(APART)
    assert shop.cli("init", POSTROOM_STORE="sqlite:///other.db").code == 0

    well = shop.cli("doctor", "two_databases:well", "--json").json["findings"]
    (found,) = shop.cli("doctor", "two_databases:apart", "--json").json["findings"]
    quiet = shop.cli("status", "two_databases:well", "--json").json["problems"]
    (told,) = shop.cli("status", "two_databases:apart", "--json").json["problems"]

    assert (well, quiet) == ([], [])
    assert found["about"] == "consumer billing"
    assert "to a different database than its store" in found["problem"]
    assert told.startswith("consumer billing: it commits to a different database")


MOVED = """
import os

from postroom import Consumer
from postroom.connections import sqlite3_transactions
from postroom.stores.postgresql import PostgresqlStore

store = PostgresqlStore(os.environ["POSTROOM_STORE"])
billing = Consumer("billing", begin=sqlite3_transactions("shop.db"), store=store)
billing.on("shop.order-placed")(lambda message, context: None)
"""


def test_a_consumer_that_was_moved_by_half_is_found_before_it_runs(
    shop: Shop, postgresql: str
) -> None:
    (shop.path / "moved.py").write_text(MOVED)
    assert shop.cli("init", POSTROOM_STORE=postgresql).code == 0

    run = shop.cli("doctor", "moved:billing", "--json", POSTROOM_STORE=postgresql)

    (found,) = run.json["findings"]
    assert "a connection to SQLite, but the store is on PostgreSQL" in found["problem"]
    assert "point the consumer's `begin` and `store` at the same database" in found["cure"]


def test_every_suggested_command_keeps_the_app(apps):  # noqa: F811
    apps.send(1)
    sql("shop.db", "update postroom_outbox set settled_at = 1")
    apps.bill()
    apps.send(2)
    apps.succeed("--app=shop:app", "pause", "--route=default")

    for flags in ((), ("--json",)):
        output = apps.cli("--app=shop:app", "doctor", *flags).out

        assert "postroom --app shop:app resume --route default" in output
        assert "run it: postroom --app shop:app consume" in output
        assert "`postroom --app shop:app prune`" in output
        assert output.count("postroom ") == output.count("postroom --app shop:app ")
