"""Compare sent messages with inboxes, and repair the missing ones."""

import asyncio
import re
import sqlite3
from contextlib import closing
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

import httpx
import pytest
from prometheus_client import CollectorRegistry

import postroom
from postroom import Postroom, RetryAfter, Route, Settings, ids
from postroom.broker import ALL_TOPICS, QueueStatus
from postroom.connections import run, sqlite3_transactions
from postroom.errors import (
    BrokerUnavailable,
    ConsumerNotFound,
    DuplicateRisk,
    InvalidOperation,
    StoreUnavailable,
)
from postroom.operations import Monitor, Operations, Selection
from postroom.operations.reconcile import in_flight
from postroom.store import Query
from postroom.web import Console, User
from tests.support.postgresql import sandbox
from tests.support.reconciling import counts, shop
from tests.support.servers import needed, postgresql_servers
from tests.support.waiting import until

__all__ = ["shop"]


def missing(report):
    return [message.id for message in report.messages()]


@postroom.message("shop.reset-requested", sensitive=True)
@dataclass
class ResetRequested:
    token: str


@pytest.mark.parametrize(
    ("is_queued", "has_sensitive_type", "levels"),
    [
        (True, True, ["warning"]),
        (True, False, ["note"]),
        (False, True, ["warning"]),
        (False, False, ["note"]),
    ],
)
async def test_a_repair_reports_that_it_cannot_keep_the_order_of_sensitive_messages(
    shop, is_queued, has_sensitive_type, levels
):
    if has_sensitive_type:
        shop.consumers[0].on(ResetRequested)(lambda _event: None)
    await (shop.send("a1") if is_queued else shop.lose("a1"))

    report = await shop.operations.reconcile(consumers=shop.consumers[:1], include_in_flight=True)
    preview = await shop.operations.repair(report).preview()

    notices = [notice for notice in preview.warnings if notice.code == "overtakes_sensitive"]
    assert missing(report) == ["a1"]
    assert [notice.level for notice in notices] == levels


async def test_with_on_failover_a_delivery_waits_for_a_repair_in_the_mode_broker(shop):
    billing = shop.consumers[0] = shop.consumer("billing", mode="broker", on_failover="pause")
    await shop.lose("a1")
    await shop.operations.repair(await shop.report(consumer="billing")).apply(actor="ops")
    shop.errors["a1"] = RetryAfter(3600)
    await shop.send("a2")

    async def is_stored_or_handled():
        return await shop.inbox.find(Query(ids=["a2"]), limit=1) or shop.effects["billing"]

    async with shop.app.running_consumer(billing):
        await until(is_stored_or_handled)

    assert shop.effects["billing"] == []


async def test_a_message_that_was_settled_without_its_commit_is_repaired(shop):
    shop.consumers[0] = shop.consumer("billing", mode="store-first", keep_handled=True)
    await shop.send("a1", "a2")
    await shop.consume()
    with sqlite3_transactions(shop.path / "inbox.db")() as connection:
        connection.execute(
            "delete from postroom_inbox where consumer = 'billing' and message_id = 'a2'"
        )
    shop.effects["billing"].remove("a2")

    report = await shop.report()
    assert missing(report) == ["a2"]
    await shop.operations.repair(report).apply(actor="ops")
    await shop.consume()

    assert shop.effects["billing"] == ["a1", "a2"]


@pytest.mark.parametrize("mode", ["direct", "store-first", "broker"])
async def test_a_repair_delivers_only_the_missing_messages_in_key_order(shop, mode):
    shop.consumers[0] = shop.consumer("billing", mode=mode)
    await shop.send("a1")
    await shop.consume()
    await shop.lose("a2", "b1", "a3", "a4")
    await shop.send("b2")
    await shop.consume()
    published = len(shop.app.broker.published)

    report = await shop.report()
    repair = shop.operations.repair(report)
    preview = await repair.preview()

    assert [(m.id, m.overtaken_by) for m in report.messages()] == [
        ("a2", None),
        ("b1", "b2"),
        ("a3", None),
        ("a4", None),
    ]
    assert "for 1 missing message, so they take effect out of order" in str(preview.warnings)
    assert ("unordered_mode" in [notice.code for notice in preview.warnings]) == (mode == "broker")
    assert [m.overtaken_by for m in (await shop.report(ids=["b1"])).messages()] == ["b2"]
    assert [(await repair.apply(actor="ops")).count for _ in range(2)] == [4, 0]
    assert counts(await shop.report()) == {"handled": 2, "stored": 4}
    await shop.consume()
    by_key = sorted(shop.effects["billing"], key=lambda name: name[0])
    assert by_key == ["a1", "a2", "a3", "a4", "b2", "b1"]
    assert len(shop.app.broker.published) == published
    assert counts(await shop.report()) == {"handled": 6}
    timeline = await shop.operations.timeline("a2", *shop.consumers)
    assert "repaired by ops" in [step.text for step in timeline.steps]


@pytest.mark.parametrize("mode", ["direct", "broker"])
async def test_each_message_has_one_outcome(shop, mode, monkeypatch):
    shop.consumers[0] = shop.consumer("billing", mode=mode)
    await shop.lose("missing")
    await shop.lose("expired", expires_at=datetime.now(UTC) + timedelta(hours=1))
    shop.errors = {"dead": KeyError(), "x": KeyError()}
    await shop.send("handled", "dead", "x")
    await shop.send("other", type="refund")
    await shop.consume()
    unwanted = Selection(ids=["x"], consumer="billing")
    await shop.operations.discard_dead(unwanted, consumers=shop.consumers).apply(actor="ops")
    await asyncio.sleep(0.06)
    await shop.send("queued")
    sql(shop.path / "shop.db", "update postroom_outbox set expires_at = 1 where id = 'expired'")
    monkeypatch.setattr(in_flight, "_SKEW", timedelta(milliseconds=50))

    report = await shop.report()

    outcomes = "handled missing in_flight dead expired discarded not_subscribed"
    assert counts(report) == dict.fromkeys(outcomes.split(), 1)
    assert missing(report) == ["missing"]


def sql(path, statement):
    with closing(sqlite3.connect(path)) as connection, connection:
        connection.execute(statement)


async def test_a_retry_and_the_messages_behind_it_are_stored(shop):
    shop.errors = {"a1": RetryAfter("1h")}
    await shop.send("a1", "a2")
    await shop.consume()

    assert counts(await shop.report()) == {"stored": 2}


@pytest.mark.parametrize("how", ["all", "named", "own job"])
async def test_a_pruned_id_is_unknown_even_after_a_replay(shop, how):
    await shop.send("a1")
    await shop.consume()
    if how == "own job":
        sql(shop.path / "shop.db", "update postroom_outbox set created_at = 1")
        sql(shop.path / "inbox.db", "delete from postroom_inbox")
    else:
        await prune(shop, named=how == "named")
    sql(shop.path / "shop.db", "update postroom_outbox set settled_at = settled_at + 9000000")

    assert counts(await shop.report()) == {"unknown": 1}


async def prune(shop, *, named=False):
    now = datetime.now(UTC)
    before = {"a, b": now, "billing": now} if named else now
    await shop.inbox.prune(sent_before=now, inbox_before=before, limit=9, actor="", dry_run=False)


async def test_an_old_report_repeats_nothing_after_a_prune(shop):
    await shop.lose("a1")
    repair = shop.operations.repair(await shop.report())
    await repair.apply(actor="ops")
    await shop.consume()
    await prune(shop)

    assert (await repair.apply(actor="ops")).count == 0


@pytest.mark.parametrize("options", [{"inbox": False}, {"ids": ids.every_delivery}])
async def test_without_inbox_ids_the_outcome_is_unknown(shop, options):
    shop.consumers[0] = shop.consumer("billing", **options)
    await shop.send("a1")
    await shop.consume()

    assert counts(await shop.report()) == {"unknown": 1}


@pytest.mark.parametrize("method", ["queues", "unmarked", "find", "audit_after", "inboxes"])
async def test_an_outage_makes_the_outcome_unknown(shop, monkeypatch, method):
    async def fail(*_args, **_options):
        raise (BrokerUnavailable if method == "queues" else StoreUnavailable)("down")

    await shop.lose("a1")
    monkeypatch.setattr(shop.app.broker if method == "queues" else shop.inbox, method, fail)

    report = await shop.report()

    assert (counts(report), report.incomplete) == ({"unknown": 1}, True)


async def test_uncounted_deliveries_of_a_working_consumer_are_not_missing(shop, monkeypatch):
    names = [f"a{number}" for number in range(20)]
    await shop.lose(*names)

    async def queues():
        with shop.consumers[0].begin() as connection:
            run(connection, shop.inbox.mark("billing", names.pop(0)))
        empty = {"ready": 0, "out": 0, "delayed": None, "dead": 0, "oldest_at": None}
        return [QueueStatus(group="billing", topic=ALL_TOPICS, consumers=1, **empty)]

    monkeypatch.setattr(shop.app.broker, "queues", queues)

    assert counts(await shop.report(consumer="billing")).keys() == {"handled", "in_flight"}


async def test_filters(shop):
    await shop.lose("a1", "b1")
    middle = datetime.now(UTC)
    await shop.lose("a2")

    assert missing(await shop.report(since=middle)) == ["a2"]
    assert missing(await shop.report(until=middle, key="b")) == ["b1"]
    assert missing(await shop.report(type="refund")) == []
    with pytest.raises(ConsumerNotFound, match="billing"):
        await shop.report(consumer="biling")
    with pytest.raises(InvalidOperation, match="MODULE:CONSUMER"):
        await shop.operations.reconcile()


async def test_a_younger_backlog_hides_nothing(shop, monkeypatch):
    monkeypatch.setattr(in_flight, "_SKEW", timedelta(milliseconds=20))
    await shop.lose("a1", "c1", "a2")
    await asyncio.sleep(0.05)
    await shop.send("b1", "b2", "a3")

    report = await shop.report(key="a")

    assert (missing(report), counts(report)) == (["a1", "a2"], {"missing": 2, "in_flight": 1})
    assert (await shop.operations.repair(report).preview()).warnings[0].code == "never_seen"


async def test_a_period_that_was_pruned_has_a_warning(shop):
    start = datetime.now(UTC)
    await shop.lose("a1")
    await shop.operations.prune(sent_older_than=timedelta(0)).apply(actor="ops")

    assert "were pruned" in str((await shop.report(since=start)).warnings)
    assert "were pruned" not in str((await shop.report(since=datetime.now(UTC))).warnings)


@pytest.mark.parametrize("archived", [False, True])
async def test_a_replay_is_refused_after_a_prune_by_a_shorter_retention(shop, archived):
    shop.consumers[0] = shop.consumer("billing", retention="1s")
    await shop.send("a1")
    await shop.consume()
    archive = shop.path / "archive" if archived else None
    if archived:
        await shop.operations.prune(
            sent_older_than=timedelta(0), archive=archive, consumers=shop.consumers
        ).apply(actor="ops")
    replay = shop.operations.replay_sent(
        Selection(ids=["a1"]), consumers=shop.consumers, archive=archive
    )
    assert (await replay.preview()).count == 1
    await prune(shop, named=True)

    with pytest.raises(DuplicateRisk, match="the cutoff of a prune"):
        await replay.apply(actor="ops")


async def test_the_gauge_follows_a_loss_and_its_repair(shop):
    monitor = Monitor(shop.app, *shop.consumers, registry=CollectorRegistry(), reconcile=0.01)

    async def shows(count):
        return (
            f'postroom_missing_messages{{consumer="billing"}} {count}'.encode()
            in await monitor.metrics()
        )

    await shop.lose("a1", "a2")
    async with monitor.running():
        await until(lambda: shows(2))
        report = await monitor.health()
        loss = "consumer billing: 2 sent messages never took effect"
        assert report.status == "degraded"
        assert f"{loss} (postroom reconcile MODULE:CONSUMER)" in report.reasons
        await shop.operations.repair(await shop.report()).apply(actor="ops")
        await until(lambda: shows(0))
        assert "never took effect" not in str((await monitor.health()).reasons)


async def test_the_console_repairs_only_what_it_has_shown(shop):
    await shop.lose("<b>1")
    console = Console(shop.app, *shop.consumers, authorize=lambda _: User("ann", "operator"))
    transport = httpx.ASGITransport(console)
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as browser:

        async def page_with(text):
            page = (await browser.get("/reconcile")).text
            return text in page and dict(re.findall(r'name="(csrf|repair)" value="(.+?)"', page))

        await browser.post("/reconcile", data=await page_with("No comparison yet"))
        form = await until(lambda: page_with("Deliver 1 missing message"))
        assert await page_with("&lt;b&gt;1")
        assert (await browser.post("/reconcile", data=form | {"repair": "old"})).status_code == 409
        await browser.post("/reconcile", data=form)
        await until(lambda: page_with("Stored 1 message"))

    assert [(row.action, row.actor) for row in await shop.inbox.audit(limit=9)] == [
        ("repair", "web:ann")
    ]


@pytest.mark.parametrize(("arrival", "warnings"), [("a2", 1), ("b1", 0)])
async def test_a_repair_warns_of_a_message_that_overtook_it_since_the_report(
    shop, arrival, warnings
):
    await shop.lose("a1")
    report = await shop.report()
    await shop.send(arrival)
    await shop.consume()

    result = await shop.operations.repair(report).apply(actor="ops")

    assert [notice.code for notice in result.warnings].count("out_of_order") == warnings


async def test_a_repair_of_queued_messages_keeps_the_order_and_repeats_nothing(shop):
    await shop.lose("a1", "a2")
    await shop.send("a3", "b1")

    report = await shop.operations.reconcile(
        Selection(key="a"), consumers=shop.consumers, include_in_flight=True
    )
    await shop.operations.repair(report).apply(actor="ops")
    await shop.consume()

    for effects in shop.effects.values():
        assert [name for name in effects if name != "b1"] == ["a1", "a2", "a3"]


@pytest.mark.parametrize("server", needed(postgresql_servers()[:1], "PostgreSQL"))
async def test_a_row_that_a_connector_never_published_is_missing(shop, server, monkeypatch):
    with sandbox(server.url) as place:
        settings = Settings(broker="memory:", routes=(Route(external=True),))
        async with Postroom(settings, store=place.store) as app:
            with place.watcher.transaction():
                (message,) = app.put(place.watcher, {}, type="order")
            shop.operations = Operations(app)
            assert counts(await shop.report()) == {"in_flight": 1}
            monkeypatch.setattr(
                "postroom.operations.reconcile.account._CONNECTOR_LAG", timedelta(0)
            )
            await shop.operations.repair(await shop.report()).apply(actor="ops")
            await shop.consume()

    assert shop.effects["billing"] == [message.id]


async def test_the_console_can_count_queued_messages_as_missing(shop):
    console = Console(shop.app, *shop.consumers, authorize=lambda _: User("ann", "operator"))
    transport = httpx.ASGITransport(console)
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as browser:

        async def finished_page():
            page = (await browser.get("/reconcile")).text
            return "<progress" not in page and page

        async def compared(**fields):
            csrf = re.search(r'name="csrf" value="(.+?)"', await finished_page())[1]
            await browser.post("/reconcile", data={"csrf": csrf, **fields})
            return await until(finished_page)

        empty = await compared()
        await shop.send("a1")

        assert "no loss is certain" in await compared()
        assert "Deliver 2 missing messages" in await compared(include_in_flight="on")
        assert "none missing" not in empty


async def test_a_consumer_that_cannot_be_checked_has_no_gauge(shop):
    shop.consumers[0] = shop.consumer("billing", inbox=False)
    await shop.lose("a1")
    monitor = Monitor(shop.app, *shop.consumers, registry=CollectorRegistry(), reconcile=0.01)

    async def measured_consumers():
        return re.findall(rb'postroom_missing_messages{consumer="(\w+)"', await monitor.metrics())

    async with monitor.running():
        assert await until(measured_consumers) == [b"mail"]


async def test_a_message_that_a_paused_worker_may_hold_is_not_listed(shop, monkeypatch):
    broker = shop.app.broker
    monkeypatch.setattr(type(broker), "features", replace(broker.features, counts_in_flight=False))
    await shop.lose("a1")
    await shop.operations.pause("billing", consumers=shop.consumers, actor="alice")

    unsubscribed = await shop.report()
    async with broker.subscribe(["order"], group="billing", prefetch=1):
        subscribed = await shop.report()

    assert (counts(unsubscribed), counts(subscribed)) == ({"missing": 1}, {"in_flight": 1})
