"""Rows of external routes are looked for in Kafka before they are deleted."""

import asyncio
import socket
import threading
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from unittest.mock import patch
from urllib.parse import quote

import psycopg
import psycopg2
import pytest
from confluent_kafka import OFFSET_END, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from psycopg2.extras import LogicalReplicationConnection

from postroom import Message, Postroom, Settings
from postroom.app.wiring import resources_of
from postroom.checks.published import Verifier
from postroom.desk.desk import Desk
from postroom.events import Warned
from postroom.lab.servers import postgresql
from postroom.settings import Retention
from tests.support import kafka
from tests.support.postgresql import database
from tests.support.servers import kafka_servers, missing, needed
from tests.support.waiting import until

# Pruning, archiving and erasing share their verification.
pytestmark = [
    pytest.mark.xdist_group("debezium-verify"),
    pytest.mark.soak_cases("archive", "erase"),
]

SETTINGS = """
store = "{store}"
broker = "{broker}"
outbox_name = "shop"
routes = [{{name = "orders", types = ["order.*"], topic = "{topic}", external = true}}]
"""
PRUNE = ("prune", "--sent-older-than", "0s")
ERASE = ("erase", "--unsent", "keep", "--yes", "--key")
DELETIONS = pytest.mark.parametrize(
    "command",
    [PRUNE, (*PRUNE, "--archive", "archive"), (*ERASE, "skipped")],
    ids=["prune", "archive", "erase"],
)
WAIT = ("debezium", "--wait", "30s")


class Site:
    """An outbox whose slot confirms everything, and whose records the test publishes itself."""

    def __init__(self, shop, url, connection, sandbox):
        self.cli, self.url, self.connection = shop.cli, url, connection
        self.topic = f"{sandbox.prefix}orders"
        self.client_config = {"bootstrap.servers": sandbox.servers}
        settings = SETTINGS.format(store=url, broker=sandbox.url, topic=self.topic)
        self.config = shop.path / "postroom.toml"
        self.config.write_text(settings)
        self.settings = Settings.load(environ={})

    def set_verify_external(self, value):
        text = self.config.read_text()
        self.config.write_text(text.replace(self.url, f"{self.url}?verify_external={value}"))
        self.settings = Settings.load(environ={})

    def prune_with_bare_desk(self):
        async def prune():
            async with Postroom(self.settings) as app:
                return await Desk(app.store).prune(sent_before=datetime.now(UTC))

        return asyncio.run(prune())[0]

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
        self.wait_for_slot()

    def wait_for_slot(self):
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
def test_a_strict_prune_keeps_only_the_skipped_row(site, options):
    site.set_verify_external("true")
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
            await until(lambda: any("skipped" in str(event) for event in events))

    asyncio.run(relay())

    assert "skipped" in site.rows()
    assert any(isinstance(event, Warned) and "skipped" in event.problem for event in events)


def test_waiting_fails_until_the_skipped_row_is_published(site):
    site.set_verify_external("true")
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


@pytest.mark.soak
@pytest.mark.parametrize("setting", ["role=pg_read_all_data", "default_transaction_read_only=on"])
def test_a_read_only_wait_finds_the_skipped_row(site, setting):
    read_only = f"{site.url}?options={quote(f'-c{setting}')}"
    site.skip_one()
    site.produce(site.rows()["skipped"] | {"postroom-id": "from before the restore"})

    waited = site.cli(*WAIT, POSTROOM_STORE=read_only)

    assert waited.code == 1
    assert f"{site.topic} lacks 1" in errors(waited)
    assert not site.reports_skip()  # it could record nothing
    site.publish("skipped")
    assert "are in Kafka" in site.cli(*WAIT, POSTROOM_STORE=read_only).out


def test_a_row_that_is_published_during_a_second_wait_is_not_a_skip(site):
    site.skip_one()

    with patch("postroom.cli.debezium_setup.wait_until_published") as second_wait:
        second_wait.side_effect = lambda _: site.publish("skipped")
        assert "are in Kafka" in site.cli(*WAIT).out


def test_a_verified_row_is_pruned_without_its_record(site):
    site.set_verify_external("true")
    site.create_topic()
    site.put(*"abcde")
    site.publish(*"abcde")
    assert "are not counted" in errors(site.cli(*PRUNE, "--dry-run"))
    with patch("postroom.stores.postgresql.replication._SCAN", 1):
        assert site.cli("prune").err == ""

    pruned = site.cli(*PRUNE, POSTROOM_BROKER="memory:")

    assert site.rows() == {}
    assert "external" not in pruned.err


@pytest.mark.soak
@pytest.mark.parametrize(
    ("config", "reason"),
    [
        ({"retention.ms": "1000"}, "retention of 1"),
        ({"cleanup.policy": "compact"}, "compaction"),
        (None, "there is no topic"),
        (None, "is not Kafka"),
    ],
)
@pytest.mark.parametrize("strict", [False, True])
def test_an_unverifiable_row_gets_a_warning(site, monkeypatch, config, reason, strict):
    if strict:
        site.set_verify_external("true")
    if config:
        site.create_topic(config)
    if reason == "is not Kafka":
        monkeypatch.setenv("POSTROOM_BROKER", "memory:")
    site.put("unknown")
    site.confirm()

    assert site.cli(*PRUNE, "--dry-run", "--json").json["sent"] == (0 if strict else 1)
    waited, removal = site.cli(*WAIT), site.cli("debezium", "--remove-sql")
    pruned = site.cli(*PRUNE)

    assert (pruned.code, waited.code, removal.code) == (0, 0, 1)
    assert "may not be in Kafka" in waited.out
    for text in map(errors, (pruned, waited, removal)):
        assert reason in text
        assert "they are kept" in text
    assert list(site.rows()) == ["unknown"]
    assert not site.reports_skip()


@pytest.mark.parametrize("truncated", [False, True])
def test_a_size_limit_explains_a_missing_row_only_once_it_has_deleted_records(site, truncated):
    site.create_topic({"retention.bytes": "1000000", "retention.ms": str(2**63 - 1)})
    site.put("unknown")
    if truncated:
        admin = AdminClient(site.client_config)
        (deletion,) = admin.delete_records([TopicPartition(site.topic, 0, OFFSET_END)]).values()
        deletion.result(30)
        site.produce([])

    assert site.cli(*WAIT).code == (0 if truncated else 1)


@DELETIONS
def test_a_skipped_row_stays_kept_when_it_can_no_longer_be_verified(site, command):
    site.skip_one()
    site.confirm()

    assert "skipped messages" in errors(site.cli(*command))
    site.connection.execute("update postroom_outbox set created_at = 1")
    site.confirm()

    assert "retention of" in errors(site.cli(*command))
    site.cli(*command, POSTROOM_BROKER="memory:")
    site.prune_with_bare_desk()
    assert "skipped" in site.rows()
    assert site.reports_skip()


@DELETIONS
@pytest.mark.parametrize("published", [False, True])
def test_a_deletion_keeps_a_row_that_it_cannot_verify(site, command, published):
    site.put("skipped")
    site.confirm()
    if published:
        site.create_topic()
        site.publish("skipped")

    assert ("they are kept" in errors(site.cli(*command))) != published
    assert list(site.rows()) == ([] if published else ["skipped"])


@DELETIONS
def test_a_row_that_is_confirmed_after_the_verification_is_kept(site, command):
    site.create_topic()
    site.confirm()
    compare = Verifier.compare

    with psycopg.connect(site.url) as older_transaction:
        older_transaction.execute("select pg_current_xact_id()")  # holds the horizon back
        site.put("skipped")

        async def compare_then_confirm(verifier, **limits):
            comparison = await compare(verifier, **limits)
            older_transaction.commit()
            await asyncio.to_thread(site.wait_for_slot)
            return comparison

        with patch.object(Verifier, "compare", compare_then_confirm):
            site.cli(*command)

    assert list(site.rows()) == ["skipped"]


def test_a_bare_desk_keeps_an_unverified_row_with_a_warning(site, caplog):
    site.put("unknown")
    site.confirm()

    assert site.prune_with_bare_desk() == 0
    assert "are kept" in caplog.text


def test_without_verification_nothing_reads_kafka_or_warns(site, caplog):
    site.set_verify_external("false")
    site.put("erased", "pruned")
    site.confirm()

    with patch("postroom.brokers.kafka.broker.KafkaBroker.scan") as scan:
        for command in (WAIT, ("debezium", "--remove-sql"), (*ERASE, "erased"), PRUNE):
            ended = site.cli(*command)
            assert (ended.code, "external" in ended.err) == (0, False)
    site.prune_with_bare_desk()

    assert (site.rows(), scan.called, "external" in caplog.text) == ({}, False, False)


def test_two_verifiers_at_once_mark_and_delete_each_row_once(site):
    keys = [str(number) for number in range(500)]
    site.create_topic()
    site.put(*keys)
    site.confirm()
    site.publish(*keys)
    blocked, events = "select from pg_stat_activity where wait_event_type = 'Lock'", []

    async def prune():
        async with Postroom(site.settings, observers=[events.append]) as app:
            desk = resources_of(app).new_desk("relay")
            return (await desk.prune(sent_before=datetime.now(UTC)))[0]

    async def prune_twice():
        with psycopg.connect(site.url) as lock_holder:
            lock_holder.execute("select from postroom_outbox for update")
            prunes = asyncio.gather(prune(), prune())
            await until(lambda: site.connection.execute(blocked).rowcount == 2)
        # A prune leaves the rows that the other one has locked.
        return sum(await prunes) + await prune()

    assert asyncio.run(prune_twice()) == len(keys)
    assert not any(isinstance(event, Warned) for event in events)
    assert not site.reports_skip()


@DELETIONS
def test_rows_are_kept_while_kafka_is_down(site, command):
    site.put("skipped")
    site.confirm()

    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        url = f"kafka://127.0.0.1:{unused.getsockname()[1]}?connect_timeout=0.2s"
        pruned = site.cli(*command, POSTROOM_BROKER=url)
        removal = site.cli("debezium", "--remove-sql", POSTROOM_BROKER=url)

    assert (removal.code, list(site.rows())) == (1, ["skipped"])
    assert pruned.code == 0 or "erase" in command
    assert "not verified" in errors(pruned)
    assert not site.reports_skip()


def test_the_first_prune_warns_of_an_overdue_row(site):
    site.skip_one()
    site.connection.execute("update postroom_outbox set created_at = created_at - 3600e6")

    assert "Kafka does not have them" in errors(site.cli("prune"))


@pytest.mark.soak
def test_a_strict_store_needs_a_verifying_desk(site, caplog):
    site.set_verify_external("true")
    site.skip_one()

    async def prune():
        async with Postroom(site.settings) as app:
            desks = Desk(app.store), resources_of(app).new_desk("relay")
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
