"""Many outboxes in one process, on SQLite files."""

import asyncio
import sqlite3
import threading
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass, replace
from datetime import timedelta

import pytest

from postroom import (
    Backoff,
    Consumer,
    Outboxes,
    Postroom,
    RelayOptions,
    Route,
    Settings,
    TenantConsumer,
    events,
    message,
)
from postroom.connections import sqlite3_transactions
from postroom.drivers import open_store
from postroom.errors import SettingsError, StoreError
from postroom.integrations.asgi import Lifespan
from postroom.outboxes import discovery
from postroom.settings import Discovery
from tests.support.waiting import until
from tests.system.matrix import brokers
from tests.system.matrix.site import pairs

QUICK = RelayOptions(
    probe=Backoff(initial=timedelta(milliseconds=10), maximum=timedelta(milliseconds=50))
)
SAME = "01950000-0000-7000-8000-000000000001"
PER_TENANT = (Route(per_outbox=True),)


@message("shop.order-placed", key="order")
@dataclass
class Placed:
    order: str


class Tenants:
    """One SQLite file per tenant, with a table for the handlers' effects."""

    def __init__(self, folder):
        self.folder = folder
        self.events = []

    def urls(self, *names):
        return {name: f"sqlite:///{self.folder}/{name}.db" for name in names}

    def outboxes(self, *names, discover=None, patient=False, **settings):
        settings = {"broker": f"sqlite:///{self.folder}/broker.db", "relay": QUICK, **settings}
        return Outboxes(
            Settings(outboxes=self.urls(*names), **settings),
            discover=discover,
            observers=[self.events.append],
            patient=patient,
        )

    def begin(self, name):
        return sqlite3_transactions(self.folder / f"{name}.db")

    def put(self, outboxes, name, order, message_id=None):
        (prepared,) = outboxes[name].sync_outbox.prepare(Placed(order))
        with self.begin(name)() as connection:
            outboxes[name].sync_outbox.put(
                connection, replace(prepared, id=message_id or prepared.id)
            )

    def consumer(self, **options):
        return self.recording(TenantConsumer("billing", begin_for=self.begin, **options))

    def recording(self, consumer):
        @consumer.on(Placed)
        def bill(event, context):
            context.connection.execute("create table if not exists bill (tenant, placed)")
            context.connection.execute(
                "insert into bill values (?, ?)", (context.tenant, event.order)
            )

        return consumer

    def bills(self, name):
        with closing(sqlite3.connect(self.folder / f"{name}.db")) as connection:
            return connection.execute("select * from bill").fetchall()

    def seen(self, kind):
        return [event.outbox for event in self.events if isinstance(event, kind)]

    async def wait_for(self, kind, *names):
        await until(lambda: sorted(self.seen(kind), key=str) == sorted(names, key=str))


@pytest.fixture
def tenants(tmp_path):
    return Tenants(tmp_path)


async def test_one_consumer_receives_from_all_outboxes_and_knows_the_sender(tenants):
    outboxes = tenants.outboxes("acme", "globex")
    store = open_store(tenants.urls("reports")["reports"])
    reports = tenants.recording(Consumer("reports", begin=tenants.begin("reports"), store=store))
    await store.open()
    await store.migrate()

    async with outboxes:
        await outboxes.migrate()
        async with outboxes.running_consumer(reports), outboxes.running_relay():
            tenants.put(outboxes, "acme", "1")
            tenants.put(outboxes, "globex", "2")
            await tenants.wait_for(events.Committed, None, None)

    assert sorted(tenants.bills("reports")) == [("acme", "1"), ("globex", "2")]
    assert sorted(tenants.seen(events.Sent)) == ["acme", "globex"]


async def test_a_consumer_of_a_module_is_reported_under_that_outbox(tenants):
    outboxes = tenants.outboxes("ordering", "stock")
    store = open_store(tenants.urls("stock")["stock"])
    stock = tenants.recording(Consumer("stock", begin=tenants.begin("stock"), store=store))

    async with outboxes:
        await outboxes.migrate()
        async with outboxes.running_consumer(stock), outboxes.running_relay():
            tenants.put(outboxes, "ordering", "1")
            await tenants.wait_for(events.Committed, "stock")

    assert tenants.bills("stock") == [("ordering", "1")]


@pytest.mark.soak_cases("kafka", "rabbitmq")
@pytest.mark.parametrize("broker", pairs("embedded", "rabbitmq", "kafka", "nats", "redis"))
def test_each_tenant_has_its_own_queue_and_database(tenants, broker):
    kind, servers = broker

    async def run(place):
        routes = (Route(per_outbox=True, topic=place.topic),)
        url = place.url if kind == "embedded" else f"{place.url}&declare=true"
        outboxes = tenants.outboxes("acme", "Globex-2", broker=url, routes=routes)
        async with outboxes:
            await outboxes.migrate()
            async with outboxes.running_consumer(tenants.consumer()), outboxes.running_relay():
                tenants.put(outboxes, "acme", "1")
                tenants.put(outboxes, "Globex-2", "2")
                await tenants.wait_for(events.Acknowledged, "acme", "Globex-2")

    with brokers.place(kind, servers.get(kind), tenants.folder) as place:
        asyncio.run(run(place))

    assert tenants.bills("acme") == [("acme", "1")]
    assert tenants.bills("Globex-2") == [("Globex-2", "2")]


async def test_tenants_handle_their_own_messages_without_a_broker(tenants):
    outboxes = tenants.outboxes("acme", "globex", routes=(Route(consumers=("billing",)),))

    async with outboxes:
        await outboxes.migrate()
        async with outboxes.running_consumer(tenants.consumer(broker=None)):
            tenants.put(outboxes, "acme", "1")
            tenants.put(outboxes, "globex", "2")
            await tenants.wait_for(events.Committed, "acme", "globex")

    assert tenants.bills("acme") + tenants.bills("globex") == [("acme", "1"), ("globex", "2")]


async def test_idempotency_keys_differ_by_tenant(tenants):
    outboxes = tenants.outboxes("acme", "globex", routes=PER_TENANT)
    consumer, keys = TenantConsumer("billing", begin_for=tenants.begin), set()
    consumer.on(Placed)(lambda _, context: keys.add(context.idempotency_key("charge")))

    async with outboxes:
        await outboxes.migrate()
        async with outboxes.running_consumer(consumer), outboxes.running_relay():
            for name in outboxes:
                tenants.put(outboxes, name, "1", message_id=SAME)
            await tenants.wait_for(events.Committed, "acme", "globex")

    assert len(keys) == 2


async def test_an_unmigrated_tenant_stops_no_other_and_starts_once_migrated(tenants):
    outboxes = tenants.outboxes("acme", "new", routes=PER_TENANT)

    def ready_despite_the_failure():
        report = outboxes.health.report()
        failed = any(text.startswith("outbox new: relay has failed") for text in report.warnings)
        return report.ready and failed and report

    async with outboxes, AsyncExitStack() as stack:
        await (await outboxes.open("acme")).store.migrate()
        await stack.enter_async_context(outboxes.running_consumer(tenants.consumer()))
        await stack.enter_async_context(outboxes.running_relay())
        tenants.put(outboxes, "acme", "1")
        await tenants.wait_for(events.Committed, "acme")
        broken = await until(ready_despite_the_failure)

        await outboxes.migrate()
        tenants.put(outboxes, "new", "2")
        await tenants.wait_for(events.Committed, "acme", "new")
        await until(lambda: not outboxes.health.report().warnings)

    assert broken.live
    assert any(
        one.startswith("outbox new: relay has failed") and "postroom init" in one
        for one in broken.warnings
    )
    assert set(tenants.seen(events.OutboxFailed)) == {"new"}


async def test_the_process_is_not_ready_if_no_outbox_works(tenants):
    async with tenants.outboxes("new") as outboxes, outboxes.running_relay():
        await until(lambda: tenants.seen(events.OutboxFailed))
        report = outboxes.health.report()

    assert (report.ready, report.live) == (False, True)
    assert report.reasons[0].startswith("outbox new relay has failed")


async def test_an_error_of_begin_for_affects_only_that_tenant(tenants):
    outboxes = tenants.outboxes("acme", "globex", routes=PER_TENANT)
    begins = {"acme": tenants.begin("acme")}
    consumer = tenants.recording(TenantConsumer("billing", begin_for=begins.__getitem__))

    async with outboxes:
        await outboxes.migrate()
        async with outboxes.running_consumer(consumer), outboxes.running_relay():
            tenants.put(outboxes, "globex", "1")
            tenants.put(outboxes, "acme", "2")
            await tenants.wait_for(events.Committed, "acme")
            begins["globex"] = tenants.begin("globex")
            await tenants.wait_for(events.Committed, "acme", "globex")

    assert set(tenants.seen(events.OutboxFailed)) == {"globex"}


async def test_migrate_covers_the_others_before_it_raises(tenants):
    (tenants.folder / "acme.db").write_text("not a database, " * 100)

    async with tenants.outboxes("acme", "globex") as outboxes:
        with pytest.raises(StoreError, match=r"^outbox acme: "):
            await outboxes.migrate()

        assert await outboxes["globex"].store.migrate() == []


async def test_tenants_come_and_go_without_a_restart(tenants):
    listed = {}
    often = Discovery(interval=timedelta(milliseconds=10))
    outboxes = tenants.outboxes(discover=listed.copy, discovery=often, routes=PER_TENANT)

    async with outboxes, outboxes.running_relay(), outboxes.running_consumer(tenants.consumer()):
        await until(lambda: outboxes.health.report().ready)
        listed.update(tenants.urls("acme"))
        await tenants.wait_for(events.OutboxAdded, "acme")
        await outboxes.migrate()
        tenants.put(outboxes, "acme", "1")
        await tenants.wait_for(events.Committed, "acme")
        acme = outboxes["acme"]

        listed.clear()
        await until(lambda: not acme._is_open)

        assert list(outboxes) == []
        assert not acme.health.report().parts
        assert tenants.seen(events.OutboxRemoved) == ["acme"]


@pytest.mark.parametrize("database", ["acme", "reports"])
async def test_a_consumer_that_stops_leaves_its_store_open_for_others(tenants, database):
    async with tenants.outboxes(discover=tenants.urls("acme").copy) as outboxes:
        own = database == "acme"
        store = outboxes["acme"].store if own else open_store(tenants.urls(database)[database])
        first, second = (
            tenants.recording(Consumer(name, begin=tenants.begin(database), store=store))
            for name in ("first", "second")
        )
        await store.open()
        await store.migrate()

        async with outboxes.running_consumer(first):
            async with outboxes.running_consumer(second):
                pass

            assert await store.migrate() == []


async def test_a_store_that_never_opens_delays_no_stop(tenants, monkeypatch):
    outboxes = tenants.outboxes("acme", "hung")
    monkeypatch.setattr(outboxes["hung"].store, "open", asyncio.Event().wait)

    async with asyncio.timeout(60), outboxes:
        await (await outboxes.open("acme")).store.migrate()
        async with outboxes.running_relay():
            tenants.put(outboxes, "acme", "1")
            await tenants.wait_for(events.Sent, "acme")

    assert tenants.seen(events.RelayStarted) == ["acme"]


async def test_a_hung_callback_is_not_called_again(tenants, monkeypatch):
    monkeypatch.setattr(discovery, "_TIMEOUT", 0.01)
    release, calls = threading.Event(), []

    def discover():
        calls.append(threading.current_thread())
        release.wait()
        return {}

    async with tenants.outboxes(discover=discover, patient=True) as outboxes:
        await until(lambda: calls)
        with pytest.raises(SettingsError, match="timed out"):
            await outboxes.refresh()
    release.set()

    assert [thread.daemon for thread in calls] == [True]


def test_databases_are_told_apart_although_their_redacted_urls_are_equal():
    urls = {name: f"postgresql://db:5432/{name}?user=me@example.com" for name in ("a", "b")}

    assert list(Outboxes(Settings(outboxes=urls, broker="memory:"))) == ["a", "b"]


async def test_open_finds_a_new_tenant_and_its_removal_reports_unsent_messages(tenants):
    listed = {}

    async with tenants.outboxes(discover=listed.copy) as outboxes:
        listed.update(tenants.urls("acme"))
        await (await outboxes.open("acme")).store.migrate()
        tenants.put(outboxes, "acme", "1")
        listed.clear()
        await outboxes.refresh()

    (warning,) = [one for one in tenants.events if isinstance(one, events.Warned)]
    assert warning.outbox == "acme"
    assert "unsent or dead messages stay" in warning.problem


async def test_a_lifespan_takes_later_handlers_and_waits_for_the_discovery(tenants):
    results = [None]
    often = Discovery(interval=timedelta(milliseconds=10))
    outboxes = tenants.outboxes(discover=lambda: results[-1], discovery=often, routes=PER_TENANT)
    consumer = TenantConsumer("billing", begin_for=tenants.begin)
    lifespan = Lifespan(outboxes, consumer)
    tenants.recording(consumer)

    async with lifespan():
        assert not outboxes.health.report().ready
        results.append(tenants.urls("acme"))
        await (await outboxes.open("acme")).store.migrate()
        tenants.put(outboxes, "acme", "1")
        await tenants.wait_for(events.Committed, "acme")

    assert tenants.bills("acme") == [("acme", "1")]


async def test_a_new_url_replaces_the_outbox(tenants):
    listed = tenants.urls("acme")

    async def discover():
        return listed

    async with tenants.outboxes(discover=discover) as outboxes:
        before = outboxes["acme"]
        await outboxes.refresh()
        assert outboxes["acme"] is before

        await outboxes.migrate()
        tenants.put(outboxes, "acme", "1")
        listed["acme"] = tenants.urls("moved")["moved"]
        await outboxes.refresh()

        assert outboxes["acme"].store.url == listed["acme"]
    assert not tenants.seen(events.Warned)


async def test_a_failing_callback_leaves_the_outboxes_running(tenants):
    results = [tenants.urls("acme")]

    def discover():
        if not results:
            raise OSError("no route to postgresql://shop:hunter2@db/shop")
        return results.pop()

    often = Discovery(interval=timedelta(milliseconds=10))
    async with tenants.outboxes(discover=discover, discovery=often) as outboxes:
        await until(lambda: outboxes.problems)
        (warning,) = outboxes.health.report().warnings

        assert list(outboxes) == ["acme"]
    assert warning.startswith("the discovery callback failed: OSError")
    assert "hunter2" not in warning


async def test_a_callback_that_fails_at_the_start_raises_unless_patient(tenants):
    with pytest.raises(SettingsError, match="returned a list; return a dict"):
        async with tenants.outboxes(discover=list):
            pass

    async with tenants.outboxes(discover=list, patient=True) as outboxes, outboxes.running_relay():
        await until(lambda: outboxes.health.report().parts)

        assert not outboxes.health.report().ready


@pytest.mark.parametrize(
    ("entry", "problem"),
    [
        ({"a.b": "memory:"}, "up to 63 letters"),
        ({7: "memory:"}, "must be a string"),
        ({"odd": None}, "expected a URL string, not a NoneType"),
        ({"odd": "oracle://shop:hunter2@db"}, "outbox 'odd': oracle is not supported"),
        ({"odd": "same"}, "has the same tables as 'acme'"),
    ],
)
async def test_an_invalid_entry_is_left_out_with_one_warning(tenants, entry, problem):
    urls = tenants.urls("acme")
    urls |= {name: urls["acme"] if url == "same" else url for name, url in entry.items()}

    async with tenants.outboxes(discover=urls.copy) as outboxes:
        await outboxes.refresh()

        assert list(outboxes) == ["acme"]
    (warning,) = [one for one in tenants.events if isinstance(one, events.Warned)]
    assert problem in warning.problem
    assert "hunter2" not in warning.problem


async def test_routes_and_consumers_that_would_miss_each_other_are_refused(tenants):
    async with tenants.outboxes("acme") as outboxes:
        with pytest.raises(SettingsError, match="give that type a route with per_outbox = true"):
            await outboxes.run_consumer(tenants.consumer())

    async with tenants.outboxes("acme", routes=PER_TENANT) as outboxes:
        plain = Consumer("one", begin=tenants.begin("acme"), store=outboxes["acme"].store)
        with pytest.raises(SettingsError, match="use a TenantConsumer"):
            await outboxes.run_consumer(tenants.recording(plain))

    with pytest.raises(SettingsError, match="this outbox has no name"):
        Postroom(Settings(store="memory:", broker="memory:", routes=PER_TENANT)).relay()


def test_begin_for_must_not_open_the_transaction(tenants):
    consumer = TenantConsumer("billing", begin_for=lambda name: tenants.begin(name)())

    with pytest.raises(SettingsError, match="return that tenant's `begin`"):
        consumer.for_outbox(tenants.outboxes("acme")["acme"])


def test_the_same_object_can_run_on_one_event_loop_after_another(tenants):
    outboxes, consumer = tenants.outboxes("acme", routes=PER_TENANT), tenants.consumer()

    async def run(*expected):
        async with outboxes:
            await outboxes.migrate()
            async with outboxes.running_consumer(consumer), outboxes.running_relay():
                tenants.put(outboxes, "acme", str(len(expected)))
                await tenants.wait_for(events.Committed, *expected)

    asyncio.run(run("acme"))
    asyncio.run(run("acme", "acme"))

    assert tenants.bills("acme") == [("acme", "1"), ("acme", "2")]


def test_settings_name_outboxes_in_the_file_and_the_environment(tmp_path):
    file = tmp_path / "postroom.toml"
    file.write_text('[outboxes]\nordering = "sqlite:///ordering.db"\n')

    settings = Settings.load(file, {"POSTROOM_OUTBOXES__STOCK": "memory:"})

    assert settings.by_outbox == {
        "ordering": f"sqlite:///{tmp_path}/ordering.db",
        "stock": "memory:",
    }
    assert list(replace(settings, store="memory:").by_outbox) == ["default", "ordering", "stock"]
    assert Postroom(settings.for_outbox("stock")).name == "stock"
    with pytest.raises(SettingsError, match="did you mean 'stock'"):
        settings.for_outbox("stok")
    with pytest.raises(SettingsError, match="use Outboxes in place of Postroom"):
        Postroom(settings)
