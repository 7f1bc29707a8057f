"""What the store concludes from a replication slot, with pg_recvlogical as the connector."""

import asyncio
import signal
import subprocess
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta

import psycopg
import psycopg2
import pytest
from psycopg2.extras import LogicalReplicationConnection

from postroom import Message, Route, Routes, SyncOutbox
from postroom.cli.debezium_setup import connector, setup_sql, wait_until_published
from postroom.errors import OperationError
from postroom.lab.servers import postgresql
from postroom.store.external import RESTORED, Published
from postroom.stores.postgresql import PostgresqlStore
from tests.stores.postgresql.fixtures import hide_start_position
from tests.support.servers import Server, needed
from tests.support.waiting import until

pytestmark = [pytest.mark.soak, pytest.mark.timeout(300)]

VERSIONS = [
    Server(str(number), str(folder))
    for number, folder in enumerate(postgresql.installed())
    if (folder / "pg_recvlogical").exists()
]


class Slot:
    def __init__(self, server, connection, store, name):
        self.server, self.connection, self.store, self.name = server, connection, store, name
        self.reader = None

    def put(self, *, age=3_600_000_000):
        outbox = SyncOutbox(self.store, routes=Routes([Route(external=True)]))
        with self.connection.transaction():
            outbox.put(self.connection, Message(type="order.placed", payload=b"{}"))
            self.connection.execute(
                "update postroom_outbox set settled_at = settled_at - %s"
                " where seq = (select max(seq) from postroom_outbox)",
                [age],
            )

    def create(self):
        self.connection.execute(
            "select pg_create_logical_replication_slot(%s, 'pgoutput')", [self.name]
        )

    async def read(self, *, confirm):
        interval = "1" if confirm else "0"
        self.reader = subprocess.Popen(  # noqa: ASYNC220
            [
                *(self.server.binaries / "pg_recvlogical", "-d", self.server.url, "-S", self.name),
                *("--start", "--no-loop", "-f", "-", "-F", interval, "-s", interval),
                *("-o", "proto_version=1", "-o", f"publication_names={self.name}"),
            ],
            stdout=subprocess.DEVNULL,
        )
        await until(self._has_reader)

    @contextmanager
    def resumed_at(self, offset):
        client = psycopg2.connect(self.server.url, connection_factory=LogicalReplicationConnection)
        with closing(client), client.cursor() as cursor:
            options = {"proto_version": "1", "publication_names": self.name}
            cursor.start_replication(self.name, start_lsn=offset, options=options)
            yield cursor

    async def verify(self):
        rows = self.connection.execute("select topic, seq, id from postroom_outbox").fetchall()
        for topic, seq, message_id in rows:
            await self.store.mark_verified(topic, [Published(seq, message_id, None)])
        assert await self.store.unverified() == []

    async def position(self):
        return (await self.store.replication_status()).position

    async def restart_server(self):
        await self.store.close()
        self.connection.close()
        self.server.stop(how=signal.SIGINT)
        self.server.start()
        self.connection = psycopg.connect(self.server.url, autocommit=True)
        await self.store.open()

    async def _has_reader(self):
        return (await self.store.replication_status()).reader

    async def start_connector_session(self):
        config = connector(await self.store.replication_source(), None)["config"]
        self.connection.close()
        self.connection = psycopg.connect(self.server.url, autocommit=True)
        self.connection.execute("set search_path = pg_catalog")
        self.connection.execute(config["database.initial.statements"])

    async def heartbeat(self):
        config = connector(await self.store.replication_source(), None)["config"]
        for _ in range(2):
            self.connection.execute(config["heartbeat.action.query"])

    async def problem(self):
        return (await self.store.replication_status()).problem

    async def prune(self, *, dry_run=False):
        self.connection.execute("checkpoint")  # lets the slot's oldest transaction advance
        before = datetime.now(UTC) + timedelta(hours=1)
        sent, _ = await self.store.prune(
            sent_before=before, inbox_before=None, limit=10, actor="test", dry_run=dry_run
        )
        return sent


@pytest.fixture(params=needed(VERSIONS, "pg_recvlogical"))
async def slot(request):
    binaries = postgresql.installed()[int(request.param.name)]
    server = postgresql.PostgresqlServer(binaries, settings={"wal_level": "logical"})
    store, made = PostgresqlStore(server.url, verify_external=False), None
    try:
        server.start()
        await store.open()
        await store.migrate()
        with psycopg.connect(server.url, autocommit=True) as connection:
            made = Slot(server, connection, store, (await store.replication_source()).name)
            yield made
    finally:
        if made is not None and made.reader is not None:
            made.reader.kill()
            made.reader.wait()
        if made is not None:
            made.connection.close()
        await store.close()
        server.remove()


async def test_each_missing_part_is_reported_and_keeps_the_rows(slot):
    run = slot.connection.execute
    slot.put()

    assert "is missing" in await slot.problem()
    run(f"create publication {slot.name} for table postroom_outbox")
    assert "just the inserts of external routes" in await slot.problem()
    run(f"drop publication {slot.name}")
    run(setup_sql(await slot.store.replication_source()))
    assert "does not exist" in await slot.problem()
    slot.create()
    assert "no connector reads" in await slot.problem()
    assert await slot.prune() == 0

    run("alter system set max_slot_wal_keep_size = 0")
    run("select pg_reload_conf()")

    async def invalidated():
        run("select pg_logical_emit_message(true, 'test', ''), pg_switch_wal()")
        assert await slot.prune() == 0
        return "invalidated" in await slot.problem()

    await until(invalidated)
    assert (await slot.store.replication_status()).lag_bytes is None


async def test_a_repaired_publication_needs_a_new_slot(slot):
    run = slot.connection.execute
    source = await slot.store.replication_source()
    run(setup_sql(source))
    slot.create()
    run(f"alter publication {slot.name} drop table postroom_outbox")
    slot.put()
    fix = (await slot.store.replication_status()).fix

    run(f"drop publication {slot.name}; {setup_sql(source)}")

    changes = run(
        "select from pg_logical_slot_peek_binary_changes"
        "(%s, null, null, 'proto_version', '1', 'publication_names', %s)",
        [slot.name, slot.name],
    )
    assert changes.fetchall() == []
    assert "pg_drop_replication_slot" in fix


async def test_a_new_slot_that_never_advances_proves_nothing(slot):
    slot.connection.execute(setup_sql(await slot.store.replication_source()))
    slot.put()
    slot.create()
    await slot.read(confirm=False)
    slot.reader.send_signal(signal.SIGSTOP)

    assert [await slot.prune(), await slot.prune(), await slot.prune()] == [0, 0, 0]


async def test_only_confirmed_rows_are_pruned_and_a_stalled_reader_is_reported(slot):
    slot.connection.execute(setup_sql(await slot.store.replication_source()))
    slot.create()
    await slot.read(confirm=True)
    assert await slot.prune() == 0
    slot.put()

    await until(lambda: slot.prune(dry_run=True))
    assert await slot.problem() is None
    slot.reader.send_signal(signal.SIGSTOP)
    slot.put()

    assert [await slot.prune(), await slot.prune()] == [1, 0]
    assert "has not confirmed a message" in await slot.problem()
    assert (await slot.store.replication_status()).lag_bytes > 0


@pytest.mark.parametrize(
    ("check", "confirms"), [("problem", False), ("prune", True), ("heartbeat", False)]
)
async def test_a_position_beyond_the_log_is_reported_until_it_is_repaired(slot, check, confirms):
    run = slot.connection.execute
    setup = setup_sql(await slot.store.replication_source())
    run(setup)
    slot.create()
    offset = (await slot.store.replication_status()).position + 1_000_000
    slot.put()

    def holds(condition):
        logical = "pg_replication_slots where slot_type = 'logical'"
        return run(f"select {condition} from {logical}").fetchone()[0]  # noqa: S608

    # After a restore, a connector resumes at the offset that it has from before.
    with slot.resumed_at(0 if confirms else offset) as cursor:
        if confirms:
            cursor.send_feedback(flush_lsn=offset, force=True)
            await until(lambda: holds("confirmed_flush_lsn > pg_current_wal_insert_lsn()"))
        await getattr(slot, check)()
    await until(lambda: holds("not active"))
    run("select pg_logical_emit_message(true, 'test', repeat('x', 2000000))")
    await slot.read(confirm=True)

    async def advanced():
        assert await slot.prune() == 0
        return holds("age(catalog_xmin) < (select min(age(xmin)) from postroom_outbox)")

    await until(advanced)
    assert await slot.prune() == 0
    assert "beyond" in await slot.problem()
    with pytest.raises(OperationError, match="beyond"):
        await asyncio.wait_for(wait_until_published(slot.store), 30)

    slot.reader.kill()
    slot.reader.wait()
    await until(lambda: holds("not active"))
    run("select pg_drop_replication_slot(slot_name) from pg_replication_slots")
    run(f"drop publication {slot.name}; {setup}")
    slot.create()
    await slot.read(confirm=True)
    await slot.heartbeat()
    assert await slot.problem() is None


@pytest.mark.parametrize("verified", [True, False])
@pytest.mark.parametrize("restored", [True, False])
@pytest.mark.parametrize("hidden_by", ["checkpoint", "aurora", "restart"])
async def test_a_restore_differs_from_a_restart_without_a_start_position(
    slot, hidden_by, restored, verified
):
    slot.connection.execute(setup_sql(await slot.store.replication_source()))
    slot.create()
    with slot.resumed_at(0):
        slot.put(age=0)  # published, but not confirmed
    offset = await slot.position() + (1_000_000 if restored else 0)
    await slot.restart_server()
    slot.put(age=0)
    slot.connection.execute("select pg_logical_emit_message(true, 'test', repeat('x', 2000000))")
    if hidden_by == "checkpoint":
        await hide_start_position(slot.server.url)
    elif hidden_by == "aurora":
        slot.connection.execute("create function pg_catalog.aurora_version() returns int return 1")
    else:
        await slot.restart_server()
    slot.put(age=0)
    if verified:
        await slot.verify()
    is_confirmed = "select from pg_replication_slots where confirmed_flush_lsn - '0/0' = %s"

    with slot.resumed_at(offset) as cursor:
        await slot.start_connector_session()
        run = slot.connection.execute
        cursor.send_feedback(flush_lsn=offset, force=True)
        await until(lambda: run(is_confirmed, [offset]).rowcount)
        problem = await slot.problem()
        await slot.heartbeat()

    assert problem == (RESTORED if restored else None)
    assert run("select from pg_replication_slots where slot_type = 'physical'").rowcount == restored


async def test_a_connector_restart_with_unconfirmed_messages_is_not_a_restore(slot):
    slot.connection.execute(setup_sql(await slot.store.replication_source()))
    await hide_start_position(slot.server.url)
    slot.put(age=0)
    slot.create()
    slot.put(age=0)

    with slot.resumed_at(await slot.position()):
        await slot.start_connector_session()
        await slot.heartbeat()
        assert await slot.problem() is None


async def test_a_status_check_finds_a_restore_without_the_connectors_help(slot):
    slot.connection.execute(setup_sql(await slot.store.replication_source()))
    await hide_start_position(slot.server.url)
    slot.create()
    slot.put(age=0)

    with slot.resumed_at(await slot.position()):
        assert await slot.problem() == RESTORED


async def test_verifying_an_old_row_is_not_taken_for_a_stall(slot):
    slot.connection.execute(setup_sql(await slot.store.replication_source()))
    slot.create()
    slot.put()
    slot.connection.execute("update postroom_outbox set deliver_at = null")  # as in release 0.2.0
    slot.put()

    with slot.resumed_at(0):
        await slot.verify()
        slot.connection.execute("select pg_current_xact_id()")
        assert await slot.problem() is None
