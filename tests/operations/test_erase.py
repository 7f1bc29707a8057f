"""Erase a key from a producer's and a consumer's database, and search their dumps for it."""

import asyncio
import json
import sqlite3
import subprocess
from contextlib import ExitStack, asynccontextmanager, closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import count
from unittest.mock import AsyncMock

import pytest

from postroom import Consumer, Message, Postroom, Settings
from postroom.app.wiring import resources_of
from postroom.brokers.sqlite import broker as sqlite_broker
from postroom.brokers.sqlite import erasing
from postroom.connections import run, sqlite3_transactions
from postroom.drivers import open_store
from postroom.errors import DeliveryLost, InvalidOperation, StoreError, StoreUnavailable
from postroom.events import DeskActed
from postroom.lab.servers.postgresql import installed
from postroom.observe.failures import notes_id
from postroom.operations import ErasedCounts, Operations, Selection
from postroom.operations.changes import erase
from postroom.operations.history import AuditHistory
from postroom.store import Addressed, Failure, Kept, Query
from postroom.store.erasing import Subject
from postroom.store.outcome import Dead, Retry, Sent, Settled
from postroom.stores.sql.store import SqlStore
from tests.operations.system import DAY, recent
from tests.stores.mysql.fixtures import transaction
from tests.stores.postgresql import fixtures as postgresql_client
from tests.support import mysql, postgresql
from tests.support.reconciling import (
    counts,
    shop,  # noqa: F401 - a fixture
)
from tests.support.servers import missing, mysql_servers, needed, postgresql_servers

MARKER = "Xq7marker"
KEY = f'zoë "{MARKER}"\\%@example.org'
POSTGRESQL = needed(postgresql_servers()[:1], "PostgreSQL")
SERVERS = [*POSTGRESQL, *needed(mysql_servers(), "MySQL", all_versions=True)]


def message(name, key=KEY, **fields):
    text = MARKER if key == KEY else "other"
    return Message(
        id=name, type="order", key=key, payload=text.encode(), headers={"name": text}, **fields
    )


class Database:
    def __init__(self, url, store):
        self.url, self.store = url, store

    async def run(self, statement):
        if self.store.name == "sqlite":
            with sqlite3_transactions(self.store.path)() as connection:
                return run(connection, statement)
        if self.store.name == "memory":
            async with self.store.begin() as connection:
                return connection.run(statement)
        if self.store.name == "postgresql":
            async with postgresql_client.connected(self.url) as connection:
                return await postgresql_client.run(connection, statement)
        async with transaction(self.url) as execute:
            return await execute(statement)

    async def put(self, *messages):
        await self.run(self.store.insert([Addressed("default", item) for item in messages]))

    async def keep(self, stored, outcome=None):
        return await self.run(self.store.keep([Kept("billing", stored, outcome)]))

    async def read(self):
        self.lanes = (
            await self.store.lease("relay", routes={"default": True}, lease=DAY, renewal=DAY / 3)
        ).lanes
        return await self.store.read(self.lanes, limit=99, per_lane=99, max_bytes=10**6)

    async def settle(self, rows, outcome):
        return await self.store.settle(
            self.lanes, [Settled(row, outcome) for row in rows], keep=True
        )

    async def send(self, sent, outcome):
        await self.put(sent)
        await self.settle(await self.read(), outcome)

    async def park(self):
        await self.send(message("head"), Dead(MARKER, blocks=True))
        await self.put(message("held-1"), message("held-2"))
        rows = await self.read()
        await self.store.hold(self.lanes, rows)

    async def fail(self, name, error=MARKER):
        failure = Failure(
            message_id=name, route="default", at=datetime.now(UTC), outcome="dead", error=error
        )
        await self.store.record_failures([failure])

    async def errors(self):
        return {row.message.id: row.error for row in await self.store.find(Query(), limit=99)}

    def dump(self):
        if self.store.name == "sqlite":
            with closing(sqlite3.connect(self.store.path)) as connection:
                return "\n".join(connection.iterdump())
        if self.store.name == "memory":
            tables = self.store._tables
            return repr([tables.outbox, tables.audit, *tables.failures.values()])
        if self.store.name == "postgresql":
            return postgresql_dump(self.url)
        tables = mysql.query(self.url, "show tables")
        return repr([mysql.query(self.url, f"select * from {name}") for (name,) in tables])  # noqa: S608

    def has_marker(self):
        dump = self.dump().lower()
        return MARKER.lower() in dump or MARKER.encode().hex() in dump


def postgresql_dump(url):
    if not (folders := installed()):
        missing("PostgreSQL")
    # pg_dump refuses a newer server, and the last folder has the newest version.
    return subprocess.check_output([folders[-1] / "pg_dump", url], text=True)


class Site:
    def __init__(self, app, urls, events):
        self.operations, self.events = Operations(app), events
        self.broker = app.broker
        self.outbox = Database(urls[0], app.store)
        self.inbox = Database(urls[1], open_store(urls[1]))
        self.consumers = [Consumer("billing", begin=ExitStack, store=self.inbox.store)]

    def erase(self, key=KEY, **options):
        return self.operations.erase(key, consumers=self.consumers, **options)

    async def plant(self):
        outbox, inbox, store = self.outbox, self.inbox, self.inbox.store
        await outbox.send(message("sent"), Sent())
        await outbox.send(message("other", "bob"), Dead(f"clashes with {KEY!r}", blocks=False))
        await outbox.send(message("discarded"), Dead(MARKER, blocks=False))
        await self.operations.discard_dead(Selection(key=KEY)).apply(actor="ops")
        await outbox.park()
        await outbox.put(message("ready"), message("later", deliver_at=datetime.now(UTC) + DAY))
        await outbox.store.pause("mail", actor="ops", reason=f"complaint of {KEY}")
        await outbox.store.resume("mail", actor="ops", reason="")
        await inbox.keep(message(f"welcome-{KEY}"), Dead(MARKER, blocks=False))
        await inbox.keep(message("waiting"), Retry(delay=DAY, error=MARKER))
        await inbox.keep(message("stored"))
        await inbox.run(store.start("billing", f"welcome-{KEY}", 1, most=3))
        await inbox.run(store.mark("billing", f"pruned-{KEY}"))
        await inbox.run(store.advance("billing", KEY, 7))
        await outbox.fail("waiting")
        for name in ("sent", notes_id("sent"), "discarded"):
            await inbox.fail(name)
        await inbox.fail("pruned", f"{MARKER} is invalid in {json.dumps({'to': KEY})}")
        await inbox.fail("other", "unrelated")


@asynccontextmanager
async def opened(urls, broker="memory:"):
    events = []
    async with Postroom(Settings(store=urls[0], broker=broker), observers=[events.append]) as app:
        site = Site(app, urls, events)
        await resources_of(app).open_store(site.inbox.store)
        for store in (app.store, site.inbox.store):
            await store.migrate()
        yield site


def files(path):
    return [f"sqlite:///{path}/{name}.db" for name in ("outbox", "inbox")]


@pytest.fixture
async def site(tmp_path):
    async with opened(files(tmp_path)) as site:
        yield site


async def check_erasure(site):
    outbox, inbox = site.outbox, site.inbox
    await site.plant()
    in_flight = await outbox.read()
    erasure = site.erase(unsent="discard")
    preview = await erasure.preview()
    assert (outbox.has_marker(), inbox.has_marker(), len(in_flight)) == (True, True, 1)

    result = await erasure.apply(actor="ops")
    await outbox.settle(in_flight, Dead(MARKER, blocks=True))

    assert (outbox.has_marker(), inbox.has_marker()) == (False, False)
    assert result == preview
    assert (result.complete, result.unsent) == (True, 8)
    assert [(row.messages, row.failures) for row in result.databases] == [(6, 1), (3, 3)]
    assert MARKER not in repr([result, site.events])
    assert await outbox.errors() == {"other": "clashes with '[erased]'"}
    assert len(await inbox.store.failures("other")) == 1
    assert (await inbox.store.audit(limit=1))[0].action == "erase"
    assert (await erasure.apply(actor="ops")).count == 0
    for name in (f"welcome-{KEY}", f"pruned-{KEY}", "waiting", "stored"):
        assert await inbox.run(inbox.store.mark("billing", name)) == 0
        assert await inbox.keep(message(name)) == 0
    for version, advances in ((7, 0), (9, 0), (8, 1)):
        statement = inbox.store.advance("billing", KEY, version, gapless_from=1)
        assert await inbox.run(statement) == advances
    await outbox.put(message("new"))
    assert [(row.message.id, row.behind) for row in await outbox.read()] == [("new", False)]


async def test_no_trace_is_left_in_sqlite(site, monkeypatch):
    monkeypatch.setattr("postroom.stores.sql.erasing.BATCH", 2)
    await check_erasure(site)


async def test_no_trace_is_left_in_memory():
    async with opened(["memory:", "memory:"]) as site:
        await check_erasure(site)


@pytest.mark.soak
@pytest.mark.parametrize("server", SERVERS)
async def test_no_trace_is_left_on_a_server(server):
    database = postgresql.database if server.url.startswith("postgres") else mysql.database
    with database(server.url) as first, database(server.url) as second:
        async with opened([first, second]) as site:
            await check_erasure(site)


async def test_the_suggested_statements_clear_the_sqlite_files(site, tmp_path):
    await site.plant()
    result = await site.erase(unsent="discard").apply(actor="ops")

    for database in (site.outbox, site.inbox):
        with closing(sqlite3.connect(database.store.path)) as connection:
            connection.executescript(result.not_reached[-1].split("`")[1])

    assert [path for path in tmp_path.iterdir() if MARKER.encode() in path.read_bytes()] == []


async def test_unsent_messages_need_a_choice_and_kept_ones_continue_unchanged(site):
    await site.outbox.park()
    before = site.outbox.dump()

    with pytest.raises(InvalidOperation, match="3 unsent or unhandled messages"):
        await site.erase().apply(actor="ops")
    assert site.outbox.dump() == before
    result = await site.erase(unsent="keep").apply(actor="ops")

    assert (result.count, result.remaining, result.complete) == (0, 3, False)
    assert (await site.operations.replay_dead(Selection()).apply(actor="ops")).count == 1
    rows = await site.outbox.store.find(Query(), limit=9)
    assert [row.message for row in rows][1:] == [message("held-1"), message("held-2")]


async def test_held_messages_are_not_freed_between_batches(site, monkeypatch):
    await site.outbox.park()
    store, freed = site.outbox.store, []

    async def erase_and_sweep(*arguments, **options):
        erased = await SqlStore.erase_rows(store, *arguments, **options)
        await store.sweep(site.outbox.lanes, limit=99, orphans=True)
        freed.append(len(await site.outbox.read()))
        return erased

    monkeypatch.setattr(erase, "_BATCH", 1)
    monkeypatch.setattr(store, "erase_rows", erase_and_sweep)
    await site.erase(unsent="discard").apply(actor="ops")

    assert freed == [0, 0, 0]


async def test_a_message_that_is_replayed_meanwhile_is_kept_and_reported(site, monkeypatch):
    await site.outbox.send(message("sent"), Sent())

    async def replay_and_erase(*arguments, **options):
        await site.operations.replay_sent(Selection(ids=["sent"])).apply(actor="ops")
        return await SqlStore.erase_rows(site.outbox.store, *arguments, **options)

    monkeypatch.setattr(site.outbox.store, "erase_rows", replay_and_erase)
    result = await site.erase().apply(actor="ops")

    assert (result.count, result.remaining, result.complete) == (0, 1, False)


@pytest.mark.parametrize("failing_write", range(3))
@pytest.mark.parametrize("side", ["outbox", "inbox"])
async def test_a_second_run_completes_an_interrupted_one(site, monkeypatch, side, failing_write):
    await site.plant()
    dialect, writes = getattr(site, side).store._dialect, count()
    write, erasure = dialect.write, site.erase(unsent="discard")

    async def fail_once(procedure, **options):
        if next(writes) == failing_write:
            raise StoreUnavailable("down")
        return await write(procedure, **options)

    monkeypatch.setattr(dialect, "write", fail_once)
    if side == "outbox":
        with pytest.raises(StoreUnavailable):
            await erasure.apply(actor="ops")
    else:
        assert not (await erasure.apply(actor="ops")).complete

    assert (await erasure.apply(actor="ops")).complete
    assert (site.outbox.has_marker(), site.inbox.has_marker()) == (False, False)


async def test_a_message_that_is_put_after_the_preview_is_not_discarded(site):
    await site.outbox.put(message("shown"))
    erasure = site.erase(unsent="discard")
    await erasure.preview()
    await site.outbox.put(message("new"))

    result = await erasure.apply(actor="ops")

    assert (list(await site.outbox.errors()), result.complete) == (["new"], False)
    assert (await erasure.apply(actor="ops")).complete


@pytest.fixture
async def embedded(tmp_path):
    async with opened(["memory:", "memory:"], f"sqlite:///{tmp_path}/broker.db") as site:
        yield site


async def publish(site, *messages, topic="orders"):
    await site.broker.publish([replace(item, topic=topic) for item in messages], timeout=DAY)


async def test_no_trace_is_left_in_the_embedded_broker(embedded, tmp_path):
    attributes = {"specversion": "1.0", "source": "/", "id": "1", "type": "t", "partitionkey": KEY}
    foreign = message("foreign", None).with_headers(
        {f"ce-{name}": value for name, value in attributes.items()}
    )
    await publish(embedded, message("done"), message("dead"), message("other", "bob"), foreign)
    async with embedded.broker.subscribe(["orders"], group="billing", prefetch=1) as deliveries:
        await (await anext(deliveries)).ack()
        await (await anext(deliveries)).reject(reason=MARKER)
        await (await anext(deliveries)).reject(reason=f"clashes with {KEY}")
        await (await anext(deliveries)).ack()
    await embedded.inbox.fail("dead")
    assert (await embedded.erase().preview()).remaining == 1  # the dead letter
    preview = await embedded.erase(unsent="discard").preview()

    result = await embedded.erase(unsent="discard").apply(actor="ops")

    assert [path for path in tmp_path.iterdir() if MARKER.encode() in path.read_bytes()] == []
    assert (result, result.complete, embedded.inbox.has_marker()) == (preview, True, False)
    assert result.databases[-1] == ErasedCounts(database="broker", messages=4, mentions=1)
    (letter,) = await embedded.broker.dead_letters()
    assert letter.reason == "clashes with [erased]"
    assert [record.count for record in await embedded.outbox.store.audit(limit=9)] == [1, 4]


@pytest.fixture
async def broker_reader(embedded, tmp_path):
    """Another connection, whose read transaction began before the erasure."""
    await publish(embedded, message("queued"))
    with closing(sqlite3.connect(tmp_path / "broker.db", isolation_level=None)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM message").fetchall()
        yield reader


async def test_erase_waits_for_a_brief_reader_of_the_embedded_broker(
    embedded, broker_reader, tmp_path, monkeypatch
):
    loop, empty_log = asyncio.get_running_loop(), erasing.empty_log

    def checkpoint_and_end_the_read(connection):
        is_empty = empty_log(connection)
        loop.call_soon_threadsafe(broker_reader.rollback)
        return is_empty

    monkeypatch.setattr(erasing, "empty_log", checkpoint_and_end_the_read)

    result = await embedded.erase(unsent="discard").apply(actor="ops")

    assert [path for path in tmp_path.iterdir() if MARKER.encode() in path.read_bytes()] == []
    assert (result.count, result.complete) == (1, True)


@pytest.mark.usefixtures("broker_reader")
async def test_erase_ends_although_a_reader_of_the_embedded_broker_stays(embedded, monkeypatch):
    monkeypatch.setattr(sqlite_broker, "_CHECKPOINT_TIMEOUT", 0.05)

    result = await embedded.erase(unsent="discard").apply(actor="ops")

    assert (result.count, result.complete) == (1, True)
    assert (await embedded.erase(unsent="discard").preview()).count == 0


async def test_a_broker_change_that_cannot_be_audited_is_a_warning(embedded, monkeypatch):
    await publish(embedded, message("queued"))
    monkeypatch.setattr(embedded.outbox.store, "record", AsyncMock(side_effect=StoreError("full")))

    result = await embedded.erase(unsent="discard").apply(actor="ops")

    assert (result.count, result.complete) == (1, True)
    assert result.warnings[-1].code == "not_audited"


async def test_observers_learn_of_the_batches_before_a_failure(site, monkeypatch):
    await site.outbox.park()
    monkeypatch.setattr(erase, "_BATCH", 2)
    fail_second_batch = AsyncMock(side_effect=[2, StoreUnavailable("down")])
    monkeypatch.setattr(site.outbox.store, "erase_rows", fail_second_batch)

    with pytest.raises(StoreUnavailable):
        await site.erase(unsent="discard").apply(actor="ops")

    assert [event.count for event in site.events if isinstance(event, DeskActed)] == [2]


async def test_queued_messages_are_discarded_only_on_request(embedded):
    of_tenant = message("tenant").with_headers({"postroom-outbox": "acme"})
    await publish(embedded, message("out"), message("behind"), of_tenant)
    await publish(embedded, message("unclaimed"), topic="returns")
    async with embedded.broker.subscribe(["orders"], group="billing", prefetch=9) as deliveries:
        in_flight = await anext(deliveries)
        kept = await embedded.erase().apply(actor="ops")
        discarded = await embedded.erase(unsent="discard").apply(actor="ops")

        assert (kept.count, kept.remaining, kept.complete) == (0, 3, False)
        assert (discarded.count, discarded.complete) == (3, True)
        assert [notice.code for notice in discarded.warnings] == ["other_outboxes", "in_flight"]
        with pytest.raises(DeliveryLost):
            await in_flight.ack()
        assert (await anext(deliveries)).message.id == "tenant"


async def test_a_missing_broker_file_is_not_created_and_a_damaged_one_stops_it(embedded):
    assert (await embedded.erase().apply(actor="ops")).complete
    assert not embedded.broker.path.exists()
    embedded.broker.path.write_text("not a database")
    await embedded.outbox.send(message("sent"), Sent())

    result = await embedded.erase().apply(actor="ops")

    assert (result.count, result.complete) == (0, False)


async def test_archive_files_with_the_key_are_listed(site, tmp_path):
    archive = tmp_path / "archive"
    for sent in (message("sent"), message("other", "bob")):
        await site.outbox.send(sent, Sent())
        prune = site.operations.prune(sent_older_than=timedelta(0), archive=archive)
        await prune.apply(actor="ops")
    with_key, _ = sorted(archive.glob("*.gz"))
    await site.inbox.fail("sent")
    unsearched = await site.erase().preview()
    assert [notice.code for notice in unsearched.warnings] == ["archive_not_searched"]

    result = await site.erase(archive=archive).apply(actor="ops")

    (warning,) = result.warnings
    assert warning.message == f"{with_key} has 1 message of the key"
    assert (result.remaining, result.complete, site.inbox.has_marker()) == (1, False, False)
    with_key.unlink()
    assert (await site.erase(archive=archive).apply(actor="ops")).complete
    with pytest.raises(InvalidOperation, match="not a folder"):
        await site.erase(archive=tmp_path / "typo").preview()


async def test_a_short_key_changes_other_texts_only_on_request(site):
    outbox = site.outbox
    for key in ("42", "142"):
        await outbox.send(message(f"m{key}", key), Dead(f"{key} failed in line 42", blocks=True))
        await outbox.fail(f"m{key}", f"{key} failed")
        await site.operations.release(Selection(key=key)).apply(actor="ops")

    result = await site.erase("42", unsent="discard").apply(actor="ops")
    assert [notice.code for notice in result.warnings] == ["mentions_kept"]
    assert await outbox.errors() == {"m142": "142 failed in line 42"}
    await site.erase("42", mentions=True).apply(actor="ops")

    assert await outbox.errors() == {"m142": "142 failed in line [erased]"}
    assert [len(await outbox.store.failures(name)) for name in ("m42", "m142")] == [0, 1]
    releases = (await outbox.store.audit(limit=99))[-2:]
    assert [json.loads(record.detail)["key"] for record in releases] == ["142", "[erased]"]


async def test_a_pause_whose_reason_has_the_key_is_reported(site):
    await site.outbox.store.pause("default", actor="ops", reason=f"complaint of {KEY}")

    result = await site.erase().apply(actor="ops")

    assert [notice.code for notice in result.warnings] == ["pause_reason"]


def test_only_whole_words_are_mentions():
    redact = Subject("ann@a.org", mentions=True).redact
    others = "joann@a.org jo.ann@a.org ann@a.org.uk ann@a.organic"

    assert redact(others) == others
    assert redact(r"/to/ann%40a.org?x '\nann@a.org.") == r"/to/[erased]?x '\n[erased]."


async def test_a_key_that_equals_a_consumers_name_keeps_its_records(site):
    store = site.inbox.store
    detail = json.dumps({"broker": "default", "consumer": "billing", "ids": ["billing-1"]})
    await store.record("discard", actor="ops", detail=detail, count=1)
    await store.record("prune", actor="ops", detail="inbox of billing before 2020-01-01", count=1)
    await site.inbox.run(store.retain("billing", timedelta(days=9)))

    assert (await site.erase("billing").apply(actor="ops")).count == 0

    await (history := AuditHistory(store)).update()
    assert history.discarded == {"billing": {"billing-1"}}


async def test_erased_messages_are_not_replayed_repaired_or_handled_again(shop):  # noqa: F811
    shop.errors["a2"] = KeyError("a2")
    await shop.send("a1", "a2", "b1")
    await shop.consume()
    await shop.lose("a3")
    await shop.consume()
    earlier_report = await shop.report()

    await shop.operations.erase("a", consumers=shop.consumers, unsent="discard").apply(actor="ops")

    assert counts(await shop.report()) == {"handled": 1}
    assert earlier_report.missing == 1
    assert (await shop.operations.repair(earlier_report).apply(actor="ops")).count == 0
    assert (await shop.operations.replay_sent(recent(key="a")).preview()).count == 0
    shop.errors.clear()
    await shop.send("a1", "a2", "a4")
    await shop.consume()
    assert sorted(shop.effects["billing"]) == ["a1", "a4", "b1"]


@pytest.mark.parametrize("options", [{"key": ""}, {"key": "\0"}, {"key": 42}, {"unsent": "yes"}])
async def test_invalid_arguments_are_refused(site, options):
    with pytest.raises(InvalidOperation, match=next(iter(options))):
        site.erase(**options)


@pytest.mark.parametrize("server", POSTGRESQL)
async def test_an_external_message_is_unsent_until_it_is_confirmed(server, monkeypatch):
    with postgresql.database(server.url) as url:
        async with opened([url, "memory:"]) as site, postgresql_client.connected(url) as connection:
            outbox, insert = site.outbox, site.outbox.store.insert_external
            await outbox.run(insert([Addressed("cdc", message("old"))], ["cdc"]))
            horizon = await connection.fetchval("select txid_current()")
            await outbox.run(insert([Addressed("cdc", message("new"))], ["cdc"]))
            assert (await site.erase().preview()).unsent == 2

            async def confirmed_horizon(**_):
                return horizon

            monkeypatch.setattr(outbox.store, "_confirmed_horizon", confirmed_horizon)
            result = await site.erase(unsent="keep").apply(actor="ops")

            assert list(await outbox.errors()) == ["new"]
            assert result.warnings[0].code == "not_confirmed"
