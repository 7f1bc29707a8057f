"""External routes without a connector: settings, puts, diagnosis, pruning and the command."""

import asyncio
import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import psycopg
import pytest

from postroom import Message, Postroom, Route, Routes, Settings, SyncOutbox
from postroom.brokers.kafka.mapping import message_of, record_of
from postroom.errors import InvalidMessage, PutRefused, SettingsError
from postroom.observe import metrics
from postroom.operations import Operations
from postroom.operations.status.gauges import gauges_of
from postroom.stores.postgresql import PostgresqlStore
from postroom.stores.sqlite import SqliteStore
from postroom.testing.recording import SyncRecordingOutbox
from tests.support.waiting import until

ORDERS = Route(name="orders", types=("order.*",), external=True)
ROUTE = '[[routes]]\nname = "orders"\ntypes = ["order.*"]\nexternal = true\n'
LATER = datetime.now(UTC) + timedelta(days=1)


def order(**fields):
    return Message(type="order.placed", payload=b"{}", **fields)


def put(url, *messages, route=ORDERS):
    with psycopg.connect(url) as connection, connection.transaction():
        SyncOutbox(PostgresqlStore(url), routes=Routes([route])).put(connection, *messages)


def rows(url):
    with psycopg.connect(url) as connection:
        return connection.execute(
            "select route, state from postroom_outbox order by seq"
        ).fetchall()


@pytest.fixture
def shop(empty_shop, postgresql):
    settings = f'store = "{postgresql}"\nbroker = "memory:"\n'
    (empty_shop.path / "postroom.toml").write_text(settings + ROUTE)
    (empty_shop.path / "other.toml").write_text(settings)
    assert empty_shop.cli("init").code == 0
    return empty_shop


@pytest.mark.parametrize(
    "options",
    [{"at_most_once": True}, {"cloudevents": "/shop"}, {"per_outbox": True}, {"consumers": ("a",)}],
)
def test_options_that_need_a_relay_are_refused(options):
    with pytest.raises(ValueError, match=rf"{next(iter(options))}.*remove external"):
        replace(ORDERS, **options)


def test_external_routes_must_share_a_broker():
    with pytest.raises(ValueError, match="one broker"):
        Routes([ORDERS, replace(ORDERS, name="audit", broker="audit")])


def test_another_database_is_refused(tmp_path):
    store = SqliteStore(tmp_path / "shop.db")
    outbox = SyncOutbox(store, routes=Routes([ORDERS]))

    with pytest.raises(SettingsError, match="needs PostgreSQL"):
        Postroom(Settings(routes=(ORDERS,)), store=store)
    with pytest.raises(PutRefused, match="needs PostgreSQL"):
        outbox.prepare(order())
    assert outbox.prepare(Message(type="mail.due", payload=b"{}"))


@pytest.mark.parametrize("fields", [{"deliver_at": LATER}, {"expires_at": LATER}, {"topic": "a b"}])
def test_a_message_that_the_connector_cannot_publish_is_refused_in_tests_too(fields):
    outbox = SyncRecordingOutbox(routes=Routes([ORDERS]))

    assert outbox.put(order())
    with pytest.raises(InvalidMessage, match="route 'orders'"):
        outbox.put(order(**fields))


def test_packed_headers_are_unpacked_and_yield_to_the_records_own():
    packed = '{"a": "ü", "postroom-id": "mine", "postroom-seq": "old"}'.encode()
    headers = [("postroom-id", b"1"), ("postroom-seq", b"7"), ("postroom-headers", packed)]

    message = message_of("orders", None, b"", headers)

    assert message.id == "1"
    assert message.headers == {"a": "ü", "postroom-id": "mine", "postroom-seq": "7"}


@pytest.mark.parametrize("text", ["", "[]", "null", '{"a": 1}', '{"a": "\\ud800"}', "[" * 5000])
def test_invalid_packed_headers_are_kept_as_one_header(text):
    message = message_of("orders", None, b"", [("postroom-headers", text.encode())])

    assert message.headers == {"postroom-headers": text}


def test_a_users_header_of_that_name_is_not_unpacked():
    message = order(topic="orders", headers={"postroom-headers": '{"a": "b"}'})

    assert message_of(*record_of(message)[:4]) == message


def test_no_relay_takes_the_rows_and_no_prune_deletes_them(shop, postgresql):
    both = replace(ORDERS, consumers=("billing",), publish=True)
    put(postgresql, order(), Message(type="mail.due", payload=b"", deliver_at=LATER), route=both)
    before = rows(postgresql)

    relayed = shop.cli("relay", "--until-empty", "--json")
    pruned = shop.cli("--config", "other.toml", "prune", "--sent-older-than", "0s")

    assert before == [("orders", "sent"), ("inbox:billing", "ready"), ("default", "scheduled")]
    assert relayed.json["sent"] == 0
    assert "external routes were kept" in pruned.err
    assert rows(postgresql) == before


@pytest.mark.soak
async def test_a_prune_does_not_read_the_rows_that_are_too_new(shop, postgresql):
    def rows_read():
        with psycopg.connect(postgresql) as connection:
            return connection.execute(
                "select n_tup_del, seq_tup_read + idx_tup_fetch from pg_stat_user_tables"
                " where relid = cast('postroom_outbox' as regclass)"
            ).fetchone()

    with psycopg.connect(postgresql, autocommit=True) as connection:
        connection.execute("alter table postroom_outbox set (autovacuum_enabled = false)")
        connection.execute(
            "insert into postroom_outbox (id, route, lane, state, created_at, settled_at, type,"
            " topic, content_type, headers, payload)"
            " select n, 'default', 0, 'sent', 1, case when n <= 500 then n else %s end, 't', 't',"
            " 'c', '{}', '' from generate_series(1, 10000) as n",
            [int(LATER.timestamp() * 1e6)],
        )
        connection.execute("analyze postroom_outbox")

    pruned = await asyncio.to_thread(shop.cli, "--config", "other.toml", "prune")

    assert pruned.code == 0
    await until(lambda: rows_read()[0] == 500)
    assert rows_read()[1] < 5000


def test_a_replay_goes_through_a_relay(shop, postgresql):
    put(postgresql, message := order())
    (shop.path / "postroom.toml").write_text(
        (shop.path / "postroom.toml").read_text() + "allow_no_subscribers = true\n"
    )
    shown = shop.cli("show", message.id, "--json").out

    assert shop.cli("replay", message.id, "--yes").code == 0
    assert shop.cli("relay", "--until-empty", "--json").json["sent"] == 1

    assert "left to Debezium" in shown
    assert "confirmed by the broker" not in shown
    assert "postroom-external" not in shown
    assert shop.cli("prune", "--sent-older-than", "0s", "--json").json["sent"] == 1


@pytest.mark.parametrize("position", [4096, -4096, 0])
def test_the_log_position_of_a_row_is_not_a_delivery_time(shop, postgresql, position):
    put(postgresql, message := order())
    with psycopg.connect(postgresql, autocommit=True) as connection:
        # A put records it only with wal_level = logical.
        connection.execute("update postroom_outbox set deliver_at = %s", [position])

        assert '"deliver_at": null' in shop.cli("show", message.id, "--json").out
        assert shop.cli("replay", message.id, "--yes").code == 0
        assert connection.execute("select deliver_at from postroom_outbox").fetchall() == [(None,)]


def test_a_connector_that_was_never_set_up_is_the_only_problem(shop, postgresql):
    put(postgresql, order())

    async def gauges():
        async with Postroom(Settings.load(environ={})) as postroom:
            return gauges_of(await Operations(postroom).status(), routes=(), consumers=())

    (finding,) = shop.cli("doctor", "--json").json["findings"]
    (problem,) = shop.cli("status", "--json").json["problems"]
    waited = shop.cli("debezium", "--wait", "0.1s")

    assert re.match("wal_level is|the publication", finding["problem"])
    assert finding["problem"] in problem
    assert asyncio.run(gauges())[metrics.CONNECTOR_UP] == {(): 0}
    assert waited.code == 1


def test_the_configuration_names_the_table_and_has_no_password(shop, postgresql):
    store = postgresql.replace("@", ":s3cret@") if "postgres@" in postgresql else postgresql

    printed = shop.cli("debezium", POSTROOM_STORE=store)
    sql = shop.cli("debezium", "--sql").out

    config = printed.json["config"]
    assert "s3cret" not in printed.out + printed.err
    assert config["database.dbname"] == postgresql.rpartition("/")[2]
    assert config["table.include.list"] == r"public\.postroom_outbox"
    assert sql.startswith(f"create publication {config['publication.name']} ")


def test_removal_keeps_messages_that_may_be_unpublished(shop, postgresql):
    put(postgresql, order())

    refused = shop.cli("debezium", "--remove-sql")
    forced = shop.cli("debezium", "--remove-sql", "--allow-loss").out
    put(postgresql, order())

    assert (refused.code, refused.out) == (1, "")
    assert "may not be in Kafka" in " ".join(refused.err.split())
    with psycopg.connect(postgresql, autocommit=True) as connection:
        with pytest.raises(psycopg.errors.RaiseException, match="still has external = true"):
            connection.execute(forced)
        assert connection.execute("select count(error) from postroom_outbox").fetchone() == (2,)
        connection.execute(shop.cli("debezium", "--remove-sql", "--allow-loss").out)
        assert connection.execute("select count(error) from postroom_outbox").fetchone() == (0,)


def test_the_connector_is_checked_for_as_long_as_its_publication_exists(shop, postgresql):
    status = ("--config", "other.toml", "status", "--check")
    with psycopg.connect(postgresql, autocommit=True) as connection:
        connection.execute(shop.cli("debezium", "--sql").out)
        assert shop.cli(*status).code == 1

        connection.execute(shop.cli("debezium", "--remove-sql").out)
        assert shop.cli(*status).code == 0


@pytest.mark.parametrize(
    ("arguments", "environ", "reason"),
    [
        (["--sql", "--remove-sql"], {}, "only one"),
        ([], {"POSTROOM_BROKER": "sqlite:///broker.db"}, "its broker is sqlite"),
        (["--config", "other.toml"], {"POSTROOM_STORE": "memory:"}, "needs a PostgreSQL store"),
    ],
)
def test_the_command_refuses(shop, arguments, environ, reason):
    ended = shop.cli("debezium", *arguments, **environ)

    assert ended.code == 2
    assert reason in " ".join(ended.err.split())
