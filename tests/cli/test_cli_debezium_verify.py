"""Rows of external routes are kept until they are seen in Kafka, whatever the slot confirms."""

import asyncio
import socket
import threading
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from unittest.mock import patch

import psycopg
import psycopg2
import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from psycopg2.extras import LogicalReplicationConnection

from postroom import Message, Postroom, Settings
from postroom.desk import Desk
from postroom.events import Warned
from postroom.lab.servers import postgresql
from postroom.settings import Retention
from tests.support import kafka
from tests.support.postgresql import database
from tests.support.servers import kafka_servers, missing, needed
from tests.support.waiting import until

pytestmark = pytest.mark.xdist_group("debezium-verify")

SETTINGS = """
store = "{store}"
broker = "{broker}"
outbox_name = "shop"
routes = [{{name = "orders", types = ["order.*"], topic = "{topic}", external = true}}]
"""
PRUNE = ("prune", "--sent-older-than", "0s")
WAIT = ("debezium", "--wait", "30s")


class Site:
    """An outbox whose slot confirms everything, and whose records the test publishes itself."""

    def __init__(self, shop, url, connection, sandbox):
        self.cli, self.url, self.connection = shop.cli, url, connection
        self.topic = f"{sandbox.prefix}orders"
        self.client_config = {"bootstrap.servers": sandbox.servers}
        settings = SETTINGS.format(store=url, broker=sandbox.url, topic=self.topic)
        (shop.path / "postroom.toml").write_text(settings)
        self.settings = Settings.load(environ={})

    def create_topic(self, config=None):
        admin = AdminClient(self.client_config)
        admin.create_topics([NewTopic(self.topic, 2, config=config or {})])[self.topic].result(30)
        self.produce([])

    def produce(self, *records):
        producer = Producer({**self.client_config, "retry.backoff.ms": 10})
        for number, headers in enumerate(records):
            producer.produce(self.topic, b"{}", headers=headers, partition=number % 2)
        assert producer.flush(30) == 0

    def put(self, *keys):
        orders = [Message(type="order.placed", payload=b"{}", key=key) for key in keys]
        with self.connection.transaction():
            Postroom(self.settings).sync_outbox.put(self.connection, *orders)

    def rows(self):
        """Return the headers of each row's record, by key."""
        rows = self.connection.execute("select key, id, cast(seq as text) from postroom_outbox")
        return {key: {"postroom-id": row_id, "postroom-seq": seq} for key, row_id, seq in rows}

    def publish(self, *keys):
        self.produce(*map(self.rows().get, keys))

    def skip_one(self):
        self.create_topic()
        self.put("before", "skipped", "after")
        self.publish("before", "after")

    def confirm(self, **environ):
        """Let a prune see the slot, and wait until the slot has passed all rows."""
        assert self.cli("prune", **environ).code == 0
        run = self.connection.execute
        (newest,) = run("select cast(xid(pg_current_xact_id()) as text)").fetchone()
        passed = "select from pg_replication_slots where age(catalog_xmin) < age(cast(%s as xid))"
        asyncio.run(until(lambda: run("checkpoint").execute(passed, [newest]).rowcount))

    def reports_skip(self):
        return "skipped messages" in self.cli("status", "--json").out


@contextmanager
def confirming(url, slot):
    client = psycopg2.connect(url, connection_factory=LogicalReplicationConnection)
    stop = threading.Event()
    heartbeat = "select cast(pg_logical_emit_message(true, 'test', '') - '0/0' as bigint)"

    def confirm():
        with psycopg.connect(url, autocommit=True) as connection:
            while not stop.wait(0.02):
                while cursor.read_message():
                    pass
                (position,) = connection.execute(heartbeat).fetchone()
                cursor.send_feedback(flush_lsn=position, force=True)

    with closing(client), client.cursor() as cursor:
        cursor.execute(f"CREATE_REPLICATION_SLOT {slot} TEMPORARY LOGICAL pgoutput")
        cursor.start_replication(slot, options={"proto_version": "1", "publication_names": slot})
        thread = threading.Thread(target=confirm)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()


@pytest.fixture(scope="module")
def logical_server():
    if not postgresql.installed():
        missing("PostgreSQL")
    server = postgresql.any_server(settings={"wal_level": "logical", "fsync": "off"})
    try:
        server.start()
        yield server
    finally:
        server.remove()


@pytest.fixture(params=needed(kafka_servers(), "Kafka"))
def site(request, empty_shop, logical_server):
    kafka.wait(request.param.url)
    with database(logical_server.url) as url, psycopg.connect(url, autocommit=True) as connection:
        site = Site(empty_shop, url, connection, kafka.sandbox(request.param.url))
        assert site.cli("init").code == 0
        connection.execute(site.cli("debezium", "--sql").out)
        with confirming(url, site.cli("debezium").json["name"]):
            yield site
        asyncio.run(
            until(lambda: not connection.execute("select from pg_replication_slots").rowcount)
        )


def errors(ended):
    return " ".join(ended.err.split())


@pytest.mark.parametrize("options", [(), ("--archive", "archive")], ids=["delete", "archive"])
def test_a_prune_keeps_and_reports_a_skipped_row(site, options):
    site.skip_one()
    site.confirm()
    assert not site.reports_skip()

    pruned = site.cli(*PRUNE, *options)

    assert list(site.rows()) == ["skipped"]
    assert "skipped messages" in errors(pruned)
    assert site.reports_skip()


def test_a_relay_keeps_and_reports_a_skipped_row(site):
    site.skip_one()
    site.confirm(POSTROOM_BROKER="memory:")
    retention, events = Retention(sent=timedelta(milliseconds=1), automatic=True), []

    async def relay():
        app = Postroom(replace(site.settings, retention=retention), observers=[events.append])
        async with app, app.running_relay():
            await until(lambda: "before" not in site.rows())

    asyncio.run(relay())

    assert list(site.rows()) == ["skipped"]
    assert any(isinstance(event, Warned) and "skipped" in event.problem for event in events)


def test_waiting_fails_until_the_skipped_row_is_published(site):
    site.skip_one()
    headers = site.rows()["skipped"]
    site.produce(
        headers | {"postroom-id": "from before the restore"},
        headers | {"postroom-outbox": "other"},
        headers | {"postroom-id": b"\0\xff"},
        headers | {"postroom-seq": "9" * 5000},
        headers | {"postroom-seq": None},
    )

    waited = site.cli(*WAIT)

    assert (waited.code, waited.out) == (1, "")
    assert f"{site.topic} lacks 1" in errors(waited)
    assert site.reports_skip()
    site.cli("erase", "--key", "before", "--unsent", "keep", "--yes")
    site.cli("erase", "--key", "skipped", "--unsent", "keep", "--yes")
    assert set(site.rows()) == {"skipped", "after"}

    name, setup = site.cli("debezium").json["name"], site.cli("debezium", "--sql").out
    site.connection.execute(f"drop publication {name}; {setup}")
    site.publish("skipped")
    assert "are in Kafka" in site.cli(*WAIT).out


def test_a_row_that_is_published_during_a_second_wait_is_not_a_skip(site):
    site.skip_one()

    with patch("postroom.cli.debezium_setup.wait_until_published") as second_wait:
        second_wait.side_effect = lambda _: site.publish("skipped")
        assert "are in Kafka" in site.cli(*WAIT).out


def test_a_verified_row_is_pruned_without_its_record(site):
    site.create_topic()
    site.put(*"abcde")
    site.publish(*"abcde")
    assert "are not counted" in errors(site.cli(*PRUNE, "--dry-run"))
    with patch("postroom.stores.postgresql.replication._SCAN", 1):
        assert site.cli("prune").err == ""

    pruned = site.cli(*PRUNE, POSTROOM_BROKER="memory:")

    assert site.rows() == {}
    assert "external" not in pruned.err


@pytest.mark.parametrize(
    ("config", "reason"),
    [
        ({"retention.ms": "1000"}, "retention of 1"),
        ({"cleanup.policy": "compact"}, "compaction"),
        (None, "there is no topic"),
    ],
)
def test_a_row_that_kafka_may_have_deleted_is_kept_with_a_warning(site, config, reason):
    if config:
        site.create_topic(config)
    site.put("unknown")
    site.confirm()

    assert reason in errors(site.cli(*PRUNE))
    assert list(site.rows()) == ["unknown"]
    assert not site.reports_skip()


def test_without_kafka_rows_are_kept_unless_the_connector_is_trusted(site, monkeypatch):
    monkeypatch.setenv("POSTROOM_BROKER", "memory:")
    site.put("unknown")
    site.confirm()

    pruned, waited = site.cli(*PRUNE), site.cli(*WAIT)
    removal = site.cli("debezium", "--remove-sql")

    assert list(site.rows()) == ["unknown"]
    assert (pruned.code, waited.code, removal.code, removal.out) == (0, 0, 1, "")
    assert all("is not Kafka" in errors(ended) for ended in (pruned, waited, removal))
    assert "may not be in Kafka" in waited.out
    site.cli(*PRUNE, POSTROOM_STORE=f"{site.url}?verify_external=false")
    assert site.rows() == {}


def test_a_prune_keeps_the_rows_while_kafka_is_down(site):
    site.put("unknown")
    site.confirm()

    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        url = f"kafka://127.0.0.1:{unused.getsockname()[1]}?connect_timeout=0.2s"
        pruned = site.cli(*PRUNE, POSTROOM_BROKER=url)

    assert (pruned.code, list(site.rows())) == (0, ["unknown"])
    assert "not verified" in errors(pruned)
    assert not site.reports_skip()


def test_the_first_prune_warns_of_an_overdue_row(site):
    site.skip_one()
    site.connection.execute("update postroom_outbox set created_at = created_at - 3600e6")

    assert "Kafka does not have them" in errors(site.cli("prune"))


def test_only_an_applications_desk_can_verify(site, caplog):
    site.skip_one()

    async def prune():
        async with Postroom(site.settings) as app:
            desks = Desk(app.store), app.desk
            return [await desk.prune(sent_before=datetime.now(UTC)) for desk in desks]

    assert asyncio.run(prune()) == [(0, 0), (2, 0)]
    assert caplog.text.count("external routes are kept") == 2


@pytest.mark.soak
def test_another_producers_open_transaction_is_not_taken_for_a_skip(site):
    site.create_topic()
    site.put("hidden")
    site.confirm()
    other = Producer({**site.client_config, "transactional.id": site.topic})
    other.init_transactions(60)
    other.begin_transaction()
    other.produce(site.topic, b"", partition=0)
    other.flush(30)
    site.publish("hidden")

    with patch("postroom.brokers.kafka.scan._STALL_TIMEOUT", 1):
        assert "not reached in time" in errors(site.cli(*PRUNE))
    other.abort_transaction(30)

    assert site.cli(*PRUNE).err == ""
    assert site.rows() == {}
